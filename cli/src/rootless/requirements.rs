//! Checks that this machine lets the user run containers without root, and reports all that is missing at once.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use nix::unistd::{User, getegid, geteuid};

use super::confinement;
use super::packages::{Package, install_command};
use super::start::{PACKAGED_HOLDER, holder_program};
use crate::cluster::check::which;

/// The number of subordinate IDs that images expect.
const IDS_MIN: u32 = 65536;
/// The first subordinate ID that `useradd` assigns.
const FIRST_ID: u32 = 100_000;
/// The first kernel that can mount overlays in a user namespace.
const KERNEL_MIN: (u32, u32) = (5, 11);

/// The map of user or group IDs, with the program that writes it.
pub(super) struct IdMap {
    pub program: PathBuf,
    /// The first ID in the namespace, the first ID on the host, and the count.
    pub lines: Vec<[u32; 3]>,
}

/// Returns the maps of user and group IDs. `is_for_cluster` adds the requirements that image commands do not have.
///
/// # Errors
/// Fails with every missing requirement and its remedy.
pub(super) fn check(is_for_cluster: bool) -> anyhow::Result<Vec<IdMap>> {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let mut problems = kernel_problems(|name| read(&format!("/proc/sys/{name}")));
    if read("/proc/sys/kernel/apparmor_restrict_unprivileged_userns").trim() == "1"
        && read("/proc/self/attr/apparmor/current").trim() == "unconfined"
    {
        let program = holder_program()?;
        let has_profile = program == Path::new(PACKAGED_HOLDER)
            && ["/etc/apparmor.d/trierarch", "/etc/apparmor.d/trierarch.local"]
                .into_iter()
                .any(|file| read(file).contains(PACKAGED_HOLDER));
        if !has_profile {
            problems.push(app_armor_problem(&program));
        }
    }
    let (uid, gid) = (geteuid(), getegid());
    let name = User::from_uid(uid)
        .ok()
        .flatten()
        .map_or_else(|| uid.to_string(), |user| user.name);

    let uses_nss = has_subid_module(&read("/etc/nsswitch.conf"));
    let mut maps = Vec::new();
    let mut options = String::new();
    let mut packages = Vec::new();
    for (kind, own_id) in [("uid", uid.as_raw()), ("gid", gid.as_raw())] {
        let from_nss = if uses_nss { getsubids(kind, &name) } else { None };
        let text = from_nss.unwrap_or_else(|| read(&format!("/etc/sub{kind}")));
        let lines = map_lines(&text, &[&name, &uid.to_string()], own_id);
        if lines.last().is_none_or(|[first, _, count]| first + count <= IDS_MIN) {
            let first = first_free_id(&text);
            options += &format!(" --add-sub{kind}s {first}-{}", first + u64::from(IDS_MIN) - 1);
        }
        match which(&format!("new{kind}map")) {
            Some(program) => maps.push(IdMap { program, lines }),
            None => packages = vec![Package::Uidmap],
        }
    }

    if !options.is_empty() && uses_nss {
        problems.push(format!(
            "User {name} needs {IDS_MIN} subordinate IDs from the subid service in /etc/nsswitch.conf. Ask its \
             administrator for them, and check that this command is installed and lists them:\n    getsubids {name}"
        ));
    } else if !options.is_empty() {
        problems.push(format!(
            "User {name} needs {IDS_MIN} subordinate IDs in /etc/subuid and /etc/subgid. Add them:\n    sudo usermod{options} {name}"
        ));
    }

    let lacks_nft = is_for_cluster && which("nft").is_none();
    if lacks_nft {
        packages.push(Package::Nftables);
    }
    if !packages.is_empty() {
        problems.push(format!(
            "Required packages are missing. Install them:\n    {}",
            install_command(&packages)
        ));
    }
    if is_for_cluster {
        problems.extend(confinement::proc_problem().map(str::to_owned));
    }

    ensure!(
        problems.is_empty(),
        "this machine is not set up for containers without root:\n  {}{}",
        problems.join("\n  "),
        // Root needs nft too.
        if lacks_nft { "" } else { confinement::root_advice() }
    );
    Ok(maps)
}

/// Returns whether subordinate IDs come from an NSS module, such as SSSD's. `Spec:` subuid(5).
fn has_subid_module(nsswitch: &str) -> bool {
    nsswitch
        .lines()
        .find_map(|line| line.strip_prefix("subid:")?.split_whitespace().next())
        .is_some_and(|source| source != "files")
}

/// Returns the user's ranges in the format of `/etc/subuid`, or `None` if `getsubids` is missing or finds none.
fn getsubids(kind: &str, user: &str) -> Option<String> {
    let mut command = Command::new(which("getsubids")?);
    command.args((kind == "gid").then_some("-g")).arg(user);

    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(to_subid_file(&String::from_utf8_lossy(&output.stdout), user))
}

