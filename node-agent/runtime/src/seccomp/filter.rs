//! Builds one seccomp filter. For each architecture it has range checks on the system call number, followed by
//! seccompiler's code for the rules that inspect arguments.
//!
//! `Spec:` seccomp(2), and the kernel's `networking/filter.rst` for the instructions.

use std::collections::{BTreeMap, BTreeSet};

use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};

use super::{Argument, Group, Program, arm, invalid};
use crate::error::Result;

const LOAD: u16 = 0x20;
const SKIP: u16 = 0x05;
const IF_EQUAL: u16 = 0x15;
const IF_ABOVE: u16 = 0x25;
const IF_AT_LEAST: u16 = 0x35;
const RETURN: u16 = 0x06;
/// `AUDIT_ARCH_*`.
const NATIVE: u32 = if cfg!(target_arch = "x86_64") {
    0xc000_003e
} else {
    0xc000_00b7
};
pub(super) const I386: u32 = 0x4000_0003;
pub(super) const ARM: u32 = 0x4000_0028;
/// The highest native system call number. Higher numbers belong to the x32 ABI and would bypass every rule.
const NUMBER_MAX: u32 = 0x3fff_ffff;

fn instruction(code: u16, operand: u32, skip_if_true: u8, skip_if_false: u8) -> u64 {
    u64::from(code) | u64::from(skip_if_true) << 16 | u64::from(skip_if_false) << 24 | u64::from(operand) << 32
}

fn return_action(action: &SeccompAction) -> u64 {
    instruction(RETURN, action.clone().into(), 0, 0)
}

fn syscall_number(architecture: u32, name: &str) -> Option<u32> {
    let native = |name: &str| name.parse::<syscalls::Sysno>().ok().map(|call| call.id());
    let found = match name {
        _ if architecture == I386 => name.parse::<syscalls::x86::Sysno>().ok().map(|call| call.id()),
        _ if architecture == ARM => return arm::syscall_number(name),
        "newfstatat" => native(name).or_else(|| native("fstatat")),
        _ => native(name),
    };
    found.map(i32::cast_unsigned)
}

fn condition(architecture: u32, argument: &Argument) -> Result<SeccompCondition> {
    let (operator, value) = match argument.op.as_str() {
        "SCMP_CMP_EQ" => (SeccompCmpOp::Eq, argument.value),
        "SCMP_CMP_NE" => (SeccompCmpOp::Ne, argument.value),
        "SCMP_CMP_LT" => (SeccompCmpOp::Lt, argument.value),
        "SCMP_CMP_LE" => (SeccompCmpOp::Le, argument.value),
        "SCMP_CMP_GT" => (SeccompCmpOp::Gt, argument.value),
        "SCMP_CMP_GE" => (SeccompCmpOp::Ge, argument.value),
        "SCMP_CMP_MASKED_EQ" => (SeccompCmpOp::MaskedEq(argument.value), argument.value_two),
        other => return Err(invalid(format!("unknown comparison {other:?}"))),
    };
    let width = if matches!(architecture, I386 | ARM) {
        SeccompCmpArgLen::Dword
    } else {
        SeccompCmpArgLen::Qword
    };
    SeccompCondition::new(argument.index, width, operator, value).map_err(invalid)
}

pub(super) fn build(
    groups: &[&Group],
    compat: Option<u32>,
    mismatch: &SeccompAction,
    matching: &SeccompAction,
) -> Result<Program> {
    let mut program = vec![instruction(LOAD, 4, 0, 0)];
    for architecture in [NATIVE].into_iter().chain(compat) {
        let part = architecture_section(architecture, groups, mismatch, matching)?;
        program.extend([
            instruction(IF_EQUAL, architecture, 1, 0),
            instruction(SKIP, part.len().try_into().map_err(invalid)?, 0, 0),
        ]);
        program.extend(part);
    }
    program.push(return_action(&SeccompAction::KillProcess));
    Ok(program)
}

fn architecture_section(
    architecture: u32,
    groups: &[&Group],
    mismatch: &SeccompAction,
    matching: &SeccompAction,
) -> Result<Program> {
    let (mut unconditional, mut conditional, mut highest_number) =
        (BTreeSet::new(), BTreeMap::<i64, Vec<SeccompRule>>::new(), 0);
    for group in groups {
        let conditions = group
            .args
            .iter()
            .flatten()
            .map(|argument| condition(architecture, argument))
            .collect::<Result<Vec<_>>>()?;
        for number in group
            .names
            .iter()
            .chain(&group.name)
            .filter_map(|name| syscall_number(architecture, name))
        {
            if number < arm::PRIVATE_MIN {
                highest_number = highest_number.max(number);
            }
            if conditions.is_empty() {
                unconditional.insert(number);
            } else {
                conditional
                    .entry(number.into())
                    .or_default()
                    .push(SeccompRule::new(conditions.clone()).map_err(invalid)?);
            }
        }
    }
    // Calls that are newer than the profile return ENOSYS, so that programs fall back to an older call.
    let last = if matches!(mismatch, SeccompAction::Errno(_)) {
        highest_number
    } else {
        NUMBER_MAX
    };
    let mut part = vec![instruction(LOAD, 0, 0, 0)];
    if architecture == ARM {
        // The private calls have the highest numbers, but are not new.
        part.push(instruction(IF_AT_LEAST, arm::PRIVATE_MIN, 2, 0));
    }
    part.extend([
        instruction(IF_ABOVE, last, 0, 1),
        return_action(&SeccompAction::Errno(libc::ENOSYS.cast_unsigned())),
    ]);
    for range in Vec::from_iter(unconditional).chunk_by(|one, next| one + 1 == *next) {
        part.extend([
            instruction(IF_AT_LEAST, range[0], 0, 2),
            instruction(IF_ABOVE, range[range.len() - 1], 1, 0),
            return_action(matching),
        ]);
    }
    let filter = SeccompFilter::new(
        conditional,
        mismatch.clone(),
        matching.clone(),
        std::env::consts::ARCH.try_into().map_err(invalid)?,
    );
    let argument_checks = filter.and_then(BpfProgram::try_from).map_err(invalid)?;
    // Skip seccompiler's architecture check, which is its first three instructions.
    part.extend(
        argument_checks
            .iter()
            .skip(3)
            .map(|compiled| instruction(compiled.code, compiled.k, compiled.jt, compiled.jf)),
    );
    Ok(part)
}

