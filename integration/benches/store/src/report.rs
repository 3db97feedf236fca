//! Formats the results of a run as Markdown: the baselines, memory use, and one table for each metric.

pub use crate::deprecated::report::*;
use crate::disk_baseline::{DiskBaseline, Latencies};
use crate::relay::RoundTripBaseline;
use crate::rounds::{Round, median, to_f64};
use crate::usage::Usage;

/// The name of the system that the others are compared with.
pub const REFERENCE_SYSTEM: &str = "etcd";

const METHOD_LINK: &str =
    "[How the store is measured](#how-the-store-is-measured) explains the operations and the columns.";
const BASELINES_CAPTION: &str = "\
    **Lower bounds of this machine.** A round trip goes from a client to a leader, on to a follower and back, \
    over TLS and\nwith no other work. For a put, both the leader and the follower sync their disks.";
const CONFLICTS_CAPTION: &str =
    "**Operations rejected because of a conflict, %.** The rates above include these operations.";

/// The results of one table row: all rounds on each system.
#[derive(Clone, Debug)]
pub struct RowResult {
    /// The row's name.
    pub name: String,
    /// The systems' names and rounds.
    pub systems: Vec<(&'static str, Vec<Round>)>,
}

/// The result of creating the initial objects on one system.
#[derive(Clone, Debug)]
pub struct FillResult {
    pub system: &'static str,
    /// Objects created per second.
    pub per_second: f64,
    /// The resource usage of the processes after all objects were created.
    pub used: Usage,
}

/// The complete results of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// An introductory paragraph with the host, versions, date and command.
    pub about: String,
    /// The disk baseline, measured before and after the benchmark cases.
    pub floor: [DiskBaseline; 2],
    /// The round-trip baseline, measured before and after the benchmark cases.
    pub ways: [RoundTripBaseline; 2],
    /// The number of initial objects.
    pub objects: u64,
    /// The fill result of each system.
    pub filled: Vec<FillResult>,
    /// The results, in table order.
    pub lines: Vec<RowResult>,
}

impl Report {
    /// Returns the report as Markdown without headings, for a section of integration/benches/README.md.
    pub fn text(&self) -> String {
        [
            format!("{}\n\n{METHOD_LINK}\n", self.about),
            self.baselines(),
            self.memory(),
            rate_table(&self.lines),
            metric_table(&self.lines, CONFLICTS_CAPTION, 0, |round| round.refused_percent),
            metric_table(&self.lines, "**p99 latency, ms**", 2, |round| round.p99_ms),
            // Seconds per 1,000 operations equal milliseconds per operation.
            metric_table(&self.lines, "**Server CPU time per operation, ms**", 3, |round| {
                round.cpu_seconds
            }),
            metric_table(&self.lines, "**Bytes written to disk per byte of data**", 1, |round| {
                round.written_ratio
            }),
        ]
        .concat()
    }

    /// Returns the table of baselines, using the lower of the measurements before and after the run.
    fn baselines(&self) -> String {
        let row = |name: &str, times: [Latencies; 2]| {
            let [before, after] = times;
            let least_ms = to_f64(before.p50_us.min(after.p50_us)) / 1000.0;
            vec![name.to_owned(), format!("{least_ms:.2}")]
        };
        let rows = [
            row(
                "Sync 4 KiB within an existing file",
                self.floor.map(|disk| disk.overwrite),
            ),
            row(
                "Sync 4 KiB at the end of a growing file",
                self.floor.map(|disk| disk.append),
            ),
            row("Round trip of a get", self.ways.map(|trip| trip.get)),
            row("Round trip of a put of 256 B", self.ways.map(|trip| trip.put)),
            row("Round trip of a put of 16 KiB", self.ways.map(|trip| trip.large_put)),
        ];
        table(BASELINES_CAPTION, &["Operation", "Time, ms"], &rows)
    }

    /// Returns the table of the rate and resource usage of creating the initial objects.
    fn memory(&self) -> String {
        let payload_bytes = (to_f64(self.objects) * 1024.0).max(1.0);
        let mut rows = Vec::new();
        for filled in &self.filled {
            rows.push(vec![
                system_heading(filled.system).to_owned(),
                rounded(filled.per_second),
                rounded(to_f64(filled.used.resident_bytes) / f64::from(1 << 20)),
                format!("{:.1}", to_f64(filled.used.written_bytes) / payload_bytes),
            ]);
        }
        let caption = format!("**Creating {} objects of 1 KiB**", thousands(self.objects));
        let headings = [
            "System",
            "Creates/s",
            "Memory of all three members afterwards, MiB",
            "Bytes written to disk per byte of data",
        ];
        table(&caption, &headings, &rows)
    }
}

/// Returns the name in the tables of the system that `--systems` calls `system`.
fn system_heading(system: &str) -> &str {
    match system {
        "ours" => "Trierarch",
        "ours by etcd's API" => "Trierarch via etcd's API",
        other => other,
    }
}

/// Returns the heading of the column that compares `system` with etcd.
fn ratio_heading(system: &str) -> &'static str {
    if system == "ours" {
        "Ratio"
    } else {
        "Ratio via etcd's API"
    }
}

/// Returns the names of the measured systems, which are the same in every row.
fn system_names(lines: &[RowResult]) -> Vec<&'static str> {
    match lines.first() {
        Some(line) => line.systems.iter().map(|(name, _)| *name).collect(),
        None => Vec::new(),
    }
}

/// Returns the median of one metric for each system of a row.
fn medians(line: &RowResult, metric: fn(&Round) -> f64) -> Vec<f64> {
    line.systems
        .iter()
        .map(|(_, rounds)| median(rounds.iter().map(metric)))
        .collect()
}

