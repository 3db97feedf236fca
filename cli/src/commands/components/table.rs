//! Formats the components of machines as one table.

use jiff::Timestamp;
use trierarch_console::{duration, tabs};
use trierarch_why::components::depth;

use super::machines::Report;

const HEADER: &str = "MACHINE\tCOMPONENT\tSTATE\tRESTARTS\tQUEUE\tLAST SUCCESS\tLAST ERROR\n";

pub fn render(reports: &[Report], now: Timestamp) -> String {
    let ago = |time: Timestamp| format!("{} ago", duration::since(&time.min(now).to_string(), now));
    let mut text = HEADER.to_owned();
    for report in reports {
        let machine = report.id.to_string();
        if let Some(error) = &report.error {
            text.push_str(&row([&machine, "-", "Unknown", "-", "-", "-", error]));
        }

        for component in &report.components {
            let indent = "  ".repeat(depth(&report.components, component));
            let mark = if component.vital { " (vital)" } else { "" };
            let success = component.last_success.map(ago);
            let error = component.last_error.as_ref();
            let error = error.map(|error| format!("{}: {}", ago(error.time), error.message));
            text.push_str(&row([
                &machine,
                &format!("{indent}{}{mark}", component.name),
                &component.state.to_string(),
                &component.restarts.to_string(),
                &component.queue_length.to_string(),
                success.as_deref().unwrap_or("-"),
                error.as_deref().unwrap_or("-"),
            ]));
        }
    }
    tabs::align(&text, 0, 2)
}

/// A node writes its own texts, which must not add cells or rows.
fn row(cells: [&str; 7]) -> String {
    cells.map(|cell| cell.replace(char::is_control, " ")).join("\t") + "\n"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::machines::{MachineName, Role};
    use super::*;

    #[test]
    fn children_are_indented_and_a_silent_machine_is_named() {
        let id = |role| MachineName {
            role,
            name: "a".to_owned(),
        };
        let error = json!({"time": "2030-01-01T00:00:00Z", "message": "x\ny"});
        let components = json!([
            {"name": "leader", "state": "Running", "lastSuccess": "2030-01-01T00:00:04Z"},
            {"name": "job", "parent": "leader", "state": "Failing", "restarts": 3, "lastError": error},
        ]);
        let reports = [
            Report {
                id: id(Role::Master),
                components: serde_json::from_value(components).unwrap(),
                error: None,
            },
            Report {
                id: id(Role::Node),
                components: Vec::new(),
                error: Some("silent".to_owned()),
            },
        ];

        let expected = "\
MACHINE   COMPONENT  STATE    RESTARTS  QUEUE  LAST SUCCESS  LAST ERROR
master/a  leader     Running  0         0      5s ago        -
master/a    job      Failing  3         0      -             9s ago: x y
node/a    -          Unknown  -         -      -             silent
";
        assert_eq!(render(&reports, "2030-01-01T00:00:09Z".parse().unwrap()), expected);
        assert_eq!(
            json!(reports[1]),
            json!({"machine": "a", "role": "node", "components": [], "error": "silent"})
        );
    }
}