#[cfg(test)]
#[cfg(target_arch = "x86_64")]
mod tests {
    use SeccompAction::{Allow, Errno, KillProcess};

    use super::super::{compile, compile_profile, default_profile, table};
    use super::*;
    use crate::spec::Seccomp;

    /// Interprets the filters as the kernel would, and asserts that their strictest result is `expected`.
    #[track_caller]
    fn check(programs: &[Program], architecture: u32, call: &str, argument: u64, expected: SeccompAction) {
        let call_number = syscall_number(architecture, call).unwrap_or_else(|| call.parse().expect(call));
        let data = [
            call_number.into(),
            architecture.into(),
            0,
            0,
            argument & 0xffff_ffff,
            argument >> 32,
        ];
        let run = |program: &Program| {
            let (mut pc, mut accumulator) = (0, 0);
            loop {
                let ([code, _, yes, no, ..], operand) = (program[pc].to_le_bytes(), program[pc] >> 32);
                let branch = |holds| usize::from(if holds { yes } else { no });
                pc += 1;
                match u16::from(code) {
                    LOAD => accumulator = data[usize::try_from(operand).unwrap() / 4],
                    0x54 => accumulator &= operand,
                    SKIP => pc += usize::try_from(operand).unwrap(),
                    IF_EQUAL => pc += branch(accumulator == operand),
                    IF_ABOVE => pc += branch(accumulator > operand),
                    IF_AT_LEAST => pc += branch(accumulator >= operand),
                    RETURN => return u32::try_from(operand).unwrap(),
                    other => panic!("instruction {other:x}"),
                }
            }
        };
        assert_eq!(
            programs.iter().map(run).min_by_key(|response| response.cast_signed()),
            Some(expected.into()),
            "{call}({argument})"
        );
    }

    #[test]
    fn the_default_profile_allows_only_listed_calls() {
        let programs = compile(&Seccomp::RuntimeDefault, 0).unwrap();
        table::ALLOWED
            .split_whitespace()
            .for_each(|call| check(&programs, NATIVE, call, 0, Allow));
        table::ALLOWED_32
            .split_whitespace()
            .for_each(|call| check(&programs, I386, call, 0, Allow));
        let named = format!(
            "{} {} socket personality clone clone3",
            table::ALLOWED,
            table::ALLOWED_32
        );
        for architecture in [NATIVE, I386] {
            let others = syscalls::Sysno::iter()
                .filter(|call| call.id() < 466)
                .map(|call| call.name());
            for call in others.filter(|call| {
                syscall_number(architecture, call).is_some() && !named.split_whitespace().any(|name| name == *call)
            }) {
                check(&programs, architecture, call, 0, Errno(1));
            }
            for (call, argument, expected) in [
                ("socket", 2, Allow),
                ("socket", 38, Errno(1)),
                ("socket", 0x1_0000_0028, Errno(1)),
                ("clone", 17, Allow),
                ("clone", 0x1000_0000, Errno(1)),
                ("clone3", 0, Errno(38)),
                ("999", 0, Errno(38)),
            ] {
                check(&programs, architecture, call, argument, expected);
            }
        }
    }

    #[test]
    fn the_default_profile_filters_32_bit_arm_programs() {
        let programs = compile_profile(&default_profile(0), 0, "aarch64").unwrap();
        for call in table::ALLOWED_ARM.split(' ').chain(["mmap2", "openat", "socket"]) {
            check(&programs, ARM, call, 0, Allow);
        }
        for (call, argument, errno) in [
            ("unshare", 0, 1),
            ("usr26", 0, 1),
            ("socket", 38, 1),
            ("clone3", 0, 38),
            ("999", 0, 38),
        ] {
            check(&programs, ARM, call, argument, Errno(errno));
        }
        check(&programs, I386, "read", 0, KillProcess);
    }

    #[test]
    fn a_rule_that_repeats_the_default_does_not_allow() {
        let json = r#"{"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [
            {"names": ["mkdir"], "action": "SCMP_ACT_ERRNO"}, {"names": ["rmdir"], "action": "SCMP_ACT_ALLOW"}]}"#;
        let programs = compile(&Seccomp::Profile(json.to_owned()), 0).unwrap();
        check(&programs, NATIVE, "mkdir", 0, Errno(1));
        check(&programs, NATIVE, "rmdir", 0, Allow);
        check(&programs, I386, "rmdir", 0, KillProcess);
    }
}
