//! Formats the results as Markdown: a table by number of objects, then the measurements that have a target.

use std::time::Duration;

use super::away::CatchUp;
use super::history::History;
use super::idle::{Idle, IdleResults};
use super::install::Join;
use super::sizes::{ROWS, Size};
use super::writing::WriteStats;
pub use crate::deprecated::growth_page::*;
use crate::report::{rounded, table, thousands};

const RESULT_HEADINGS: [&str; 2] = ["Measurement", "Result"];
const BEFORE_AND_DURING_HEADINGS: [&str; 3] = ["Measurement", "Before", "During"];

/// The results of a run. Parts that were skipped are absent.
#[derive(Clone, Debug, Default)]
pub struct GrowthReport {
    /// An introductory paragraph with the host, versions, date and command.
    pub about: String,
    /// The results by number of objects.
    pub sizes: Vec<Size>,
    /// The results of a new member receiving a large state.
    pub install: Option<(WriteStats, Join)>,
    /// The results with a long history.
    pub history: Option<History>,
    /// The results of a member catching up after downtime.
    pub away: Option<CatchUp>,
    /// The results of idle groups.
    pub idle: Option<IdleResults>,
}

impl GrowthReport {
    /// Returns the report as Markdown without headings, for a section of integration/benches/README.md.
    pub fn text(&self) -> String {
        let mut parts = vec![format!("{}\n", self.about)];
        if !self.sizes.is_empty() {
            parts.push(sizes_table(&self.sizes));
        }
        if let Some(history) = &self.history {
            parts.push(start_table(history));
            parts.push(compaction_table(history));
        }
        if let Some((quiet, join)) = &self.install {
            parts.push(join_table(quiet, join));
        }
        if let Some(away) = &self.away {
            parts.push(catch_up_table(away));
        }
        if let Some(idle) = &self.idle {
            parts.push(idle_table(idle));
            parts.push(idle_etcd_table(&idle.etcd));
        }
        parts.concat()
    }
}

fn sizes_table(sizes: &[Size]) -> String {
    let mut rows = Vec::new();
    let mut add = |name: &str, cell: &dyn Fn(&Size) -> String| {
        let mut row = vec![name.to_owned()];
        row.extend(sizes.iter().map(cell));
        rows.push(row);
    };
    add("Creates/s", &|size| rounded(size.created_per_second));
    add("Memory of one member per object, bytes", &|size| {
        rounded(size.bytes_per_object)
    });
    for (index, name) in ROWS.iter().enumerate() {
        add(&format!("{name}: operations/s"), &|size| {
            size.rows
                .get(index)
                .map(|round| rounded(round.per_second))
                .unwrap_or_default()
        });
        add(&format!("{name}: p99, ms"), &|size| {
            size.rows
                .get(index)
                .map(|round| tenths(round.p99_ms))
                .unwrap_or_default()
        });
    }
    add("Start of a follower after a clean stop, s", &|size| {
        seconds(size.stopped)
    });
    add("Start of a follower after it was killed, s", &|size| {
        seconds(size.killed)
    });
    add("New member: state received, MiB", &|size| mib(size.join.state_bytes));
    add("New member: time until it serves reads, s", &|size| {
        seconds(size.join.current)
    });
    add("New member: time until it votes, s", &|size| seconds(size.join.votes));
    add("New member: elections while it joins", &|size| {
        thousands(size.join.elections)
    });
    let p99 = format!("New member: p99 of writes ({} in flight)", super::install::IN_FLIGHT);
    add(&format!("{p99} before it joins, ms"), &|size| tenths(size.quiet.p99_ms));
    add(&format!("{p99} while it joins, ms"), &|size| {
        tenths(size.join.writes.p99_ms)
    });

    let columns: Vec<String> = sizes
        .iter()
        .map(|size| format!("{} objects", thousands(size.objects)))
        .collect();
    let mut headings = vec!["Measurement"];
    headings.extend(columns.iter().map(String::as_str));
    table("**By number of objects of 1 KiB**", &headings, &rows)
}

