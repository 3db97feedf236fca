//! Merges the masters' audit events and formats them.

use serde_json::{Value, json};
use trierarch_console::json::for_terminal;
use trierarch_console::terminal::is_unsafe;
use trierarch_controlplane::audit::{API_VERSION, MasterLog};

/// The annotation that names the master whose log contains an event.
const MASTER_ANNOTATION: &str = trierarch_api::annotations::AUDIT_MASTER;
/// Longer cells are cut, so that one request cannot widen the whole table.
const CELL_CHARS_MAX: usize = 100;

/// The merged events, oldest first.
pub(super) struct Report {
    events: Vec<Value>,
    /// What the reader must know about the completeness of the events.
    pub(super) remarks: Vec<String>,
}

impl Report {
    /// Returns the newest `limit` events of all logs.
    pub(super) fn merge(logs: &[MasterLog], limit: usize) -> Self {
        let (mut events, mut remarks, mut complete_from) = (Vec::new(), Vec::new(), None);
        for log in logs {
            let mut seen = std::collections::HashSet::new();
            let first = events.len();
            // A rotation during the search can repeat events.
            for line in log.matches.events.iter().filter(|line| seen.insert(line.get())) {
                if let Ok(mut event @ Value::Object(_)) = serde_json::from_str(line.get()) {
                    if !event["annotations"].is_object() {
                        event["annotations"] = json!({});
                    }
                    event["annotations"][MASTER_ANNOTATION] = log.name.as_str().into();
                    events.push(event);
                }
            }
            if log.matches.has_more {
                let oldest = events.get(first).map(|event| time_of(event).to_owned());
                complete_from = complete_from.max(oldest);
            }
            if log.matches.damaged_lines > 0 {
                let (count, name) = (log.matches.damaged_lines, &log.name);
                remarks.push(format!("Skipped {count} damaged lines in the log of master {name}."));
            }
        }
        // The timestamps are in UTC and have a fixed width, so their text sorts chronologically.
        events.sort_by(|left, right| time_of(left).cmp(time_of(right)));
        // Before that time, one master's events are missing, and the others' alone would look like the whole history.
        let incomplete = events.partition_point(|event| Some(time_of(event)) < complete_from.as_deref());
        let omitted = incomplete.max(events.len().saturating_sub(limit));
        events.drain(..omitted);
        if let Some(oldest) = events.first().filter(|_| omitted > 0 || complete_from.is_some()) {
            remarks.push(format!(
                "Older events are not shown. To see them, add --until {}",
                time_of(oldest)
            ));
        }
        Self { events, remarks }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Returns an `EventList`.
    pub(super) fn json(&self) -> String {
        let list = json!({"kind": "EventList", "apiVersion": API_VERSION, "metadata": {}, "items": self.events});
        for_terminal(&format!("{list:#}\n"))
    }

    pub(super) fn table(&self) -> String {
        let mut rows = String::from("TIME\tMASTER\tUSER\tSOURCE\tVERB\tNAMESPACE\tOBJECT\tRESULT\n");
        for event in &self.events {
            rows += &row(event).map(|text| cell(&text)).join("\t");
            rows.push('\n');
        }
        trierarch_console::tabs::align(&rows, 0, 2)
    }
}

/// Describes a master whose log could not be searched.
pub(super) fn failure(log: &MasterLog) -> Option<String> {
    let error = log.error.as_ref()?;
    Some(match log.name.as_str() {
        "" => format!("  member {} at {}: {error}", log.id, log.address),
        name => format!("  master {name} at {}: {error}", log.address),
    })
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn time_of(event: &Value) -> &str {
    text(&event["stageTimestamp"])
}

fn row(event: &Value) -> [String; 8] {
    let user = match (text(&event["user"]["username"]), &event["impersonatedUser"]["username"]) {
        (user, Value::String(impersonated)) => format!("{user} as {impersonated}"),
        (user, _) => user.to_owned(),
    };
    let reference = &event["objectRef"];
    let mut object = text(&reference["resource"]).to_owned();
    for (separator, field) in [(".", "apiGroup"), ("/", "name"), ("/", "subresource")] {
        if let Some(part) = reference[field].as_str() {
            object.extend([separator, part]);
        }
    }
    if reference.is_null() {
        text(&event["requestURI"]).clone_into(&mut object);
    }
    let code = &event["responseStatus"]["code"];
    let mut result = match text(&event["stage"]) {
        "RequestReceived" => "received".to_owned(),
        "ResponseStarted" if code.as_u64() < Some(400) => format!("{code} started"),
        "Panic" => format!("{code} panic"),
        _ => code.to_string(),
    };
    let (_path, query) = text(&event["requestURI"]).split_once('?').unwrap_or_default();
    // Other requests ignore this parameter, so their senders must not be able to label them as harmless.
    let is_write = matches!(text(&event["verb"]), "create" | "update" | "patch") && reference["subresource"].is_null();
    if is_write && query.split('&').any(|parameter| parameter == "dryRun=All") {
        result += " dry run";
    }
    // Only the last address is that of the connection. The others come from headers.
    let source = event["sourceIPs"].as_array().and_then(|all| all.last());
    [
        time_of(event).split('.').next().unwrap_or_default().to_owned() + "Z",
        text(&event["annotations"][MASTER_ANNOTATION]).to_owned(),
        user,
        source.map(text).unwrap_or_default().to_owned(),
        text(&event["verb"]).to_owned(),
        text(&reference["namespace"]).to_owned(),
        object,
        result,
    ]
}

/// Escapes tabs and line breaks too, so that a client cannot forge columns or rows.
fn cell(text: &str) -> String {
    let mut out = String::from(if text.is_empty() { "-" } else { "" });
    for (index, letter) in text.chars().enumerate() {
        match letter {
            _ if index == CELL_CHARS_MAX => return out + "...",
            _ if is_unsafe(letter) => out.extend(letter.escape_default()),
            _ => out.push(letter),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(name: &str, seconds: &[u8], has_more: bool, object: &str) -> MasterLog {
        let event = |second: &u8| {
            json!({
                "stage": "ResponseComplete", "stageTimestamp": format!("2026-01-31T12:00:{second:02}.000000Z"), "verb": "get",
                "user": {"username": "admin"}, "impersonatedUser": {"username": "bob"}, "sourceIPs": ["1.1.1.1", "10.0.0.9"],
                "objectRef": {"resource": "secrets", "name": object}, "responseStatus": {"code": 200},
            })
        };
        let events: Vec<Value> = seconds.iter().map(event).collect();
        let log = json!({"name": name, "matches": {"events": events, "hasMore": has_more}});
        serde_json::from_str(&log.to_string()).unwrap()
    }

    fn seconds(report: &Report) -> Vec<&str> {
        report.events.iter().map(|event| &time_of(event)[17..19]).collect()
    }

    #[test]
    fn logs_are_merged_by_time_without_duplicates() {
        let logs = [log("m1", &[1, 4, 1, 4], false, "a"), log("m2", &[2, 3], false, "a")];
        let report = Report::merge(&logs, 10);
        assert_eq!(seconds(&report), ["01", "02", "03", "04"]);
        assert!(report.remarks.is_empty());
        let report = Report::merge(&logs, 2);
        assert_eq!(seconds(&report), ["03", "04"]);
        assert!(report.remarks[0].ends_with("--until 2026-01-31T12:00:03.000000Z"));
    }

    #[test]
    fn a_period_for_which_one_log_was_cut_is_not_shown() {
        let report = Report::merge(&[log("m1", &[1, 4], false, "a"), log("m2", &[3], true, "a")], 10);
        assert_eq!(seconds(&report), ["03", "04"]);
        assert_eq!(report.remarks.len(), 1);
    }

    #[test]
    fn text_from_clients_cannot_control_the_terminal() {
        let name = "a\u{1b}[2J\n\tb\u{9b}\u{202e}";
        let report = Report::merge(&[log("m1", &[1], false, name)], 10);
        assert_eq!(
            report.table().lines().nth(1).unwrap(),
            r"2026-01-31T12:00:01Z  m1      admin as bob  10.0.0.9  get   -          secrets/a\u{1b}[2J\n\tb\u{9b}\u{202e}  200"
        );
        let text = report.json();
        assert!(!text.contains(|letter| letter != '\n' && is_unsafe(letter)));
        let list: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(list["items"][0]["objectRef"]["name"], name);
    }

    #[test]
    fn only_the_parameter_itself_marks_a_dry_run() {
        for (uri, expected) in [
            ("/c?dryRun=All", "201 dry run"),
            ("/c?fieldManager=a&dryRun=All", "201 dry run"),
            ("/c?fieldManager=a?dryRun=All", "201"),
            ("/c/a&dryRun=All", "201"),
        ] {
            let event = json!({"verb": "create", "requestURI": uri, "responseStatus": {"code": 201}});
            assert_eq!(row(&event)[7], expected, "{uri}");
        }
    }
}
