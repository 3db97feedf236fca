//! Tells users when the program is the quick build, which is not optimised.

/// The text of `--version`.
pub(crate) const DESCRIBED_VERSION: &str = concat!(env!("TRIERARCH_VERSION"), env!("TRIERARCH_BUILD_NOTE"));

/// Prints a warning if a master or a node of a real machine is about to run the quick build.
pub(crate) fn warn_if_quick() {
    if DESCRIBED_VERSION != crate::VERSION {
        eprintln!(
            "warning: this is the quick build, which is several times slower and needs more memory. \
             For real machines, use a package, or build with TRIERARCH_PROFILE=release"
        );
    }
}
