//! `trierarch image rm` and `prune`, with Docker's options.

use std::io::Write as _;

use anyhow::{Context as _, bail};
use jiff::Timestamp;
use trierarch_console::output::note;
use trierarch_console::{clock, duration};
use trierarch_images::{Image, Removed, Store, StoreError};

use crate::invocation::Exit;

/// Arguments of `rm`.
#[derive(clap::Args, Debug)]
pub struct RmArgs {
    /// Image names or IDs
    #[arg(required = true)]
    pub names: Vec<String>,
    /// Remove an image's last name even if a container uses the image, and ignore images that do not exist
    #[arg(short, long)]
    pub force: bool,
    /// Also remove from the registry of the cluster that `up` started in this data directory
    #[arg(long)]
    pub cluster: bool,
}

/// Arguments of `prune`.
#[derive(clap::Args, Debug)]
pub struct PruneArgs {
    /// Also remove unused images that have tags
    #[arg(short, long)]
    pub all: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub force: bool,
    /// Remove only images created before a time (until=24h, until=2026-01-31) or matching a label (label=KEY,
    /// label=KEY=VALUE, label!=KEY) (repeatable)
    #[arg(long, value_parser = Filter::parse)]
    pub filter: Vec<Filter>,
    /// Also clear the build cache
    #[arg(long)]
    pub build_cache: bool,
    /// Also remove from the registry of the cluster that `up` started in this data directory
    #[arg(long)]
    pub cluster: bool,
}

/// A `--filter` condition of `prune`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Filter {
    Until(Timestamp),
    /// `KEY` or `KEY=VALUE`, and whether the image must have (`true`) or lack (`false`) this label.
    Label(String, bool),
}

impl Filter {
    fn parse(text: &str) -> anyhow::Result<Self> {
        Self::parse_at(text, clock::now())
    }

    fn parse_at(text: &str, now: Timestamp) -> anyhow::Result<Self> {
        match text.split_once('=') {
            Some(("until", time)) => {
                let local = || {
                    time.parse::<jiff::civil::DateTime>()
                        .ok()?
                        .to_zoned(jiff::tz::TimeZone::system())
                        .ok()
                };
                let since_1970 = || Timestamp::from_second(time.parse().ok()?).ok();
                let ago = || now.checked_sub(duration::parse(time).ok()?).ok();
                let until = time
                    .parse()
                    .ok()
                    .or_else(since_1970)
                    .or_else(|| Some(local()?.timestamp()))
                    .or_else(ago);
                until
                    .map(Self::Until)
                    .with_context(|| format!("{time:?} is neither a time nor a duration"))
            }
            Some(("label" | "label!", label)) if label.is_empty() || label.starts_with('=') => {
                bail!("the label's key is empty")
            }
            Some(("label!", label)) if matches!(label.split_once('='), Some((_, ""))) => {
                bail!("the label's value is empty")
            }
            Some((name @ ("label" | "label!"), label)) => Ok(Self::Label(label.to_owned(), name == "label")),
            _ => bail!("expected until=TIME, label=KEY[=VALUE] or label!=KEY[=VALUE]"),
        }
    }

    fn matches(&self, created: Option<&str>, label_of: impl Fn(&str) -> Option<String>) -> bool {
        match self {
            Self::Until(until) => created
                .and_then(|time| time.parse::<Timestamp>().ok())
                .is_some_and(|created| created < *until),
            Self::Label(label, wanted) => {
                let has = match label.split_once('=') {
                    Some((key, value)) => label_of(key).is_some_and(|found| found == value),
                    None => label_of(label).is_some(),
                };
                has == *wanted
            }
        }
    }
}

