//! Internal: reads the supervised components of masters and nodes, for the command line and the web UI.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use trierarch_client::{Client, Error};
use trierarch_supervision::{ComponentList, ComponentStatus, PATH};

/// The explanation for a machine that responds with 404.
pub const UNSUPPORTED: &str = "it runs an older release, which does not list its components";

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');
/// A node writes its own list, whose parents may form a cycle.
const DEPTH_MAX: usize = 8;

/// Lists the components of `node`, or without one those of the master to which the client connects.
///
/// # Errors
/// Fails if the machine is unreachable, runs an older release, or refuses the user.
pub async fn list(client: &Client, node: Option<&str>) -> Result<Vec<ComponentStatus>, Error> {
    let path = match node {
        Some(node) => format!("/api/v1/nodes/{}/proxy{PATH}", utf8_percent_encode(node, ESCAPED)),
        None => PATH.to_owned(),
    };
    Ok(client.get::<ComponentList>(&path).await?.components)
}

/// Returns the path on a master to which a `POST` crashes a component of `node`, or without one of that master.
pub fn crash_path(node: Option<&str>, name: &str) -> String {
    let name = utf8_percent_encode(name, ESCAPED);
    match node {
        Some(node) => format!("{PATH}/nodes/{}/{name}/crash", utf8_percent_encode(node, ESCAPED)),
        None => format!("{PATH}/{name}/crash"),
    }
}

/// Returns the number of a component's ancestors.
pub fn depth(all: &[ComponentStatus], component: &ComponentStatus) -> usize {
    let ancestors = std::iter::successors(component.parent.as_ref(), |name| {
        all.iter().find(|other| other.name == **name)?.parent.as_ref()
    });
    ancestors.take(DEPTH_MAX).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_one_segment() {
        assert_eq!(crash_path(None, "a-b"), "/components/v1/a-b/crash");
        assert_eq!(crash_path(Some("n.1"), "a/?"), "/components/v1/nodes/n.1/a%2F%3F/crash");
    }

    #[test]
    fn the_depth_of_a_cycle_is_bounded() {
        let tree = [("a", None), ("b", Some("a")), ("c", Some("b")), ("d", Some("d"))];
        let all = tree.map(|(name, parent)| ComponentStatus {
            name: name.to_owned(),
            parent: parent.map(str::to_owned),
            ..ComponentStatus::default()
        });
        assert_eq!(all.each_ref().map(|one| depth(&all, one)), [0, 1, 2, DEPTH_MAX]);
    }
}