fn start_table(history: &History) -> String {
    let caption = format!(
        "**Starting a member with {} revisions of {} objects.** The target is 5 s.",
        thousands(history.revisions),
        thousands(history.objects)
    );
    let rows = [
        result_row("Start after a clean stop, s", seconds(history.stopped)),
        result_row("Start after it was killed, s", seconds(history.killed)),
    ];
    table(&caption, &RESULT_HEADINGS, &rows)
}

fn compaction_table(history: &History) -> String {
    let caption = format!(
        "**Compacting that whole history while clients write, {} in flight.** The target is that no write stalls.",
        super::history::IN_FLIGHT
    );
    let mut rows = write_rows(&history.quiet, &history.forgetting);
    rows.push(during_row(
        "Revisions compacted per second",
        rounded(history.forgotten_per_second),
    ));
    rows.push(during_row("Elections", thousands(history.elections)));
    table(&caption, &BEFORE_AND_DURING_HEADINGS, &rows)
}

fn join_table(quiet: &WriteStats, join: &Join) -> String {
    let caption = format!(
        "**Adding a member that receives {} MiB of state while clients write.** \
         The target is no lost write and no election.",
        mib(join.state_bytes)
    );
    let mut rows = write_rows(quiet, &join.writes);
    rows.push(during_row(
        "Time until the member serves reads, s",
        seconds(join.current),
    ));
    rows.push(during_row("Acknowledged writes", thousands(join.writes.acknowledged)));
    // `install::join` fails if a write was lost, in which case there is no report.
    rows.push(during_row("Acknowledged writes that were lost", "0".to_owned()));
    rows.push(during_row("Elections", thousands(join.elections)));
    table(&caption, &BEFORE_AND_DURING_HEADINGS, &rows)
}

fn catch_up_table(away: &CatchUp) -> String {
    let caption = format!(
        "**Catching up a member that missed {} log entries.** The target is 5 s.",
        thousands(away.missed)
    );
    let rows = [
        result_row("Time to catch up with no writes, s", seconds(away.quiet)),
        result_row("Time to catch up while clients write, s", seconds(away.busy)),
        result_row("p99 of those writes, ms", tenths(away.writes.p99_ms)),
    ];
    table(&caption, &RESULT_HEADINGS, &rows)
}

fn idle_table(idle: &IdleResults) -> String {
    let caption = format!(
        "**Idle for {:.1} minutes.** The targets are no disk writes and at most 0.2 % of a core for each member.",
        idle.time.as_secs_f64() / 60.0
    );
    let written_bytes: u64 = idle.ours.iter().map(|member| member.written_bytes).sum();
    let mut rows = vec![
        result_row("Log syncs of all members", thousands(idle.log_syncs)),
        result_row("Bytes written by all members", thousands(written_bytes)),
    ];
    for percent in cpu_percents(&idle.ours, true) {
        rows.push(result_row("CPU of the leader, % of a core", format!("{percent:.2}")));
    }
    for (index, percent) in cpu_percents(&idle.ours, false).iter().enumerate() {
        let name = format!("CPU of follower {}, % of a core", index + 1);
        rows.push(result_row(&name, format!("{percent:.2}")));
    }
    table(&caption, &RESULT_HEADINGS, &rows)
}

/// Returns the table of the lowest and highest CPU usage in each role, or an empty string if etcd was not measured.
fn idle_etcd_table(members: &[Idle]) -> String {
    let mut rows = Vec::new();
    for (role, leads) in [("the leader", true), ("a follower", false)] {
        let mut percents = cpu_percents(members, leads);
        percents.sort_by(f64::total_cmp);
        if let (Some(lowest), Some(highest)) = (percents.first(), percents.last()) {
            rows.push(vec![
                format!("CPU of {role}, % of a core"),
                format!("{lowest:.2}"),
                format!("{highest:.2}"),
            ]);
        }
    }
    table(
        "**etcd, idle for the same time afterwards**",
        &["Measurement", "Lowest", "Highest"],
        &rows,
    )
}

