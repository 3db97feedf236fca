//! Checks that our kubectl runs plugins, and uses a real kubectl on the PATH for unknown flags and for `-k`.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;

use anyhow::{Result, ensure};
use trierarch_integration::cluster::{run, succeed, text};

use crate::World;

pub(crate) fn check(world: &mut World) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let [link, wrapper, real] = ["link", "wrapper", "real"].map(|name| directory.path().join(name));
    for folder in [&link, &wrapper, &real] {
        fs::create_dir(folder)?;
    }
    // People install our kubectl in these two ways. Neither may cause a loop.
    symlink(&world.ours, link.join("kubectl"))?;
    fs::write(wrapper.join("kubectl"), "#!/bin/sh\nexec \"$OURS\" kubectl \"$@\"\n")?;
    fs::set_permissions(wrapper.join("kubectl"), fs::Permissions::from_mode(0o755))?;
    let path = std::env::join_paths([&link, &wrapper, &real])?;
    let ours = |line: &str| {
        let mut command = Command::new(&world.ours);
        command.arg("kubectl").args(line.split(' ')).current_dir(&directory);
        command
            .env("PATH", &path)
            .env("OURS", &world.ours)
            .env("KUBECONFIG", &world.kubeconfig);
        command
    };
    let alone = run(&mut ours("get pods --newer"))?;
    ensure!(
        !alone.status.success() && text(&alone.stderr).contains("unknown flag: --newer"),
        "{alone:?}"
    );

    let unbuilt = run(&mut ours("kustomize"))?;
    ensure!(text(&unbuilt.stderr).contains("needs Kustomize"), "{unbuilt:?}");

    for (name, line, expected) in [
        ("kustomize", "kustomize --enable-helm", "build --enable-helm -- ."),
        ("kubectl", "kustomize base -o out", "kustomize --output=out -- base"),
        ("kubectl", "get --newer", "get --newer"),
        ("kubectl-db-back_up", "db back-up now -v", "now -v"),
        ("kubectl-create-db", "create db orders", "orders"),
        ("kubectl_complete-db", "__complete db orders", "orders"),
    ] {
        symlink("/bin/echo", real.join(name))?;
        let printed = succeed(&mut ours(line))?;
        ensure!(printed.trim() == expected, "kubectl {line}: {printed}");
        fs::remove_file(real.join(name))?;
    }

    let real_program = succeed(Command::new("sh").args(["-c", "command -v \"$0\""]).arg(&world.real))?;
    symlink(fs::canonicalize(real_program.trim())?, real.join("kubectl"))?;
    fs::write(
        directory.path().join("kustomization.yaml"),
        "configMapGenerator: [{name: generated, literals: [a=b]}]\n",
    )?;
    let applied = succeed(&mut ours("apply -k . --dry-run=server"))?;
    ensure!(applied.contains("configmap/generated-"), "{applied}");

    // A separate Kustomize has priority over the real kubectl, and its failure ends the command.
    symlink("/bin/false", real.join("kustomize"))?;
    let failed = run(&mut ours("apply -k . --dry-run=server"))?;
    ensure!(
        !failed.status.success() && text(&failed.stderr).contains("cannot build the kustomization"),
        "{failed:?}"
    );
    Ok(())
}
