//! The supervised components of one master or node. Only that machine is asked, however large the cluster is.

use jiff::Timestamp;
use maud::{Markup, html};
use trierarch_console::duration;
use trierarch_supervision::ComponentStatus;
use trierarch_why::components::{crash_path, depth};

use crate::model::address::matches_filter;
use crate::model::data::Loaded;
use crate::model::source::Missing;
use crate::model::tone::Tone;
use crate::view::input::Input;
use crate::view::layout::Page;
use crate::view::parts;

const COLUMNS: [&str; 6] = ["Component", "State", "Restarts", "Queue", "Last success", "Last error"];

pub fn page(input: &Input<'_>) -> Page {
    let machines = machines(input);
    let choices = machines.as_deref().unwrap_or_default();
    let selected = match input.parameter("machine") {
        "" => choices.first().map_or("", String::as_str),
        machine => machine,
    };

    let table = match &machines {
        Err(missing) => Err(missing.clone()),
        Ok(all) if all.iter().any(|machine| machine == selected) => table(input, selected),
        Ok(_) => Ok(parts::empty("This machine was not found.")),
    };
    let selector = html! {
        select #machine data-parameter="machine" aria-label="Machine" {
            @for machine in choices { option value=(machine) selected[machine == selected] { (machine) } }
        }
    };
    let content = html! {
        (parts::list_heading(input, "Components", &selector))
        div.card { (parts::or_placeholder(table)) }
    };
    Page::new("Components", "/components", content)
}

/// Returns the masters and then the nodes. One of the two lists suffices, because the nodes need a quorum.
fn machines(input: &Input<'_>) -> Loaded<Vec<String>> {
    let nodes = input.data.table("/api/v1/nodes").ok();
    let masters = match input.data.masters() {
        Err(Missing::Failed(..)) if nodes.is_some() => &[][..],
        masters => masters?,
    };

    let masters = masters.iter().map(|master| format!("master/{}", master.name));
    let nodes = nodes.into_iter().flat_map(|nodes| nodes.rows.keys());
    Ok(masters.chain(nodes.map(|(_, name)| format!("node/{name}"))).collect())
}

fn table(input: &Input<'_>, machine: &str) -> Loaded<Markup> {
    let may_crash = input
        .data
        .may_experiment(&crash_path(machine.strip_prefix("node/"), "any"));
    let all = input.data.components(machine)?;
    let shown = all
        .iter()
        .filter(|component| matches_filter(&component.name, input.parameter("filter")));

    let rows = html! {
        @for component in shown {
            tr {
                (cells(component, depth(all, component), input.now))
                @if may_crash { td { (crash_button(machine, component)) } }
            }
        }
    };
    let columns = Vec::from_iter(COLUMNS.into_iter().chain(may_crash.then_some("Experiment")));
    Ok(parts::simple_table(&columns, &rows))
}

fn cells(component: &ComponentStatus, depth: usize, now: Timestamp) -> Markup {
    let ago = |time: Timestamp| format!("{} ago", duration::since(&time.min(now).to_string(), now));
    let indent = "\u{2003}".repeat(depth);
    let state = component.state.to_string();
    let tone = if component.state.is_unhealthy() {
        Tone::Bad
    } else {
        Tone::of_status(&state)
    };
    html! {
        td.wrap { (indent) (component.name) @if component.vital { " " small { "vital" } } }
        td { (parts::badge(tone, &state)) }
        td { (component.restarts) }
        td { (component.queue_length) }
        td { @if let Some(time) = component.last_success { (ago(time)) } }
        td.wrap { @if let Some(error) = &component.last_error { (ago(error.time)) ": " (error.message) } }
    }
}

fn crash_button(machine: &str, component: &ComponentStatus) -> Markup {
    html! {
        form data-action {
            input type="hidden" name="machine" value=(machine);
            input type="hidden" name="name" value=(component.name);
            @if component.vital { input type="hidden" name="vital" value="true"; }
            button.danger value="ask-crash" aria-label={ "Crash " (component.name) } { "Crash" }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::lab::masters::Master;
    use crate::model::address::Address;
    use crate::model::data::Data;
    use crate::model::source::{Content, Source};

    fn render(data: &Data) -> String {
        let address = Address::parse("/components");
        let input = Input {
            address: &address,
            data,
            own_namespace: "",
            has_cluster: true,
            now: Timestamp::UNIX_EPOCH,
        };
        page(&input).content.into_string()
    }

    #[test]
    fn the_first_master_is_shown_and_a_crash_is_offered_only_if_allowed() {
        let master = Master {
            name: "m1".to_owned(),
            role: "Leader".to_owned(),
            term: None,
            lag_entries: None,
        };
        let list = serde_json::from_value(json!([{"name": "<b>", "state": "Stalled"}])).unwrap();
        let mut data = Data::default();
        data.store(&Source::Masters, Ok(Content::Masters(vec![master])));
        data.store(
            &Source::Components("master/m1".to_owned()),
            Ok(Content::Components(list)),
        );
        let html = render(&data);
        assert!(html.contains("&lt;b&gt;") && html.contains("Stalled") && !html.contains("ask-crash"));

        let requested = data.take_requested();
        let review = requested
            .iter()
            .find(|source| matches!(source, Source::Review(..)))
            .unwrap();
        data.store(review, Ok(Content::Json(json!({"status": {"allowed": true}}))));
        assert!(render(&data).contains("ask-crash"));
    }
}
