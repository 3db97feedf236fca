//! Device access control for a cgroup, as rules (v1) and as a BPF program (v2).

use std::path::PathBuf;

use cgroups_rs::devices::{DevicePermissions, DeviceType, DevicesController};

/// A rule that allows access to devices of one type. A major or minor number of `None` matches any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rule {
    kind: char,
    major: Option<u32>,
    minor: Option<u32>,
    access: String,
}

/// Returns the default rules of every container, including permission to create device nodes, followed by rules for
/// `extra_devices`.
pub(super) fn rules(extra_devices: &[(char, u32, u32, String)]) -> Vec<Rule> {
    let rule = |kind, major, minor, access: &str| Rule {
        kind,
        major,
        minor,
        access: access.to_owned(),
    };
    let mut rules = vec![rule('c', None, None, "m"), rule('b', None, None, "m")];
    // These are null, zero, full, random, urandom, tty, ptmx and tun, as with runc. VPN clients create the last one
    // themselves. A container's /dev/console is a pseudo-terminal, so it never needs the host's console, 5:1.
    for (major, minor) in [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 2), (10, 200)] {
        rules.push(rule('c', Some(major), Some(minor), "rwm"));
    }
    rules.push(rule('c', Some(136), None, "rwm"));
    rules.extend(
        extra_devices
            .iter()
            .map(|(kind, major, minor, access)| rule(*kind, Some(*major), Some(*minor), access)),
    );
    rules
}

/// Makes the v1 cgroup at `dir` deny all access that no rule allows. An invalid or rejected rule allows nothing.
pub(super) fn restrict_v1(dir: PathBuf, rules: &[Rule]) {
    const ANY: i64 = -1;
    let number = |number: Option<u32>| number.map_or(ANY, i64::from);
    let controller = DevicesController::new(dir);

    let _ = controller.deny_device(DeviceType::All, ANY, ANY, &DevicePermissions::all());
    for rule in rules {
        if let Some(kind) = DeviceType::from_char(Some(rule.kind))
            && let Ok(access) = DevicePermissions::from_str(&rule.access)
        {
            let _ = controller.allow_device(kind, number(rule.major), number(rule.minor), &access);
        }
    }
}

fn instruction(code: u8, dst: u8, src: u8, off: i16, imm: i32) -> u64 {
    let (off, imm) = (
        u64::from(u16::from_ne_bytes(off.to_ne_bytes())),
        u64::from(u32::from_ne_bytes(imm.to_ne_bytes())),
    );
    u64::from(code) | u64::from(dst) << 8 | u64::from(src) << 12 | off << 16 | imm << 32
}

