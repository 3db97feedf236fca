//! Seccomp filters: compiles the built-in default profile and OCI JSON profiles to BPF.
//!
//! A filter has a single action for matches, so a profile becomes one allow-list filter plus one filter for each other
//! action. The kernel applies the strictest result of all filters.

mod arm;
mod filter;
mod table;

use std::env::consts::ARCH;

use seccompiler::SeccompAction;
use serde::Deserialize;

use crate::error::{Error, Result};
use crate::spec::Seccomp;

/// A BPF program in the kernel's format, with one instruction per `u64`.
pub(crate) type Program = Vec<u64>;

const X86: &str = "SCMP_ARCH_X86";
const ARM: &str = "SCMP_ARCH_ARM";

fn invalid(reason: impl std::fmt::Display) -> Error {
    Error::InvalidSpec {
        field: "seccomp",
        reason: reason.to_string(),
    }
}

/// Compiles the filters for a process with this bounding set, in the order in which they must be installed.
pub(crate) fn compile(seccomp: &Seccomp, bounding: u64) -> Result<Vec<Program>> {
    match seccomp {
        Seccomp::Unconfined => Ok(Vec::new()),
        Seccomp::RuntimeDefault => compile_profile(&default_profile(bounding), bounding, ARCH),
        Seccomp::Profile(json) => compile_profile(&serde_json::from_str(json).map_err(invalid)?, bounding, ARCH),
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Profile {
    default_action: String,
    default_errno_ret: Option<u32>,
    architectures: Option<Vec<String>>,
    arch_map: Option<Vec<Architecture>>,
    syscalls: Vec<Group>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Architecture {
    sub_architectures: Option<Vec<String>>,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Group {
    names: Vec<String>,
    name: Option<String>,
    action: String,
    errno_ret: Option<u32>,
    args: Option<Vec<Argument>>,
    includes: Option<Condition>,
    excludes: Option<Condition>,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Argument {
    index: u8,
    value: u64,
    value_two: u64,
    op: String,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(default)]
struct Condition {
    caps: Vec<String>,
    arches: Vec<String>,
}

impl Condition {
    fn holds(&self, bounding: u64, match_any: bool) -> bool {
        let has = |name: &String| {
            caps::to_canonical(name)
                .parse::<caps::Capability>()
                .is_ok_and(|cap| bounding & cap.bitmask() != 0)
        };
        let is_native_arch = |arch: &String| {
            matches!(
                (arch.as_str(), ARCH),
                ("amd64" | "x32", "x86_64") | ("arm64", "aarch64")
            )
        };
        if match_any {
            self.caps.iter().any(has) || self.arches.iter().any(is_native_arch)
        } else {
            self.caps.iter().all(has) && (self.arches.is_empty() || self.arches.iter().any(is_native_arch))
        }
    }
}

fn action(name: &str, errno: Option<u32>) -> Result<SeccompAction> {
    Ok(match name {
        "SCMP_ACT_ALLOW" => SeccompAction::Allow,
        "SCMP_ACT_ERRNO" => SeccompAction::Errno(errno.unwrap_or(1)),
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => SeccompAction::KillThread,
        "SCMP_ACT_KILL_PROCESS" => SeccompAction::KillProcess,
        "SCMP_ACT_LOG" => SeccompAction::Log,
        "SCMP_ACT_TRAP" => SeccompAction::Trap,
        "SCMP_ACT_TRACE" => SeccompAction::Trace(errno.unwrap_or(1)),
        other => return Err(invalid(format!("unknown action {other:?}"))),
    })
}

fn compile_profile(profile: &Profile, bounding: u64, machine: &str) -> Result<Vec<Program>> {
    let default = action(&profile.default_action, profile.default_errno_ret)?;
    // Every call named by a rule passes the first filter. Rules with an action other than "allow" then get their own
    // filters.
    let mut listed_groups = Vec::new();
    let mut groups_by_action: Vec<(SeccompAction, Vec<&Group>)> = Vec::new();
    for group in &profile.syscalls {
        let is_included = group
            .includes
            .as_ref()
            .is_none_or(|includes| includes.holds(bounding, false));
        let is_excluded = group
            .excludes
            .as_ref()
            .is_some_and(|excludes| excludes.holds(bounding, true));
        if !is_included || is_excluded {
            continue;
        }
        let act = action(&group.action, group.errno_ret)?;
        if act == default {
            continue;
        }
        listed_groups.push(group);
        match groups_by_action.iter_mut().find(|(other, _)| *other == act) {
            Some((_, groups)) => groups.push(group),
            None if act == SeccompAction::Allow => {}
            None => groups_by_action.push((act, vec![group])),
        }
    }
    let mut architectures = profile
        .architectures
        .iter()
        .chain(profile.arch_map.iter().flatten().flat_map(|map| &map.sub_architectures))
        .flatten();
    // The machine's 32-bit architecture, if the profile allows it.
    let compat = architectures.find_map(|name| match (machine, name.as_str()) {
        ("x86_64", X86) => Some(filter::I386),
        ("aarch64", ARM) => Some(filter::ARM),
        _ => None,
    });
    let mut programs = Vec::new();
    if default != SeccompAction::Allow {
        programs.push(filter::build(&listed_groups, compat, &default, &SeccompAction::Allow)?);
    }
    for (act, groups) in groups_by_action {
        programs.push(filter::build(&groups, compat, &SeccompAction::Allow, &act)?);
    }
    Ok(programs)
}

/// Returns the default profile for a process with these capabilities.
fn default_profile(bounding: u64) -> Profile {
    let group = |names: &[&str], args: Vec<Argument>| Group {
        names: names.iter().map(|&name| name.to_owned()).collect(),
        action: "SCMP_ACT_ALLOW".to_owned(),
        args: Some(args),
        ..Group::default()
    };
    let has = |cap: caps::Capability| bounding & cap.bitmask() != 0;
    let compare = |index, value, value_two, op: &str| Argument {
        index,
        value,
        value_two,
        op: op.to_owned(),
    };
    let allowed: Vec<&str> = [table::ALLOWED, table::ALLOWED_32, table::ALLOWED_ARM]
        .into_iter()
        .flat_map(str::split_whitespace)
        .collect();
    let mut syscalls = vec![group(&allowed, Vec::new())];
    for persona in [0x0, 0x8, 0x2_0000, 0x2_0008, 0xffff_ffff] {
        syscalls.push(group(&["personality"], vec![compare(0, persona, 0, "SCMP_CMP_EQ")]));
    }
    // Deny AF_ALG (the kernel's crypto API) and AF_VSOCK (access to the host). The upper bound is needed because the
    // kernel ignores the upper half of the argument.
    syscalls.push(group(
        &["socket"],
        vec![
            compare(0, 38, 0, "SCMP_CMP_NE"),
            compare(0, 40, 0, "SCMP_CMP_NE"),
            compare(0, 256, 0, "SCMP_CMP_LT"),
        ],
    ));
    for (cap, names) in table::BY_CAPABILITY {
        if has(*cap) {
            syscalls.push(group(names, Vec::new()));
        }
    }
    if !has(caps::Capability::CAP_SYS_ADMIN) {
        // Allow new processes but not new namespaces. A filter cannot inspect the flags of clone3, so it returns ENOSYS
        // and programs fall back to clone.
        syscalls.push(group(
            &["clone"],
            vec![compare(0, 0x7e02_0000, 0, "SCMP_CMP_MASKED_EQ")],
        ));
        syscalls.push(Group {
            action: "SCMP_ACT_ERRNO".to_owned(),
            errno_ret: Some(38),
            ..group(&["clone3"], Vec::new())
        });
    }
    Profile {
        default_action: "SCMP_ACT_ERRNO".to_owned(),
        default_errno_ret: Some(1),
        architectures: Some(vec![X86.to_owned(), ARM.to_owned()]),
        arch_map: None,
        syscalls,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_profile_fits_the_kernel_instruction_limit() {
        for bounding in [0, 0xa804_25fb, u64::MAX] {
            let programs = compile(&Seccomp::RuntimeDefault, bounding).unwrap();
            assert!(
                programs.iter().all(|program| program.len() <= 4096),
                "{:?}",
                programs.iter().map(Vec::len).collect::<Vec<_>>()
            );
        }
    }

    #[test]
    fn profiles_are_read() {
        let json = r#"{"defaultAction":"SCMP_ACT_ALLOW","architectures":["SCMP_ARCH_X86_64"],"syscalls":[{"names":["mkdir","nonsense"],"action":"SCMP_ACT_ERRNO","errnoRet":2}]}"#;
        assert_eq!(compile(&Seccomp::Profile(json.to_owned()), 0).unwrap().len(), 1);
        assert!(compile(&Seccomp::Profile("{}".to_owned()), 0).is_err());
    }
}
