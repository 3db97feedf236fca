//! Names the command that installs missing programs with this machine's package manager.

use crate::cluster::check::which;

/// The supported package managers with their install commands. The names in [`Package::names`] have the same order.
const MANAGERS: [(&str, &str); 3] = [("apt-get", "install"), ("dnf", "install"), ("pacman", "-S")];

/// A package with programs that Trierarch runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Package {
    Nftables,
    Slirp4netns,
    /// `newuidmap` and `newgidmap`.
    Uidmap,
}

impl Package {
    fn names(self) -> [&'static str; 3] {
        match self {
            Self::Nftables => ["nftables"; 3],
            Self::Slirp4netns => ["slirp4netns"; 3],
            Self::Uidmap => ["uidmap", "shadow-utils", "shadow"],
        }
    }
}

/// Returns the command that installs `packages`, such as `sudo dnf install nftables`.
pub(crate) fn install_command(packages: &[Package]) -> String {
    command_for(packages, |program| which(program).is_some())
}

fn command_for(packages: &[Package], has_program: impl Fn(&str) -> bool) -> String {
    let found = MANAGERS.iter().position(|(program, _)| has_program(program));
    let index = found.unwrap_or(0);

    let (program, action) = MANAGERS[index];
    let names: Vec<&str> = packages.iter().map(|package| package.names()[index]).collect();
    let note = if found.is_some() {
        ""
    } else {
        " (or your distribution's equivalent)"
    };
    format!("sudo {program} {action} {}{note}", names.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The launcher names packages before this program is built, so it has its own table.
    #[test]
    fn the_launcher_uses_the_same_names() {
        let packages = [Package::Nftables, Package::Slirp4netns, Package::Uidmap];
        let names = |index: usize| packages.map(|package| package.names()[index]);

        for (index, (manager, _)) in MANAGERS.iter().enumerate() {
            let script = format!(
                ". ../integration/host.sh; packages_for {manager} {}",
                names(0).join(" ")
            );
            let output = std::process::Command::new("bash")
                .args(["-c", &script])
                .output()
                .unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), names(index).join("\n"));
        }
    }

    #[test]
    fn the_command_fits_the_package_manager() {
        let with = |manager: &str| command_for(&[Package::Uidmap, Package::Nftables], |program| program == manager);

        assert_eq!(with("apt-get"), "sudo apt-get install uidmap nftables");
        assert_eq!(with("dnf"), "sudo dnf install shadow-utils nftables");
        assert_eq!(with("pacman"), "sudo pacman -S shadow nftables");
        assert!(with("apk").ends_with("nftables (or your distribution's equivalent)"));
    }
}
