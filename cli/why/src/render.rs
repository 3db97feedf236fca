//! Writes a report as text for a terminal.

use crate::finding::{Finding, Report, Scope};
use crate::text::{count, list, printable};

/// The maximum number of lines about objects that are still starting.
const PROGRESS_LINES_MAX: usize = 10;
const BOLD: &str = "1";
const RED: &str = "1;31";
const GREEN: &str = "32";
const YELLOW: &str = "33";
const CYAN: &str = "36";

/// How to write a report.
#[derive(Clone, Copy, Debug, Default)]
pub struct Style {
    /// Whether to show evidence and fixes, instead of one line for each cause.
    pub details: bool,
    pub colour: bool,
}

impl Style {
    fn paint(self, code: &str, text: &str) -> String {
        if self.colour {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }
}

/// Returns the text that `trierarch why` prints.
pub fn render(report: &Report, scope: &Scope, style: Style) -> String {
    let mut paragraphs = if report.findings.is_empty() {
        vec![verdict(report, scope, style)]
    } else if style.details {
        report
            .findings
            .iter()
            .map(|finding| details(finding, scope, style))
            .collect()
    } else {
        vec![table(&report.findings, scope, style)]
    };
    let mut progress: Vec<String> = report.progress.iter().take(PROGRESS_LINES_MAX).cloned().collect();
    if report.progress.len() > progress.len() {
        progress.push(format!("and {} more", report.progress.len() - progress.len()));
    }
    for (heading, lines) in [("In progress:", &progress), ("Not checked:", &report.unchecked)] {
        if !lines.is_empty() {
            paragraphs.push(format!("{}\n  {}", style.paint(BOLD, heading), lines.join("\n  ")));
        }
    }
    paragraphs.join("\n\n") + "\n"
}

fn verdict(report: &Report, scope: &Scope, style: Style) -> String {
    let place = match scope {
        Scope::Cluster => "in the cluster".to_owned(),
        Scope::Namespace(name) => format!("in the namespace {name}"),
        Scope::Object(object) => format!("with {object}"),
    };
    if !report.unchecked.is_empty() {
        let text = format!("Could not check everything, so there may be problems {place}.");
        return style.paint(YELLOW, &printable(&text));
    }
    let (colour, limit) = if report.progress.is_empty() {
        (GREEN, "")
    } else {
        (YELLOW, " so far")
    };
    style.paint(colour, &printable(&format!("No problems found {place}{limit}.")))
}

fn details(finding: &Finding, scope: &Scope, style: Style) -> String {
    let namespace = finding
        .object
        .namespace
        .as_deref()
        .filter(|name| Some(*name) != scope.namespace());
    let place = namespace.map(|name| format!(" (namespace {name})")).unwrap_or_default();
    let cause = style.paint(RED, &finding.cause.to_string());
    let mut lines = vec![format!(
        "{cause} in {}{place}: {}",
        finding.object,
        style.paint(BOLD, &finding.summary)
    )];
    let mut field = |label: &str, text: &str| lines.push(format!("  {label:10}{text}"));
    if finding.chain.len() > 1 {
        field(
            "Chain:",
            &finding
                .chain
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" -> "),
        );
    }
    if finding.affected.iter().any(|object| !finding.chain.contains(object)) {
        field("Affects:", &list(&finding.affected));
    }
    for (index, line) in finding.evidence.iter().enumerate() {
        field(if index == 0 { "Evidence:" } else { "" }, line);
    }
    if let Some(fix) = &finding.fix {
        match fix.placeholders.join(" and ").as_str() {
            "" => field("Fix:", &fix.description),
            words => field("Fix:", &format!("{} Fill in {words}.", fix.description)),
        }
        if let Some(warning) = &fix.warning {
            field("Warning:", &style.paint(YELLOW, warning));
        }
        lines.push(format!("\n    {}", style.paint(CYAN, &fix.command)));
    }
    lines.join("\n")
}

fn table(findings: &[Finding], scope: &Scope, style: Style) -> String {
    let row = |finding: &Finding| {
        let affects = match finding.affected.iter().filter(|object| object.kind == "Pod").count() {
            0 => "-".to_owned(),
            pods => count(pods, "pod"),
        };
        let namespace = finding.object.namespace.as_deref().unwrap_or("-").to_owned();
        [
            namespace,
            finding.object.to_string(),
            finding.cause.to_string(),
            affects,
            finding.summary.clone(),
        ]
    };
    let mut rows = vec![["NAMESPACE", "OBJECT", "CAUSE", "AFFECTS", "PROBLEM"].map(str::to_owned)];
    rows.extend(findings.iter().map(row));
    let widths = [0, 1, 2, 3].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    let line = |row: &[String; 5]| {
        let cells = row.iter().zip(widths).skip(usize::from(scope.namespace().is_some()));
        cells
            .map(|(cell, width)| format!("{cell:width$}   "))
            .collect::<String>()
            + &row[4]
    };
    let mut lines: Vec<String> = rows.iter().map(line).collect();
    lines[0] = style.paint(BOLD, &lines[0]);
    lines.join("\n")
}
