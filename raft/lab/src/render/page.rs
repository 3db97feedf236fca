//! Renders the report as a self-contained HTML page. It needs no scripts or network access and follows the reader's
//! light or dark theme.

use std::fmt::Write as _;

use super::markup::{escape, time};
use super::timeline::{self, Detail};
use super::{event_log, histogram};
use crate::measure::{Measure, Value};
use crate::report::{Report, Row, RunReport};
use crate::verb::Verb;

const STYLE: &str = include_str!("page.css");
/// The maximum number of repetitions that are drawn as thumbnails.
const THUMBNAILS_MAX: usize = 60;
/// The maximum number of lines in the event log.
const LINES_MAX: usize = 120;
/// The time that the close-up shows before and after the first leader change.
const CLOSE_UP_MS: (u64, u64) = (150, 250);
/// The close-up is omitted unless the whole run is more than this many times as long.
const CLOSE_UP_ZOOM_MIN: u64 = 2;

/// Renders the whole page. `source` is the text of the experiment file, which is shown at the end.
pub fn render(report: &Report, source: &str) -> String {
    let mut html = String::new();
    // Writing to a `String` cannot fail.
    let _ignored = write(report, source, &mut html);
    html
}

fn write(report: &Report, source: &str, out: &mut String) -> std::fmt::Result {
    let title = escape(&report.experiment.title);
    write!(
        out,
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n"
    )?;
    write!(
        out,
        "<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n<title>{title}</title>\n"
    )?;
    write!(out, "<style>\n{STYLE}</style>\n</head>\n<body>\n<main>\n")?;
    write_head(report, &title, out)?;
    write_predictions(report, out)?;
    if let Some((index, repetition)) = report.typical() {
        write_typical(report, index, repetition, out)?;
    }
    write_gaps(report, out)?;
    write_measures(report, out)?;
    write_thumbnails(report, out)?;
    if let Some((_, repetition)) = report.typical() {
        write_event_log(repetition, out)?;
    }
    write!(
        out,
        "<h2>The experiment</h2>\n<div class=\"card\"><pre>{}</pre></div>\n",
        escape(source.trim_end())
    )?;
    out.push_str("</main>\n</body>\n</html>\n");
    Ok(())
}

fn write_head(report: &Report, title: &str, out: &mut String) -> std::fmt::Result {
    let experiment = &report.experiment;
    let (class, label) = if report.held {
        ("verdict", "as predicted")
    } else {
        ("verdict broken", "not as predicted")
    };
    let load = experiment.load;
    writeln!(out, "<header><div><h1>{title}</h1>")?;
    writeln!(
        out,
        "<p class=\"stage\">{} members, {} \u{d7} {}, {} clients at {} writes per second each; {}</p></div>",
        experiment.members,
        report.runs.len(),
        experiment.duration,
        load.clients,
        load.rate,
        report.stage_text()
    )?;
    writeln!(out, "<span class=\"{class}\">{label}</span></header>")?;
    if !experiment.question.is_empty() {
        writeln!(out, "<p class=\"question\">{}</p>", escape(experiment.question.trim()))?;
    }
    Ok(())
}

fn write_predictions(report: &Report, out: &mut String) -> std::fmt::Result {
    if report.predictions.is_empty() {
        return Ok(());
    }
    write!(
        out,
        "<h2>Predictions</h2>\n<div class=\"card\"><ul class=\"predictions\">\n"
    )?;
    for verdict in &report.predictions {
        let class = if verdict.held { "held" } else { "broken" };
        let (predicted, found, because) = (
            escape(&verdict.predicted),
            escape(&verdict.found),
            escape(&verdict.because),
        );
        writeln!(
            out,
            "<li class=\"{class}\"><b>{predicted}</b> \u{2014} <span class=\"found\">found {found}</span><small>{because}</small></li>"
        )?;
    }
    out.push_str("</ul></div>\n");
    Ok(())
}

fn write_typical(report: &Report, index: usize, repetition: &RunReport, out: &mut String) -> std::fmt::Result {
    let heading_suffix = if report.runs.len() > 1 {
        format!(" (repetition {}, whose longest write gap is the median)", index + 1)
    } else {
        String::new()
    };
    let full_svg = timeline::draw(repetition, 0, repetition.run.ended_ms, Detail::Full);
    write!(
        out,
        "<h2>Timeline{heading_suffix}</h2>\n<div class=\"card\"><div class=\"scroll\">{full_svg}</div>"
    )?;
    out.push_str("<p class=\"legend\">");
    for (colour, label) in [
        ("leader", "leader"),
        ("follower", "follower"),
        ("candidate", "candidate"),
        ("stopped", "stopped"),
        ("down", "down"),
    ] {
        write!(out, "<span><i style=\"--c: var(--{colour})\"></i>{label}</span>")?;
    }
    for (colour, label) in [
        ("fault", "experiment step"),
        ("vote", "vote"),
        ("write", "writes acknowledged"),
        ("bad", "refused or unknown"),
    ] {
        write!(out, "<span><i style=\"--c: var(--{colour})\"></i>{label}</span>")?;
    }
    out.push_str("</p></div>\n");
    if let Some((from_ms, to_ms)) = close_up(repetition) {
        let close_up_svg = timeline::draw(repetition, from_ms, to_ms, Detail::Full);
        write!(
            out,
            "<h2>Close-up of the leader change</h2>\n<div class=\"card\"><div class=\"scroll\">{close_up_svg}</div></div>\n"
        )?;
    }
    Ok(())
}