/// Returns the CPU usage of the leader if `leads` is true, and otherwise that of each follower.
fn cpu_percents(members: &[Idle], leads: bool) -> Vec<f64> {
    members
        .iter()
        .filter(|member| member.leads == leads)
        .map(|member| member.cpu_percent)
        .collect()
}

/// Returns the rows that compare the write performance before and during an event.
fn write_rows(before: &WriteStats, during: &WriteStats) -> Vec<Vec<String>> {
    vec![
        vec![
            "Writes/s".to_owned(),
            rounded(before.per_second),
            rounded(during.per_second),
        ],
        vec![
            "p99 of writes, ms".to_owned(),
            tenths(before.p99_ms),
            tenths(during.p99_ms),
        ],
        vec![
            "Slowest write, ms".to_owned(),
            rounded(before.longest_ms),
            rounded(during.longest_ms),
        ],
    ]
}

fn result_row(name: &str, figure: String) -> Vec<String> {
    vec![name.to_owned(), figure]
}

/// Returns a row whose "Before" cell is empty.
fn during_row(name: &str, figure: String) -> Vec<String> {
    vec![name.to_owned(), String::new(), figure]
}

fn seconds(time: Duration) -> String {
    format!("{:.2}", time.as_secs_f64())
}

fn tenths(figure: f64) -> String {
    format!("{figure:.1}")
}

fn mib(bytes: u64) -> String {
    thousands(bytes >> 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_that_were_measured_are_shown() {
        let idle = |leads, cpu_percent| Idle {
            leads,
            cpu_percent,
            written_bytes: 0,
        };
        let page = GrowthReport {
            about: "a machine".into(),
            away: Some(CatchUp {
                missed: 100_000,
                quiet: Duration::from_millis(1500),
                busy: Duration::from_secs(2),
                writes: WriteStats {
                    acknowledged: 10,
                    per_second: 1234.0,
                    p50_ms: 1.0,
                    p99_ms: 2.0,
                    longest_ms: 3.0,
                },
            }),
            idle: Some(IdleResults {
                time: Duration::from_secs(600),
                ours: vec![idle(false, 0.1), idle(true, 0.18), idle(false, 0.11)],
                log_syncs: 0,
                etcd: vec![idle(false, 1.5), idle(true, 2.25), idle(false, 1.25)],
            }),
            ..GrowthReport::default()
        };
        let text = page.text();
        for line in [
            "**Catching up a member that missed 100,000 log entries.** The target is 5 s.",
            "| Time to catch up with no writes, s | 1.50 |",
            "| Time to catch up while clients write, s | 2.00 |",
            "| p99 of those writes, ms | 2.0 |",
            "**Idle for 10.0 minutes.**",
            "| Log syncs of all members | 0 |",
            "| CPU of the leader, % of a core | 0.18 |",
            "| CPU of follower 1, % of a core | 0.10 |",
            "| CPU of follower 2, % of a core | 0.11 |",
            "| CPU of the leader, % of a core | 2.25 | 2.25 |",
            "| CPU of a follower, % of a core | 1.25 | 1.50 |",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
        assert!(!text.contains("objects of 1 KiB") && !text.contains("Adding a member"));
    }

    #[test]
    fn writes_before_and_during_a_join_have_separate_columns() {
        let writes = |per_second| WriteStats {
            per_second,
            ..WriteStats::default()
        };
        let join = Join {
            state_bytes: 1 << 30,
            current: Duration::from_secs(17),
            votes: Duration::from_secs(18),
            writes: writes(4000.0),
            elections: 1,
        };
        let text = join_table(&writes(7000.0), &join);
        for line in [
            "receives 1,024 MiB of state",
            "| Measurement | Before | During |\n|---|---|---|\n| Writes/s | 7,000 | 4,000 |",
            "| Time until the member serves reads, s |  | 17.00 |",
            "| Elections |  | 1 |",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
    }
}
