//! Tests of the proxy's filters, prefixes and static files.

use clap::Parser;
use http::{Request, StatusCode};

use super::files;
use super::routing::{Destination, Router, RoutingArgs};

const FORBIDDEN: Destination = Destination::Refused(StatusCode::FORBIDDEN);

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: RoutingArgs,
}

fn route(line: &str, host: &str, target: &str) -> Destination {
    let router = Router::new(&Line::try_parse_from(line.split(' ')).unwrap().args).unwrap();
    router.route(&Request::get(target).header("host", host).body(()).unwrap())
}

fn api(target: &str) -> Destination {
    Destination::Api(target.to_owned())
}

#[test]
fn exec_is_refused_in_every_spelling() {
    for start in ["/api", "//api", "/x/../api", "/x/%2e%2E/%61pi", "/%2Fapi"] {
        for end in ["/exec", "/%65xec", "%2fattach", "/log/../exec"] {
            let path = format!("{start}/v1/namespaces/shop/pods/web{end}");
            assert_eq!(route("proxy", "localhost", &path), FORBIDDEN, "{path}");
        }
    }
    assert_eq!(
        route("proxy", "localhost", "/api/%0a/pods/web/exec"),
        Destination::Refused(StatusCode::BAD_REQUEST)
    );
}

#[test]
fn hosts_and_methods_are_filtered() {
    for host in ["localhost", "127.0.0.1:8001", "[::1]", "[::1]:8001"] {
        assert_eq!(route("proxy", host, "/"), api("/"));
    }
    for host in ["", "localhost.test", "localhost:1@other.test"] {
        assert_eq!(route("proxy", host, "/"), FORBIDDEN);
        assert_eq!(route("proxy --disable-filter", host, "/"), api("/"));
    }
    assert_eq!(route("proxy --reject-methods=PUT,GET", "localhost", "/"), FORBIDDEN);
}

#[test]
fn the_longest_prefix_wins() {
    let get = |target: &str| route("proxy --api-prefix=/k --www=site -P /", "localhost", target);

    assert_eq!(get("//k/apis/?watch=1"), api("/apis/?watch=1"));
    assert_eq!(get("/k/a%2Fb"), api("/a%2Fb"));
    assert_eq!(get("/k/./a%3Fb"), api("/a%3Fb"));
    assert_eq!(
        get("/../keys"),
        Destination::File {
            root: "site".into(),
            path: "/keys".to_owned()
        }
    );
    assert_eq!(route("proxy --api-prefix=/api", "localhost", "/api/v1"), api("/api/v1"));
}

#[tokio::test]
async fn only_files_inside_the_directory_are_served() {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("site");
    std::fs::create_dir_all(root.join("images")).unwrap();
    std::fs::write(root.join("page"), "public").unwrap();
    std::fs::write(parent.path().join("notes"), "private").unwrap();
    std::os::unix::fs::symlink("../notes", root.join("link")).unwrap();

    for (path, code) in [
        ("/", 200),
        ("/page", 200),
        ("/images", 307),
        ("/link", 404),
        ("/../notes", 404),
    ] {
        assert_eq!(files::serve(&root, path).await.status().as_u16(), code, "{path}");
    }
}
