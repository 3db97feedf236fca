//! The flag `--target`, which most subcommands of `backup` have.

#[derive(clap::Args, Debug)]
pub(super) struct Selection {
    /// The backup target to use, if there are several
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(super) target: Option<String>,
}