/// Compiles the rules to a BPF program of type `cgroup/dev`. Access is allowed if any rule matches.
///
/// Spec: linux/bpf.h, `struct bpf_cgroup_dev_ctx`: access (high half) and kind (low half), major, minor.
pub(super) fn program(rules: &[Rule]) -> Vec<u64> {
    const LOAD: u8 = 0x61;
    const AND: u8 = 0x54;
    const SHIFT: u8 = 0x74;
    const COPY: u8 = 0xbc;
    const SET: u8 = 0xb7;
    const JUMP_IF_NOT_EQUAL: u8 = 0x55;
    const EXIT: u8 = 0x95;
    let mut out = vec![
        // r2 kind, r3 access, r4 major, r5 minor
        instruction(LOAD, 2, 1, 0, 0),
        instruction(COPY, 3, 2, 0, 0),
        instruction(AND, 2, 0, 0, 0xffff),
        instruction(SHIFT, 3, 0, 0, 16),
        instruction(LOAD, 4, 1, 4, 0),
        instruction(LOAD, 5, 1, 8, 0),
    ];
    for rule in rules {
        let kind = if rule.kind == 'b' { 1 } else { 2 };
        let bit = |letter: char, bit: i32| if rule.access.contains(letter) { bit } else { 0 };
        let access = bit('m', 1) | bit('r', 2) | bit('w', 4);
        let number = |number: Option<u32>| number.and_then(|number| i32::try_from(number).ok());
        let mut comparisons = vec![(2, kind)];
        comparisons.extend(number(rule.major).map(|major| (4, major)));
        comparisons.extend(number(rule.minor).map(|minor| (5, minor)));
        // The comparisons are followed by two instructions that mask the access, one that compares it, and two that
        // return "allow".
        let length = comparisons.len() + 5;
        for (index, (register, value)) in comparisons.into_iter().enumerate() {
            let skip = i16::try_from(length - index - 1).unwrap_or(i16::MAX);
            out.push(instruction(JUMP_IF_NOT_EQUAL, register, 0, skip, value));
        }
        // Check that the requested access is a subset of what the rule allows.
        out.push(instruction(COPY, 6, 3, 0, 0));
        out.push(instruction(AND, 6, 0, 0, !access));
        out.push(instruction(JUMP_IF_NOT_EQUAL, 6, 0, 2, 0));
        out.push(instruction(SET, 0, 0, 0, 1));
        out.push(instruction(EXIT, 0, 0, 0, 0));
    }
    out.push(instruction(SET, 0, 0, 0, 0));
    out.push(instruction(EXIT, 0, 0, 0, 0));
    out
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::process::Command;

    use super::*;

    /// Returns what is written to `devices.allow` for a rule.
    fn written(rule: &Rule) -> String {
        let dir = tempfile::tempdir().unwrap();
        restrict_v1(dir.path().to_owned(), std::slice::from_ref(rule));

        let read = |file: &str| std::fs::read_to_string(dir.path().join(file)).unwrap();
        assert!(read("devices.deny").starts_with("a *:* "));
        read("devices.allow")
    }

    #[test]
    fn rules_are_formatted_in_v1_syntax() {
        let rules = rules(&[('b', 8, 0, "r".to_owned())]);
        assert_eq!(written(&rules[0]), "c *:* m");
        assert_eq!(rules.last().map(written).as_deref(), Some("b 8:0 r"));
    }

    #[test]
    fn the_console_of_the_host_is_not_allowed() {
        let is_allowed = |wanted: &str| rules(&[]).iter().any(|rule| written(rule) == wanted);
        assert_eq!((is_allowed("c 5:1 rwm"), is_allowed("c 10:200 rwm")), (false, true));
    }

    /// Loads the program into the real kernel, in a v2 cgroup without controllers.
    #[test]
    #[cfg_attr(not(full_tests), ignore = "needs root")]
    fn the_kernel_enforces_the_program_as_root() {
        let mount = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"]
            .map(Path::new)
            .into_iter()
            .find(|dir| dir.join("cgroup.controllers").exists());
        let cgroup = mount
            .expect("a v2 hierarchy")
            .join(format!("tritest-devices-{}", std::process::id()));
        std::fs::create_dir(&cgroup).unwrap();
        let run_in_cgroup = |script: &str| {
            let join = format!("echo 0 > {}/cgroup.procs && {script}", cgroup.display());
            Command::new("/bin/busybox")
                .args(["sh", "-c", &join])
                .output()
                .unwrap()
                .status
                .success()
        };
        let before = run_in_cgroup(": < /dev/kmsg");
        crate::sys::linux()
            .attach_device_filter(&cgroup, &program(&rules(&[])))
            .unwrap();
        let (null, kmsg) = (
            run_in_cgroup(": < /dev/null > /dev/null"),
            run_in_cgroup(": < /dev/kmsg"),
        );
        crate::sys::linux()
            .attach_device_filter(&cgroup, &program(&rules(&[('c', 1, 11, "r".to_owned())])))
            .unwrap();
        let (read, write) = (run_in_cgroup(": < /dev/kmsg"), run_in_cgroup(": >> /dev/kmsg"));
        std::fs::remove_dir(&cgroup).unwrap();
        assert_eq!((before, null, kmsg), (true, true, false));
        // All filters of a cgroup must allow an access, so a second filter can only restrict further.
        assert_eq!((read, write), (false, false));
    }
}
