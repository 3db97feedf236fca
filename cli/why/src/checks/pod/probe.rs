//! Probes that keep a container from becoming ready, or that restart it.

use serde_json::{Value, json};
use trierarch_api::json::{items, number, or, str_field, texts};

use super::container::Container;
use super::crash;
use super::observed::{self, Suspect, Symptom};
use crate::checks::delays::SETTLE_SECONDS;
use crate::checks::traffic::families;
use crate::checks::traffic::ports::{self, Reach};
use crate::finding::{Cause, Finding, Fix};
use crate::text;
use crate::view::View;

/// The shortest time that a container gets to pass its readiness probe.
const WARM_UP_SECONDS: i64 = 10;
/// The same for a container that has not been ready yet, and may still be loading.
const LOADING_SECONDS: i64 = 60;
/// The time that a suggested startup probe allows, and its period.
const STARTUP_SECONDS: i64 = 300;
const STARTUP_PERIOD_SECONDS: i64 = 2;

#[derive(Clone, Copy)]
struct Probe<'a> {
    container: Container<'a>,
    /// `Readiness`, `Liveness` or `Startup`.
    name: &'static str,
    spec: &'a Value,
}

pub(super) fn check_readiness<'a>(view: &View<'a>, container: Container<'a>) -> Option<Finding> {
    let start = container
        .started_at()
        .filter(|_| container.status["ready"] != true && container.status["started"] != false)?;
    let probe = Probe::of(container, "Readiness")?;
    let failure = probe.failure(view, start)?;
    let (age, reach) = (view.age(start), probe.reach(view));
    let own_seconds = number(probe.spec, "initialDelaySeconds")
        + number(probe.spec, "periodSeconds") * number(probe.spec, "failureThreshold");
    // The condition can follow a restart with a short delay.
    let unready_since = container.pod.condition("Ready")["lastTransitionTime"].as_str();
    let was_ready = unready_since.is_some_and(|time| view.age(time) + SETTLE_SECONDS < age);
    let allowed_seconds = match reach {
        Reach::Loopback(_) => 0,
        _ if probe.wrong_family(view, failure).is_some() => SETTLE_SECONDS,
        _ if failure.ends_with("statuscode: 404") => own_seconds.min(WARM_UP_SECONDS),
        // The port has been opened since the probe last ran, or it is unknown whether it has.
        Reach::Open | Reach::Unknown if failure.contains("refused") => own_seconds.max(LOADING_SECONDS),
        _ if was_ready => own_seconds.max(WARM_UP_SECONDS),
        _ => own_seconds.max(LOADING_SECONDS),
    };
    if age < allowed_seconds {
        return None;
    }
    let suspect = Suspect {
        container,
        symptom: Symptom::Waiting,
        log: container.log_text(view, false).unwrap_or_default(),
        started_at: start,
    };
    let finding = probe.explain(view, &suspect, failure);
    let finding = finding.unwrap_or_else(|| probe.finding(view, failure, "is not ready", false));
    Some(finding.because_all(container.log(view, false)))
}

/// Returns a finding if a probe ended the suspect's run, which lasted for `seconds`.
pub(super) fn check_restart<'a>(view: &View<'a>, suspect: &Suspect<'a>, seconds: i64) -> Option<Finding> {
    let (container, start) = (suspect.container, suspect.started_at);
    ["Liveness", "Startup"].into_iter().find_map(|name| {
        let probe = Probe::of(container, name)?;
        let reason = format!("failed {} probe", name.to_lowercase());
        let stop = container.stop_reason(view, &reason);
        if container.event(view, "Killing", &reason, start).is_none() && stop.is_none() {
            return None;
        }
        let stored = stop.and_then(|stop| stop.probe_failure);
        let failure = stored.as_deref().or(probe.failure(view, start)).unwrap_or_default();
        // A probe that never succeeds ends a run within this time.
        let shortest_run = number(probe.spec, "initialDelaySeconds")
            + number(probe.spec, "periodSeconds") * (number(probe.spec, "failureThreshold") + 1)
            + number(container.pod.spec(), "terminationGracePeriodSeconds")
            + SETTLE_SECONDS;
        let is_starting = name == "Startup" || seconds <= shortest_run;
        let finding = probe.explain(view, suspect, failure);
        Some(finding.unwrap_or_else(|| probe.finding(view, failure, "is restarted", is_starting)))
    })
}

impl<'a> Probe<'a> {
    fn of(container: Container<'a>, name: &'static str) -> Option<Self> {
        Some(Self {
            container,
            name,
            spec: container.spec.get(format!("{}Probe", name.to_lowercase()))?,
        })
    }