/// Returns the table of rates. If etcd was measured, each other system also has a column with its ratio to etcd.
fn rate_table(lines: &[RowResult]) -> String {
    let names = system_names(lines);
    let reference = names.iter().position(|name| *name == REFERENCE_SYSTEM);
    let mut headings = vec!["Operation"];
    headings.extend(names.iter().copied().map(system_heading));
    for name in &names {
        if reference.is_some() && *name != REFERENCE_SYSTEM {
            headings.push(ratio_heading(name));
        }
    }
    let mut rows = Vec::new();
    for line in lines {
        let rates = medians(line, |round| round.per_second);
        let mut row = vec![line.name.clone()];
        row.extend(rates.iter().copied().map(rounded));
        if let Some(reference_rate) = reference.and_then(|column| rates.get(column)) {
            for (name, own_rate) in names.iter().zip(&rates) {
                if *name != REFERENCE_SYSTEM {
                    row.push(ratio(*own_rate, *reference_rate));
                }
            }
        }
        rows.push(row);
    }
    table("**Operations per second**", &headings, &rows)
}

fn ratio(own_rate: f64, reference_rate: f64) -> String {
    if reference_rate > 0.0 {
        format!("{:.2}x", own_rate / reference_rate)
    } else {
        String::new()
    }
}

/// Returns the table of one metric with `digits` decimal places. Omits rows in which the metric is 0 on every system.
fn metric_table(lines: &[RowResult], caption: &str, digits: usize, metric: fn(&Round) -> f64) -> String {
    let mut headings = vec!["Operation"];
    headings.extend(system_names(lines).into_iter().map(system_heading));
    let mut rows = Vec::new();
    for line in lines {
        let figures = medians(line, metric);
        if figures.iter().any(|figure| *figure > 0.0) {
            let mut row = vec![line.name.clone()];
            row.extend(figures.iter().map(|figure| format!("{figure:.digits$}")));
            rows.push(row);
        }
    }
    table(caption, &headings, &rows)
}

/// Formats a Markdown table, preceded by an empty line and its caption. Returns an empty string if there are no rows.
pub(crate) fn table(caption: &str, headings: &[&str], rows: &[Vec<String>]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let rule = "---|".repeat(headings.len());
    let body: Vec<String> = rows.iter().map(|row| format!("| {} |\n", row.join(" | "))).collect();
    format!(
        "\n{caption}\n\n| {} |\n|{rule}\n{}",
        headings.join(" | "),
        body.concat()
    )
}

/// Formats the rate per second as its median and range.
pub fn rate(rounds: &[Round]) -> String {
    let rates = || rounds.iter().map(|round| round.per_second);
    let (least, most) = (rates().fold(f64::INFINITY, f64::min), rates().fold(0.0, f64::max));
    format!("{} ({} to {})", rounded(median(rates())), rounded(least), rounded(most))
}

/// Formats a figure as a whole number with thousands separators.
pub(crate) fn rounded(figure: f64) -> String {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a rate is positive and small"
    )]
    thousands(figure.round() as u64)
}

/// Formats a number with thousands separators.
pub(crate) fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let first = digits.len() % 3;
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && place % 3 == first {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_separated_by_commas() {
        assert_eq!(
            [0, 999, 1000, 1_234_567].map(thousands),
            ["0", "999", "1,000", "1,234,567"]
        );
    }

    fn round(per_second: f64) -> Round {
        Round {
            per_second,
            ..Round::default()
        }
    }

    fn line(name: &str, systems: Vec<(&'static str, Vec<Round>)>) -> RowResult {
        RowResult {
            name: name.to_owned(),
            systems,
        }
    }

    #[test]
    fn a_row_compares_medians() {
        let ours = vec![round(3000.0), round(1000.0), round(2000.0)];
        assert_eq!(rate(&ours), "2,000 (1,000 to 3,000)");
        let systems = vec![
            ("ours", ours),
            ("ours by etcd's API", vec![round(1500.0)]),
            (REFERENCE_SYSTEM, vec![round(1000.0)]),
        ];
        assert_eq!(
            rate_table(&[line("put", systems)]),
            "\n**Operations per second**\n\n\
             | Operation | Trierarch | Trierarch via etcd's API | etcd | Ratio | Ratio via etcd's API |\n\
             |---|---|---|---|---|---|\n\
             | put | 2,000 | 1,500 | 1,000 | 2.00x | 1.50x |\n"
        );
    }

    #[test]
    fn there_are_no_ratios_without_etcd() {
        assert_eq!(
            rate_table(&[line("put", vec![("ours", vec![round(200.0)])])]),
            "\n**Operations per second**\n\n| Operation | Trierarch |\n|---|---|\n| put | 200 |\n"
        );
    }

    #[test]
    fn rows_and_tables_with_only_zeros_are_omitted() {
        let writing = Round {
            written_ratio: 8.5,
            ..Round::default()
        };
        let lines = [
            line(
                "put",
                vec![("ours", vec![writing]), (REFERENCE_SYSTEM, vec![round(1.0)])],
            ),
            line(
                "get",
                vec![("ours", vec![round(1.0)]), (REFERENCE_SYSTEM, vec![round(1.0)])],
            ),
        ];
        assert_eq!(
            metric_table(&lines, "Written", 1, |round| round.written_ratio),
            "\nWritten\n\n| Operation | Trierarch | etcd |\n|---|---|---|\n| put | 8.5 | 0.0 |\n"
        );
        assert_eq!(metric_table(&lines, "Conflicts", 0, |round| round.refused_percent), "");
    }
}
