//! Decides whether the real kubectl or a plugin gets the kubeconfig of the local cluster.

use std::ffi::OsString;
use std::path::PathBuf;

use trierarch_session::globals::Globals;
use trierarch_session::local_cluster::local_kubeconfig;

/// Returns the local cluster's kubeconfig, if the real kubectl or a plugin must use it for these arguments.
pub fn for_other_program(arguments: &[OsString]) -> Option<PathBuf> {
    local_kubeconfig(&Globals::default()).filter(|_| may_use(arguments))
}

/// Another server must not get the local credentials, and `config` must not edit them.
fn may_use(arguments: &[OsString]) -> bool {
    let words = arguments.iter().map(|word| word.to_string_lossy());
    !words
        .take_while(|word| word != "--")
        .any(|word| matches!(word.split('=').next(), Some("config" | "--server")) || word.starts_with("-s"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_server_does_not_get_the_local_credentials() {
        for (line, expected) in [
            ("apply -k . --server-side", true),
            ("debug web -- ls -s", true),
            ("events --server=https://a", false),
            ("events --server https://a", false),
            ("-shttps://a events", false),
            ("config set a b", false),
        ] {
            assert_eq!(
                may_use(&Vec::from_iter(line.split(' ').map(OsString::from))),
                expected,
                "{line}"
            );
        }
    }
}
