//! Decides whether a kubeconfig may run its credential plugin.

use std::path::PathBuf;

use anyhow::{bail, ensure};

/// The credential plugins that the user's kuberc file permits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PluginPolicy {
    #[default]
    AllowAll,
    DenyAll,
    /// Only these programs, each given by its name or its path.
    Allowlist(Vec<String>),
}

impl PluginPolicy {
    /// Returns the program to run for `command`. `find` resolves a name to a file. A permitted file is returned by its
    /// path, because the kubeconfig can give the plugin another `PATH`.
    pub(crate) fn permit(&self, command: &str, find: impl Fn(&str) -> Option<PathBuf>) -> anyhow::Result<String> {
        match self {
            Self::AllowAll => Ok(command.to_owned()),
            Self::DenyAll => bail!("plugin {command:?} not allowed: policy set to \"DenyAll\""),
            Self::Allowlist(allowed) => {
                let Some(file) = find(command) else {
                    bail!("exec: executable {command} not found")
                };
                ensure!(
                    allowed.iter().any(|entry| find(entry).as_ref() == Some(&file)),
                    "{file:?} is not permitted by the credential plugin allowlist"
                );
                Ok(file.to_string_lossy().into_owned())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_allowlist_permits_files_rather_than_names() {
        let find = |name: &str| Some(PathBuf::from("/bin").join(name));
        let policy = PluginPolicy::Allowlist(vec!["login".to_owned()]);

        assert_eq!(policy.permit("login", find).unwrap(), "/bin/login");
        assert!(policy.permit("/bin/login", find).is_ok());
        assert!(policy.permit("/tmp/login", find).is_err());
        assert!(policy.permit("login", |_| None).is_err());
        assert!(PluginPolicy::DenyAll.permit("login", find).is_err());
    }
}
