//! Adds up the progress of the blobs of one pull.

use std::collections::HashMap;

use trierarch_api::pull_progress;
use trierarch_images::{Digest, Event};

/// Progress is rounded down to this step, which limits the number of status writes for a pull of any length.
const STEP_PERCENT: u8 = 5;

/// How much of an image has been downloaded. It does not decrease when the pull starts again with the missing blobs.
#[derive(Default)]
pub(super) struct Download {
    total_bytes: u64,
    done_bytes: HashMap<Digest, u64>,
}

impl Download {
    pub(super) fn observe(&mut self, event: Event) {
        match event {
            Event::Started { bytes_total, .. } => self.total_bytes = self.total_bytes.max(bytes_total),
            Event::Blob { digest, bytes_done, .. } => {
                let done = self.done_bytes.entry(digest).or_default();
                *done = bytes_done.max(*done);
            }
            _ => {}
        }
    }

    /// Returns the message for a waiting container, or `None` if nothing is being downloaded.
    pub(super) fn message(&self) -> Option<String> {
        let done: u128 = self.done_bytes.values().map(|bytes| u128::from(*bytes)).sum();
        let percent = u8::try_from((done * 100).checked_div(self.total_bytes.into())?.min(100)).ok()?;
        Some(pull_progress::message(
            percent - percent % STEP_PERCENT,
            self.total_bytes,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blobs_are_added_up_and_reported_in_steps() {
        let mut download = Download::default();
        assert_eq!(download.message(), None);
        download.observe(Event::Started {
            layers: 2,
            bytes_total: 100 << 20,
        });
        for (blob, done_mib, percent) in [
            ("a", 4, 0),
            ("a", 11, 10),
            ("b", 38, 45),
            ("a", 50, 85),
            ("b", 900, 100),
        ] {
            download.observe(Event::Blob {
                digest: Digest::of(blob.as_bytes()),
                bytes_done: done_mib << 20,
                bytes_total: 50 << 20,
            });
            assert_eq!(
                download.message(),
                Some(format!("Pulling image: {percent}% of 100 MiB"))
            );
        }
    }

    #[test]
    fn a_pull_that_starts_again_keeps_its_progress() {
        let started = |mib: u64| Event::Started {
            layers: 2,
            bytes_total: mib << 20,
        };
        let blob = |name: &str, mib: u64| Event::Blob {
            digest: Digest::of(name.as_bytes()),
            bytes_done: mib << 20,
            bytes_total: 50 << 20,
        };
        let mut download = Download::default();

        let events = [
            started(100),
            blob("a", 50),
            blob("b", 20),
            started(50),
            blob("b", 1),
            blob("b", 50),
        ];
        let shown = events.map(|event| {
            download.observe(event);
            pull_progress::percent(&download.message().unwrap()).unwrap()
        });
        assert_eq!(shown, [0, 50, 70, 70, 70, 100]);
    }
}
