//! Tests `RUN --mount` behaviour that is not visible in the built image: what persists between builds, and where
//! secrets end up.

use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};

use trierarch_runtime::spec::MountKind;

use super::*;

fn fixture_on_busybox(lines: &str, files: &[(&str, &[u8])]) -> BuildFixture {
    BuildFixture::new(&format!("{BUSYBOX_STAGE}{lines}\n"), files).with_runtime()
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn cache_mounts_persist_and_bind_mounts_affect_the_cache_key_as_root() {
    let lines =
        "RUN --mount=type=cache,target=/cache --mount=source=src,target=/src cat /src/* >> /cache/all; cat /cache/all";
    let mut fixture = fixture_on_busybox(lines, &[(".dockerignore", b"src/*.log"), ("src/main", b"")]);
    for (name, content, output) in [
        ("src/main", "a", "a"),
        ("src/main", "b", "ab"),
        ("src/x.log", "c", ""),
        ("other", "d", ""),
    ] {
        fixture.write(name, content.as_bytes());
        fixture.build().await.unwrap();
        assert_eq!(fixture.output().trim(), output, "{name}");
    }
    fixture.options.no_cache = true;
    fixture.build().await.unwrap();
    assert_eq!(fixture.output().trim(), "b");
}

/// A runner that checks that the secret is not on disk while the command runs.
struct SecretLeakChecker {
    runner: Arc<dyn RunStep>,
    directories: [PathBuf; 2],
}

impl RunStep for SecretLeakChecker {
    fn run(&self, request: &RunRequest, output: &mut dyn FnMut(&[u8])) -> Result<i32, String> {
        assert!(!format!("{request:?}").contains("sesame"));
        self.runner.run(request, &mut |bytes| {
            // Search from outside the build's mount namespace, to see what is really on disk.
            let mut grep = std::process::Command::new("nsenter");
            grep.arg(format!("--mount=/proc/{}/ns/mnt", std::process::id()))
                .args(["grep", "-rlF", "sesame"])
                .args(&self.directories);
            let found = grep.output().unwrap();
            assert_eq!(
                (found.status.code(), String::from_utf8_lossy(&found.stdout)),
                (Some(1), "".into())
            );
            output(bytes);
        })
    }
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn a_secret_is_not_written_to_disk_or_used_in_a_cache_key_as_root() {
    let mut fixture = fixture_on_busybox(
        "RUN --mount=type=secret,id=a,required --mount=type=secret,id=a,env=A echo $A $(cat /run/secrets/a) | rev",
        &[],
    );
    assert_eq!(
        fixture.error().await,
        "Containerfile:4: secret a is required and was not given: add --secret id=a,src=FILE"
    );
    let directories = [fixture.store.root(), fixture.runtime.as_ref().unwrap().1.path()].map(Path::to_owned);
    fixture.options.runner = Some(Arc::new(SecretLeakChecker {
        runner: fixture.options.runner.clone().unwrap(),
        directories,
    }));
    fixture.options.secrets.insert("a".into(), Secret::new("sesame"));
    let image = fixture.build().await.unwrap();
    assert_eq!(fixture.output(), "emases emases\n");
    fixture.options.secrets.insert("a".into(), Secret::new("another"));
    fixture
        .options
        .args
        .insert("https_proxy".into(), "http://me:sesame@proxy.test".into());
    assert_eq!(fixture.build().await.unwrap().id, image.id);
    assert!(fixture.steps()[3].starts_with('='), "{:?}", fixture.steps());
    assert_eq!(files_with(fixture.store.root(), "sesame"), "");
}

/// A fake runner that sends a request to the mounted SSH agent socket.
struct SshAgentProbe;

impl RunStep for SshAgentProbe {
    fn run(&self, request: &RunRequest, output: &mut dyn FnMut(&[u8])) -> Result<i32, String> {
        let path = request
            .env
            .iter()
            .find_map(|entry| entry.strip_prefix("SSH_AUTH_SOCK="))
            .unwrap();
        let mount = request
            .mounts
            .iter()
            .find(|mount| mount.destination == Path::new(path))
            .unwrap();
        let MountKind::Bind { source, .. } = &mount.kind else {
            panic!("{mount:?}")
        };
        let (mut agent, mut response) = (UnixStream::connect(source).unwrap(), Vec::new());
        agent.write_all(b"keys?").unwrap();
        agent.read_to_end(&mut response).unwrap();
        output(&response);
        Ok(0)
    }
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn an_ssh_mount_forwards_to_the_agent_with_its_id_as_root() {
    let mut fixture = BuildFixture::new("FROM scratch\nRUN --mount=type=ssh,id=work,required x\n", &[]);
    fixture.options.runner = Some(Arc::new(SshAgentProbe));
    fixture.options.ssh_agents.insert("default".into(), "/none".into());
    assert_eq!(
        fixture.error().await,
        "Containerfile:2: the SSH agent work is required and was not given: add --ssh work"
    );
    let socket = fixture.context.path().join("agent");
    let listener = UnixListener::bind(&socket).unwrap();
    fixture.options.ssh_agents.insert("work".into(), socket);
    let agent = std::thread::spawn(move || {
        let (mut client, mut request) = (listener.accept().unwrap().0, [0; 5]);
        client.read_exact(&mut request).unwrap();
        client.write_all(&[&request[..], b" none"].concat()).unwrap();
    });
    fixture.build().await.unwrap();
    assert_eq!(fixture.output(), "keys? none");
    agent.join().unwrap();
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn a_command_is_privileged_only_if_the_user_allows_it_as_root() {
    let mut fixture = fixture_on_busybox(
        "RUN grep Seccomp: /proc/self/status\nRUN --security=insecure grep Seccomp: /proc/self/status",
        &[],
    );
    assert!(
        fixture
            .error()
            .await
            .starts_with("Containerfile:5: security.insecure is not allowed")
    );
    assert_eq!(fixture.output(), "Seccomp:\t2\n");
    fixture.options.allow_insecure = true;
    fixture.write(
        "Containerfile",
        format!("{BUSYBOX_STAGE}RUN --security=insecure mkdir /m && mount -t tmpfs none /m\n").as_bytes(),
    );
    fixture.build().await.unwrap();
}