    fn failure(self, view: &View<'a>, since: &str) -> Option<&'a str> {
        Some(
            self.container
                .event(view, "Unhealthy", &format!("{} probe", self.name), since)?
                .message,
        )
    }

    fn handler(self) -> (&'static str, &'a Value) {
        let name = ["httpGet", "tcpSocket", "grpc"]
            .into_iter()
            .find(|name| self.spec[*name].is_object())
            .unwrap_or("exec");
        (name, &self.spec[name])
    }

    fn reach(self, view: &View<'_>) -> Reach {
        let (pod, (_, handler)) = (self.container.pod, self.handler());
        match ports::resolve(pod, &handler["port"]) {
            Some(port) if handler["host"].is_null() && self.container.started_at().is_some() => {
                ports::reach(view, pod, "TCP", port)
            }
            _ => Reach::Unknown,
        }
    }

    /// Reports a port that is open only for another family than that of the pod's primary address.
    fn wrong_family(self, view: &View<'a>, failure: &str) -> Option<Finding> {
        // A probe that has received a response has reached the port.
        if failure.contains("statuscode") || !matches!(self.reach(view), Reach::Open) {
            return None;
        }
        let (pod, client) = (self.container.pod, format!("its {} probe", self.name.to_lowercase()));
        let port = ports::resolve(pod, &self.handler().1["port"])?;
        families::wrong_listener(view, pod, ("TCP", port), *families::of_pod(pod).first()?, &client)
    }

    /// Returns the port that the probe should use, if its own is certainly wrong. A program that is still starting may
    /// open its ports one after the other.
    fn right_port(self, open: &[u16]) -> Option<u16> {
        let pod = self.container.pod;
        let is_declared =
            ports::resolve(pod, &self.handler().1["port"]).is_some_and(|port| ports::is_declared(pod, port));
        let is_own = |port: &u16| items(self.container.spec, "ports").any(|own| own["containerPort"] == *port);
        let has_started = self.name == "Readiness"
            || (self.container.status["ready"] == true && self.container.spec["readinessProbe"].is_object());
        match open {
            _ if is_declared && !has_started => None,
            [only] if has_started && Container::all(pod).count() == 1 => Some(*only),
            _ if is_declared => None,
            _ => open.iter().copied().find(is_own),
        }
    }

    /// Returns what the node or the masters have observed, unless the probe itself is at fault.
    fn explain(self, view: &View<'a>, suspect: &Suspect<'a>, failure: &str) -> Option<Finding> {
        let is_at_fault = match self.reach(view) {
            Reach::Loopback(_) => true,
            Reach::Closed(open) => self.right_port(&open).is_some(),
            Reach::Open | Reach::Unknown => false,
        };
        if is_at_fault {
            return None;
        }
        let finding = self
            .wrong_family(view, failure)
            .or_else(|| observed::check(view, suspect))?;
        Some(finding.because(failure))
    }

    fn describe(self) -> String {
        let (name, handler) = self.handler();
        let port = text::plain(&handler["port"]);
        match name {
            "httpGet" => format!("GET {} on port {port}", or(str_field(handler, "path"), "/")),
            "tcpSocket" => format!("TCP port {port}"),
            "grpc" => format!("gRPC on port {port}"),
            _ => Vec::from_iter(texts(handler, "command")).join(" "),
        }
    }

    fn finding(self, view: &View<'a>, failure: &str, consequence: &str, is_starting: bool) -> Finding {
        let container = self.container;
        let open = match self.reach(view) {
            Reach::Loopback(address) => return ports::loopback(view, container.pod, address).because(failure),
            Reach::Closed(open) => Some(open),
            Reach::Open | Reach::Unknown => None,
        };
        let responses = view.diagnostics(container.pod).probe_responses.into_iter();
        let responses = responses.filter(|response| {
            response.container == container.name && response.probe == self.name && !response.body.is_empty()
        });
        let summary = format!(
            "{container} {consequence} because its {} probe fails ({})",
            self.name.to_lowercase(),
            self.describe()
        );
        container
            .finding(view, Cause::ProbeFailing, summary)
            .because(failure)
            .because_all(responses.map(|response| format!("The response was: {}", response.body)))
            .because_all(open.as_deref().map(|open| ports::describe(container.pod, open)))
            .fixed_by(self.fix(view, failure, &open.unwrap_or_default(), is_starting))
    }

    fn fix(self, view: &View<'a>, failure: &str, open_ports: &[u16], is_starting: bool) -> Option<Fix> {
        let field = format!("{}Probe", self.name.to_lowercase());
        let change =
            |description: &str, patch: Value| self.container.change(view, description, &json!({&field: patch}));
        let (handler, _) = self.handler();
        if let Some(port) = self.right_port(open_ports) {
            return change(
                &format!("Probe port {port}, on which the pod listens."),
                json!({handler: {"port": port}}),
            );
        }
        if ["deadline exceeded", "timed out", "i/o timeout"]
            .iter()
            .any(|text| failure.contains(text))
        {
            let seconds = number(self.spec, "timeoutSeconds").max(1) * 5;
            return change(
                &format!("Give the probe {seconds}s to respond."),
                json!({"timeoutSeconds": seconds}),
            );
        }
        if is_starting && failure.contains("refused") {
            return self
                .allow_slow_start(view)
                .or_else(|| crash::roll_back(view, self.container));
        }
        crash::roll_back(view, self.container).or_else(|| {
            let patch = (handler == "httpGet" && failure.ends_with("statuscode: 404"))
                .then(|| json!({"httpGet": {"path": "PROBE_PATH"}}))?;
            Some(change("Probe a path that the program serves.", patch)?.filling(&["PROBE_PATH"]))
        })
    }

    /// Returns `None` if a startup probe has already passed, or already allows as much time.
    fn allow_slow_start(self, view: &View<'a>) -> Option<Fix> {
        let (handler, target) = self.handler();
        let mut probe = json!({"periodSeconds": STARTUP_PERIOD_SECONDS, "failureThreshold": STARTUP_SECONDS / STARTUP_PERIOD_SECONDS});
        match self.container.spec.get("startupProbe") {
            None => probe[handler] = target.clone(),
            Some(own)
                if self.name == "Startup"
                    && number(own, "periodSeconds") * number(own, "failureThreshold") < STARTUP_SECONDS => {}
            Some(_) => return None,
        }
        let description = format!(
            "The program is stopped before it opens the port. Give it {STARTUP_SECONDS}s to start with a startup probe."
        );
        self.container
            .change(view, &description, &json!({"startupProbe": probe}))
    }
}