/// Returns the time range from shortly before the step that caused the first leader change until shortly after the new
/// leader was elected.
fn close_up(repetition: &RunReport) -> Option<(u64, u64)> {
    let leadership = repetition
        .story
        .reigns
        .iter()
        .find(|leadership| !leadership.from_before)?;
    let first_candidacy = repetition
        .story
        .candidacies
        .iter()
        .map(|candidacy| candidacy.at_ms)
        .find(|at_ms| *at_ms <= leadership.from_ms);
    let candidacy_ms = first_candidacy.unwrap_or(leadership.from_ms);
    let causes = repetition
        .run
        .marks
        .iter()
        .filter(|mark| mark.verb != Verb::Mark && mark.at_ms <= candidacy_ms);
    let cause_ms = causes.map(|mark| mark.at_ms).max().unwrap_or(candidacy_ms);
    let ended_ms = repetition.run.ended_ms;
    let (from_ms, to_ms) = (
        cause_ms.saturating_sub(CLOSE_UP_MS.0),
        (leadership.from_ms + CLOSE_UP_MS.1).min(ended_ms),
    );
    ((to_ms - from_ms) * CLOSE_UP_ZOOM_MIN < ended_ms).then_some((from_ms, to_ms))
}

fn write_gaps(report: &Report, out: &mut String) -> std::fmt::Result {
    let Some(gaps) = report.gaps.as_ref().filter(|_| report.runs.len() > 1) else {
        return Ok(());
    };
    let picture = histogram::draw(gaps);
    writeln!(
        out,
        "<h2>The longest time in which a client could not write, over {} repetitions</h2>",
        report.runs.len()
    )?;
    writeln!(out, "<div class=\"card\"><div class=\"scroll\">{picture}</div></div>")
}

fn write_measures(report: &Report, out: &mut String) -> std::fmt::Result {
    write!(out, "<h2>Measurements</h2>\n<div class=\"card\"><table>\n")?;
    out.push_str("<tr><th>per repetition</th><th>min</th><th>p50</th><th>p99</th><th>max</th></tr>\n");
    for row in &report.measures {
        write_row(row, out)?;
    }
    out.push_str("</table></div>\n");
    Ok(())
}

fn write_row(row: &Row, out: &mut String) -> std::fmt::Result {
    if row.measure == Measure::Leader {
        let leader_counts: Vec<String> = row
            .members
            .iter()
            .map(|(member, times)| format!("{member} {times}\u{d7}"))
            .collect();
        return writeln!(
            out,
            "<tr><td>{}</td><td colspan=\"4\">{}</td></tr>",
            row.title,
            leader_counts.join(", ")
        );
    }
    match &row.numbers {
        None => writeln!(out, "<tr><td>{}</td><td colspan=\"4\">\u{2014}</td></tr>", row.title),
        Some(numbers) => {
            let (min, p50, p99, max) = (numbers.min, numbers.p50, numbers.p99, numbers.max);
            writeln!(
                out,
                "<tr><td>{}</td><td>{min}</td><td>{p50}</td><td>{p99}</td><td>{max}</td></tr>",
                row.title
            )
        }
    }
}

fn write_thumbnails(report: &Report, out: &mut String) -> std::fmt::Result {
    if report.runs.len() < 2 {
        return Ok(());
    }
    write!(out, "<h2>All repetitions</h2>\n<div class=\"card grid-of-runs\">\n")?;
    for (index, repetition) in report.runs.iter().enumerate().take(THUMBNAILS_MAX) {
        let picture = timeline::draw(repetition, 0, repetition.run.ended_ms, Detail::Small);
        let gap = match repetition.values.get(&Measure::WriteGapMs) {
            Some(Value::Number(Some(gap))) => format!(", gap {}", time(*gap)),
            _ => String::new(),
        };
        writeln!(
            out,
            "<figure>{picture}<figcaption>{}{gap}</figcaption></figure>",
            index + 1
        )?;
    }
    out.push_str("</div>\n");
    Ok(())
}

fn write_event_log(repetition: &RunReport, out: &mut String) -> std::fmt::Result {
    write!(
        out,
        "<h2>Step by step</h2>\n<div class=\"card\"><ol class=\"chronicle\">\n"
    )?;
    let lines = event_log::lines(repetition);
    for line in lines.iter().take(LINES_MAX) {
        let class = if line.is_scripted_step { " class=\"done\"" } else { "" };
        writeln!(
            out,
            "<li><time>{} ms</time><span{class}>{}</span></li>",
            line.at_ms,
            escape(&line.text)
        )?;
    }
    if lines.len() > LINES_MAX {
        writeln!(
            out,
            "<li><time></time><span>and {} more</span></li>",
            lines.len() - LINES_MAX
        )?;
    }
    out.push_str("</ol></div>\n");
    Ok(())
}
