//! Crashes a component of a master or a node, as an experiment.

use maud::html;
use trierarch_client::Client;

use super::step::{Form, Outcome, dialog};
use crate::machine;

pub fn ask(form: &Form) -> Outcome {
    let body = html! {
        input type="hidden" name="machine" value=(form.machine);
        input type="hidden" name="name" value=(form.name);
        @if form.vital {
            p.notice.warn { "This component is vital, so its whole process ends and must be started again." }
        } @else {
            p { "The component ends as it would after a panic, and is then restarted." }
        }
        p { "Experiments must be enabled on the cluster." }
    };
    let title = format!("Crash {} on {}", form.name, form.machine);
    let button = html! { button.primary.danger value="crash" { "Crash" } };
    dialog(&title, "", &body, "Cancel", &button)
}

pub async fn submit(client: &Client, form: &Form) -> anyhow::Result<Outcome> {
    machine::crash(client, &form.machine, &form.name).await?;
    Ok(Outcome::Done(format!("Crashed {} on {}.", form.name, form.machine)))
}