/// Removes the named images, continuing after failures.
///
/// # Errors
/// Returns [`Exit`] with code 1 if an image could not be removed, after reporting each failure.
pub fn remove(store: &Store, args: &RmArgs) -> anyhow::Result<()> {
    let store = if args.cluster {
        store.for_cluster()
    } else {
        store.clone()
    };
    let (mut failed, mut any_removed) = (false, false);
    for name in &args.names {
        let message = match if args.force {
            store.remove(name)
        } else {
            store.remove_unused(name)
        } {
            Ok(Some(removed)) => {
                print_removed(&removed);
                any_removed = true;
                continue;
            }
            Ok(None) if args.force => continue,
            Ok(None) if matches!(store.for_cluster().find(name), Ok(Some(_))) => {
                format!("image {name:?} exists only in the cluster's registry: add --cluster to remove it there")
            }
            Ok(None) => format!("image {name:?} not found"),
            Err(error) => trierarch_images::chain(&error),
        };
        note(format!("error: {message}"));
        failed = true;
    }
    if any_removed {
        println!(
            "Freed {}.",
            indicatif::HumanBytes(store.gc(clock::now().into())?.freed_bytes)
        );
    }
    Exit::propagate(i32::from(failed))
}

/// Removes unused images.
///
/// # Errors
/// Fails if the image store cannot be read or changed.
pub fn prune(store: &Store, args: &PruneArgs) -> anyhow::Result<()> {
    if !args.force && !confirm_prune(args)? {
        return Ok(());
    }
    let store = if args.cluster {
        store.for_cluster()
    } else {
        store.clone()
    };
    for image in store.list()?.iter().filter(|image| should_prune(image, args)) {
        match store.remove_unused(image.target.as_str()) {
            Ok(removed) => removed.iter().for_each(print_removed),
            Err(StoreError::InUse { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if args.build_cache {
        store.clear_build_cache()?;
    }
    println!(
        "Total reclaimed space: {}",
        indicatif::HumanBytes(store.gc(clock::now().into())?.freed_bytes)
    );
    Ok(())
}

fn should_prune(image: &Image, args: &PruneArgs) -> bool {
    let label = |key: &str| image.config.labels_of_config()?.get(key).cloned();
    (args.all || image.names.is_empty())
        && args
            .filter
            .iter()
            .all(|filter| filter.matches(image.config.created().as_deref(), label))
}

fn confirm_prune(args: &PruneArgs) -> anyhow::Result<bool> {
    let which = if args.all {
        "all images without at least one container associated to them"
    } else {
        "all dangling images"
    };
    print!("WARNING! This will remove {which}.\nAre you sure you want to continue? [y/N] ");
    std::io::stdout().flush()?;
    let mut response = String::new();
    std::io::stdin().read_line(&mut response)?;
    Ok(["y", "yes"].contains(&response.trim().to_lowercase().as_str()))
}

fn print_removed(removed: &Removed) {
    for name in &removed.untagged {
        println!("Untagged: {name}");
    }
    for digest in &removed.deleted {
        println!("Deleted: {digest}");
    }
    for digest in &removed.in_use {
        println!("Still used by a container: {digest}");
    }
    if let Some(name) = removed.kept_for_cluster.first() {
        println!("The cluster's registry keeps {name}; --cluster removes it there too.");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_choose_by_age_and_label() {
        let now = "2026-02-01T12:00:00Z".parse().expect("a time");
        let label = |key: &str| (key == "tier").then(|| "web".to_owned());
        for (text, expected) in [
            ("until=24h", true),
            ("until=100h", false),
            ("until=2026-01-30T00:00:01Z", true),
            ("until=2026-01-20", false),
            ("until=1769731199", false),
            ("label=tier", true),
            ("label=tier=db", false),
            ("label!=tier=web", false),
            ("label!=keep", true),
        ] {
            assert_eq!(
                Filter::parse_at(text, now)
                    .expect(text)
                    .matches(Some("2026-01-30T00:00:00Z"), label),
                expected,
                "{text}"
            );
        }
        assert!(Filter::parse_at("until=soon", now).is_err() && Filter::parse_at("colour=red", now).is_err());
    }

    #[test]
    fn an_image_is_not_old_if_its_age_is_unknown_or_the_clock_has_gone_back() {
        let filter = Filter::parse_at("until=24h", "2020-01-01T00:00:00Z".parse().unwrap()).unwrap();
        for created in [None, Some("unreadable"), Some("2026-01-30T00:00:00Z")] {
            assert!(!filter.matches(created, |_| None), "{created:?}");
        }
    }
}
