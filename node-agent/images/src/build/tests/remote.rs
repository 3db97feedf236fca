//! Tests ADD behaviour that is not visible in the built image: which requests are sent, and where credentials end up.

use super::servers::Servers;
use super::*;
use crate::digest::Digest;

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn a_file_is_fetched_again_unless_its_checksum_is_known_as_root() {
    let servers = Servers::start().await;
    let (http, checksum) = (&servers.http, Digest::of(b"1"));
    let fixture = BuildFixture::new(
        &format!("FROM scratch\nADD --checksum={checksum} {http}/fixed /\nADD {http}/moving /\n"),
        &[],
    );
    servers.write("fixed", b"1");
    for (content, step) in [("a", "3/3"), ("a", "=3/3"), ("b", "3/3")] {
        servers.write("moving", content.as_bytes());
        let image = fixture.build().await.unwrap();
        assert!(fixture.steps()[2].starts_with(step), "{:?}", fixture.steps());
        let (found, meta) = fixture.with_rootfs(&image, |root| {
            (
                fs::read(root.join("moving")).unwrap(),
                fs::metadata(root.join("moving")).unwrap(),
            )
        });
        assert_eq!((&found[..], meta.mtime()), (content.as_bytes(), 1_700_000_000));
    }
    assert_eq!(
        servers
            .requests
            .lock()
            .iter()
            .map(|(path, _)| &**path)
            .collect::<Vec<_>>(),
        ["/fixed", "/moving", "/moving", "/moving"]
    );
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn a_branch_is_fetched_again_when_it_has_moved_as_root() {
    let servers = Servers::start().await;
    let fixture = BuildFixture::new(&format!("FROM scratch\nADD {}/project.git#next /\n", servers.git), &[]);
    for (commit, version, step) in [("next", "3\n", "2/2"), ("next", "3\n", "=2/2"), ("v1^{}", "1\n", "2/2")] {
        servers.shell(&format!("git -C project.git update-ref refs/heads/next '{commit}'"));
        let image = fixture.build().await.unwrap();
        assert!(fixture.steps()[1].starts_with(step), "{:?}", fixture.steps());
        assert_eq!(
            fixture.with_rootfs(&image, |root| fs::read_to_string(root.join("version")).unwrap()),
            version
        );
    }
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn credentials_reach_the_server_and_nothing_else_as_root() {
    let servers = Servers::start().await;
    servers.write("file", b"1");
    let (plain, with_password) = (
        format!("{}/private", servers.http),
        format!("{}/private", servers.http.replace("//", "//me:hu%73h@")),
    );
    for (address, secret, header) in [
        (format!("{plain}/file"), "HTTP_AUTH_TOKEN_127.0.0.1", "Bearer hush"),
        (format!("{plain}/file"), "HTTP_AUTH_HEADER_127.0.0.1", "hush"),
        (
            format!("{with_password}/file"),
            "HTTP_AUTH_TOKEN_other.test",
            "Basic bWU6aHVzaA==",
        ),
        (
            format!("{plain}/project.git"),
            "GIT_AUTH_TOKEN",
            "Basic eC1hY2Nlc3MtdG9rZW46aHVzaA==",
        ),
        (
            format!("{with_password}/project.git"),
            "GIT_AUTH_TOKEN.other.test",
            "Basic bWU6aHVzaA==",
        ),
    ] {
        let mut fixture = BuildFixture::new("FROM scratch\nARG ADDRESS\nADD --keep-git-dir $ADDRESS /\n", &[]);
        fixture.options.args.insert("ADDRESS".into(), address.clone());
        fixture.options.secrets.insert(secret.into(), Secret::new("hush\n"));
        fixture.build().await.unwrap();
        let sent: BTreeSet<String> = servers
            .requests
            .lock()
            .drain(..)
            .map(|(_, authorization)| authorization)
            .collect();
        assert_eq!(sent, BTreeSet::from([header.to_owned()]), "{address}");
        for text in ["hush", "hu%73h", header] {
            assert_eq!(files_with(fixture.store.root(), text), "", "{address}");
        }
    }
    let fixture = BuildFixture::new(&format!("FROM scratch\nADD {with_password}/none?token=hush /\n"), &[]);
    assert_eq!(
        fixture.error().await,
        format!("Containerfile:2: {plain}/none: the server returned 404 Not Found")
    );
}
