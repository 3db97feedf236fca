//! The kernel's size limits for a program's arguments and environment. Spec: execve(2), "Limits on size of arguments
//! and environment".

/// The maximum length of one argument, or of one `NAME=value` variable. The kernel's limit is one more, because it
/// counts the trailing NUL.
pub const ONE_BYTES_MAX: usize = (128 << 10) - 1;
/// The maximum total size of all arguments and variables. With the usual 8 MiB stack limit the kernel accepts 2 MiB,
/// and never more than this.
pub const ALL_BYTES_MAX: usize = 6 << 20;

/// Returns an error message if the arguments or the environment exceed the kernel's limits.
pub fn problem<'a>(args: impl IntoIterator<Item = &'a str>, env: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let mut total_bytes: usize = 0;
    for (text, is_variable) in args
        .into_iter()
        .map(|arg| (arg, false))
        .chain(env.into_iter().map(|entry| (entry, true)))
    {
        total_bytes = total_bytes.saturating_add(text.len() + 1);
        if text.len() > ONE_BYTES_MAX {
            let what = match (is_variable, text.split('=').next()) {
                (true, Some(name)) if name.len() <= 256 => format!("environment variable {name:?}"),
                (true, _) => "an environment variable".to_owned(),
                (false, _) => "an argument".to_owned(),
            };
            return Some(format!(
                "{what} has {} bytes, which exceeds the Linux limit of {ONE_BYTES_MAX}",
                text.len()
            ));
        }
    }
    (total_bytes > ALL_BYTES_MAX).then(|| {
        format!(
            "the arguments and environment total {total_bytes} bytes, which exceeds the Linux limit of {ALL_BYTES_MAX}"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sizes_over_the_limits_are_reported() {
        let longest = "a".repeat(ONE_BYTES_MAX);
        assert_eq!(problem(["sh", "-c", longest.as_str()], ["A=1"]), None);
        let too_long = format!("NAME={longest}");
        assert_eq!(
            problem([], [too_long.as_str()]).unwrap(),
            "environment variable \"NAME\" has 131076 bytes, which exceeds the Linux limit of 131071"
        );
        assert!(
            problem([too_long.as_str()], [])
                .unwrap()
                .starts_with("an argument has 131076 bytes")
        );
        let many = vec![longest.as_str(); 49];
        assert!(problem(many, []).unwrap().contains("environment total"));
    }

    /// Checks the constant against the running kernel.
    #[test]
    fn the_single_argument_limit_matches_the_kernel() {
        let run = |bytes: usize| {
            std::process::Command::new("/bin/true")
                .arg("a".repeat(bytes))
                .status()
                .map(|status| status.success())
        };
        assert!(run(ONE_BYTES_MAX).unwrap());
        assert_eq!(run(ONE_BYTES_MAX + 1).unwrap_err().raw_os_error(), Some(libc::E2BIG));
    }
}
