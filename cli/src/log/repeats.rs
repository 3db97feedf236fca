//! Writes a warning or an error once, and summarises its repetitions. A fault that lasts for a day would otherwise fill
//! the log with one line.

use std::collections::HashMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::registry::LookupSpan;
use trierarch_primitives::backoff;

/// A line that has not occurred for this long belongs to a new fault.
const QUIET_MIN: Duration = Duration::from_secs(20);
/// The time until the first summary. It doubles with each one, up to [`INTERVAL_MAX`].
const INTERVAL_FIRST: Duration = Duration::from_secs(60);
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// The number of different lines from one place in the code that are tracked separately. Further ones, for example for
/// each of a node's pods, share one summary.
const VARIANTS_MAX: usize = 20;

#[derive(Debug, PartialEq, Eq)]
enum Action {
    Write,
    /// Write the first repetition, with a note. Without it, two separate events would look like one.
    Announce,
    Omit,
    /// Write the line with the number of its occurrences since it was last written, and that time.
    Summarise(u64, Duration),
}

struct Run {
    seen_at: Instant,
    written_at: Instant,
    interval: Duration,
    count: u64,
    is_announced: bool,
}

/// The recent lines from one place in the code, by the hash of their fields. `None` is the shared entry.
#[derive(Default)]
struct Runs(HashMap<Option<u64>, Run>);

impl Runs {
    fn record(&mut self, variant: u64, now: Instant) -> Action {
        self.0.retain(|_, run| now - run.seen_at < QUIET_MIN);
        let key = Some(variant).filter(|variant| self.0.contains_key(&Some(*variant)) || self.0.len() < VARIANTS_MAX);
        let Some(run) = self.0.get_mut(&key) else {
            let run = Run {
                seen_at: now,
                written_at: now,
                interval: INTERVAL_FIRST,
                count: 0,
                is_announced: false,
            };
            self.0.insert(key, run);
            return Action::Write;
        };
        run.seen_at = now;
        if !std::mem::replace(&mut run.is_announced, true) {
            run.written_at = now;
            return Action::Announce;
        }
        run.count += 1;
        if now - run.written_at < run.interval {
            return Action::Omit;
        }
        run.interval = backoff::doubled(run.interval, INTERVAL_MAX);
        let since = now - std::mem::replace(&mut run.written_at, now);
        Action::Summarise(std::mem::take(&mut run.count), since)
    }
}

/// Formats events like the inner formatter, except for repeated warnings and errors.
pub(super) struct Summarised<F> {
    inner: F,
    is_enabled: bool,
    runs: Mutex<HashMap<tracing::callsite::Identifier, Runs>>,
}

impl<F> Summarised<F> {
    pub(super) fn new(inner: F, is_enabled: bool) -> Self {
        Self {
            inner,
            is_enabled,
            runs: Mutex::default(),
        }
    }
}

impl<S, N, F> FormatEvent<S, N> for Summarised<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let metadata = event.metadata();
        if !self.is_enabled || *metadata.level() > Level::WARN {
            return self.inner.format_event(context, writer, event);
        }
        let mut hasher = DefaultHasher::new();
        // The lines of libraries contain counters and times, so their fields are not compared.
        if metadata.target().starts_with("trierarch") {
            let mut fields = String::new();
            context.format_fields(Writer::new(&mut fields), event)?;
            // A long number, such as a time or a revision, does not make another fault.
            let is_long_number = |word: &&str| word.len() > 5 && word.bytes().all(|byte| byte.is_ascii_digit());
            let words = fields.split([' ', '=', ',', '(', ')', '"']);
            words
                .filter(|word| !is_long_number(word))
                .for_each(|word| word.hash(&mut hasher));

            // The same error in another component or object is another fault, but not in another request.
            let spans = context.event_scope().into_iter().flatten();
            for span in spans.filter(|span| span.name() != "request") {
                let extensions = span.extensions();
                let formatted = extensions.get::<FormattedFields<N>>();
                formatted.map(|formatted| &formatted.fields).hash(&mut hasher);
            }
        }
        let mut runs = self.runs.lock();
        let action = runs
            .entry(metadata.callsite())
            .or_default()
            .record(hasher.finish(), Instant::now());
        drop(runs);
        let note = match action {
            Action::Write => return self.inner.format_event(context, writer, event),
            Action::Omit => return Ok(()),
            Action::Announce => "again; further repetitions are summarised".to_owned(),
            Action::Summarise(count, since) => format!("{count} times in the last {} s", since.as_secs()),
        };
        let mut line = String::new();
        self.inner.format_event(context, Writer::new(&mut line), event)?;
        writeln!(writer, "{} ({note})", line.trim_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lines that are written for events with these seconds and variants.
    fn written(events: impl IntoIterator<Item = (u64, u64)>) -> Vec<(u64, Action)> {
        let (mut runs, start) = (Runs::default(), Instant::now());
        let record = |(second, variant)| (second, runs.record(variant, start + Duration::from_secs(second)));
        let actions = events.into_iter().map(record);
        actions.filter(|(_, action)| *action != Action::Omit).collect()
    }

    #[test]
    fn a_lasting_fault_is_written_once_and_then_summarised_ever_more_rarely() {
        let lines = written((0..86_400).map(|second| (second, 1)));
        let summary = |count| Action::Summarise(count, Duration::from_secs(count));
        assert_eq!(
            lines[..4],
            [
                (0, Action::Write),
                (1, Action::Announce),
                (61, summary(60)),
                (181, summary(120))
            ]
        );
        assert_eq!(lines.len(), 30);
    }

    #[test]
    fn other_faults_and_later_ones_are_written() {
        let seconds = |lines: Vec<(u64, Action)>| Vec::from_iter(lines.into_iter().map(|(second, _)| second));
        assert_eq!(
            seconds(written([(0, 1), (1, 2), (2, 1), (3, 1), (30, 1)])),
            [0, 1, 2, 30]
        );
    }

    #[test]
    fn each_component_has_its_own_lines_but_requests_share_theirs() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt()
            .event_format(Summarised::new(tracing_subscriber::fmt::format(), true))
            .with_writer(file.reopen().unwrap());
        tracing::subscriber::with_default(log.finish(), || {
            for name in ["a", "b", "c"] {
                tracing::info_span!("component", actor = name).in_scope(|| tracing::warn!("Failed"));
                tracing::info_span!("request", path = name).in_scope(|| tracing::warn!("Refused"));
            }
        });

        let text = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(text.matches("Failed").count(), 3, "{text}");
        assert_eq!(text.matches("Refused").count(), 2, "{text}");
    }

    #[test]
    fn lines_that_never_repeat_exactly_are_bounded_too() {
        assert_eq!(written((0..10_000).map(|variant| (0, variant))).len(), VARIANTS_MAX + 2);
    }
}
