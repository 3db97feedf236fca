//! Runs the Debian package's scripts in a temporary root directory that has only busybox and stand-ins for systemd.

use std::process::Command;

const SETUP: &str = r#"
    /bin/busybox --install -s /bin
    mkdir -p /dev /etc/trierarch /etc/systemd/system/multi-user.target.wants /run/systemd/system
    cat >/bin/systemctl <<'END'
#!/bin/sh
[ "$2" != is-enabled ] || [ -e "/etc/systemd/system/multi-user.target.wants/$3" ]
END
    cat >/bin/deb-systemd-invoke <<'END'
#!/bin/sh
[ "$1" != start ] || echo "$*"
END
    chmod +x /bin/systemctl /bin/deb-systemd-invoke
    touch /etc/systemd/system/multi-user.target.wants/trierarch-agent.service
    (cd /etc/trierarch; touch server.env server.token server.s3 agent.env agent.token)
"#;

/// Runs `script` on a new machine on which only the agent is enabled, and returns its output.
fn on_new_machine(script: &str) -> String {
    let root = tempfile::tempdir().unwrap();
    let bin = root.path().join("bin");
    std::fs::create_dir(&bin).unwrap();
    // If this process wrote the programs, another test's child could inherit the open files and keep them from running.
    let mut copy = Command::new("sh");
    copy.args([
        "-c",
        r#"install /bin/busybox "$0"/package/scripts/* "$1""#,
        env!("CARGO_MANIFEST_DIR"),
    ]);
    assert!(copy.arg(&bin).status().unwrap().success());

    let mut shell = Command::new("/bin/busybox");
    shell.arg("chroot").arg(root.path()).env("PATH", "/bin");
    let output = shell
        .args(["/bin/busybox", "sh", "-ec", &[SETUP, script].concat()])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_purge_removes_only_the_files_of_the_packaged_services() {
    assert_eq!(
        on_new_machine("postrm purge; postrm purge; find /etc -name '*trierarch*'"),
        ""
    );

    let left_after = |change: &str| on_new_machine(&format!("cd /etc/trierarch; {change}; postrm purge >/log; echo *"));
    assert_eq!(left_after("touch encryption.yaml own.env"), "encryption.yaml own.env\n");
    assert_eq!(
        left_after("echo 'ExecStart=/bin/true agent $OPTIONS' >/etc/systemd/system/trierarch-agent.service"),
        "agent.env agent.token\n"
    );
    let unreadable_unit = "mkdir /etc/systemd/system/trierarch-agent.service";
    assert_eq!(left_after(unreadable_unit), "agent.env agent.token\n");
}

#[test]
fn enabled_services_start_after_a_removal_but_not_after_an_upgrade() {
    let upgrade = "prerm upgrade 2; preinst upgrade 1 2; postrm upgrade 2; postinst configure 1";
    assert_eq!(on_new_machine(upgrade), "");

    for steps in [
        "postrm remove; preinst install 1 1; postinst configure 1",
        "postinst abort-remove",
    ] {
        assert_eq!(
            on_new_machine(&format!("prerm remove; {steps}; {upgrade}")),
            "start trierarch-agent.service\n"
        );
    }
}