/// Converts lines of the form `INDEX: USER FIRST COUNT`. The user's name may contain spaces.
fn to_subid_file(listing: &str, user: &str) -> String {
    let convert = |line: &str| {
        let (rest, count) = line.rsplit_once(' ')?;
        let (_, first) = rest.rsplit_once(' ')?;
        Some(format!("{user}:{first}:{count}\n"))
    };
    listing.lines().filter_map(convert).collect()
}

/// Checks the kernel's version and settings. `sysctl` reads a file below `/proc/sys`.
fn kernel_problems(sysctl: impl Fn(&str) -> String) -> Vec<String> {
    let mut problems = Vec::new();
    let release = sysctl("kernel/osrelease");
    let mut numbers = release
        .split(|letter: char| !letter.is_ascii_digit())
        .map(|number| number.parse().ok());
    if numbers
        .next()
        .flatten()
        .zip(numbers.next().flatten())
        .is_some_and(|version| version < KERNEL_MIN)
    {
        problems.push(format!(
            "Linux {} cannot mount overlays in a user namespace. Upgrade to {}.{} or newer.",
            release.trim(),
            KERNEL_MIN.0,
            KERNEL_MIN.1
        ));
    }
    for (name, value) in [
        ("user/max_user_namespaces", 16384),
        ("kernel/unprivileged_userns_clone", 1),
    ] {
        if sysctl(name).trim() == "0" {
            problems.push(format!(
                "User namespaces are disabled. Enable them, and add the setting to /etc/sysctl.d:\n    sudo sysctl -w {}={value}",
                name.replace('/', ".")
            ));
        }
    }
    problems
}

fn app_armor_problem(program: &Path) -> String {
    let profile = format!(
        "abi <abi/4.0>, profile trierarch.local \"{}\" flags=(unconfined) {{ userns, }}",
        program.display()
    );
    format!(
        "AppArmor allows user namespaces only to programs with a profile. Add one:\n    \
         echo '{}' | sudo tee /etc/apparmor.d/trierarch.local\n    \
         sudo apparmor_parser --replace /etc/apparmor.d/trierarch.local",
        profile.replace('\'', r"'\''")
    )
}

/// Returns the owner, first ID and count of each range. `Spec:` subuid(5).
fn ranges(text: &str) -> impl Iterator<Item = (&str, u32, u32)> {
    text.lines().filter_map(|line| {
        let mut fields = line.trim().split(':');
        Some((
            fields.next()?,
            fields.next()?.parse().ok()?,
            fields.next()?.parse().ok()?,
        ))
    })
}

/// Maps ID 0 to `own_id`, and the following IDs to the ranges of `owners`. The kernel rejects ranges that overlap.
fn map_lines(text: &str, owners: &[&str], own_id: u32) -> Vec<[u32; 3]> {
    let (mut lines, mut next) = (vec![[0, own_id, 1]], 1);
    for (_, first, count) in ranges(text).filter(|(owner, _, count)| owners.contains(owner) && *count > 0) {
        let Some(end) = first.checked_add(count) else { continue };
        if lines
            .iter()
            .all(|[_, other, length]| end <= *other || other + length <= first)
        {
            lines.push([next, first, count]);
            next += count;
        }
    }
    lines
}

fn first_free_id(text: &str) -> u64 {
    ranges(text)
        .map(|(_, first, count)| u64::from(first) + u64::from(count))
        .fold(FIRST_ID.into(), u64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_ranges_of_the_user_are_mapped_once() {
        let text = "ann:100000:65536\nbob:165536:1000\n# note\n1001:165536:1000\n1001:300000:70000\nbob:5:0\n";
        assert_eq!(
            map_lines(text, &["bob", "1001"], 1001),
            [[0, 1001, 1], [1, 165_536, 1000], [1001, 300_000, 70000]]
        );
        assert_eq!(map_lines(text, &["eve"], 1002), [[0, 1002, 1]]);
        assert_eq!((first_free_id(text), first_free_id("")), (370_000, 100_000));
    }

    #[test]
    fn an_old_kernel_and_disabled_namespaces_are_both_reported() {
        let problems = |release: &str, limit: &str| {
            kernel_problems(|name| match name {
                "kernel/osrelease" => release.to_owned(),
                "user/max_user_namespaces" => limit.to_owned(),
                _ => String::new(),
            })
        };
        assert!(problems("5.11.0-1-amd64\n", "100\n").is_empty());
        assert!(problems("6.1-rc1\n", "100\n").is_empty());
        let found = problems("5.4.0\n", "0\n");
        assert!(found[0].starts_with("Linux 5.4.0 cannot"), "{found:?}");
        assert!(found[1].ends_with("user.max_user_namespaces=16384"), "{found:?}");
    }

    #[test]
    fn ranges_of_an_nss_module_are_read_from_getsubids() {
        assert!(has_subid_module("passwd: files\nsubid:\tsss\n"));
        assert!(!has_subid_module("passwd: sss\n#subid: sss\nsubid: files\n"));

        let text = to_subid_file("0: ann lee 2147483648 65536\n1: ann lee 5000 10\n", "ann lee");
        assert_eq!(text, "ann lee:2147483648:65536\nann lee:5000:10\n");
    }
}
