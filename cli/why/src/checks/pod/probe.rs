//! Probes that keep a container from becoming ready, or that restart it.

use serde_json::{Value, json};
use trierarch_api::json::{number, or, str_field, texts};

use super::container::Container;
use crate::checks::delays::SETTLE_SECONDS;
use crate::checks::rollout;
use crate::checks::traffic::ports::{self, Reach};
use crate::finding::{Cause, Finding, Fix};
use crate::text;
use crate::view::View;

/// The shortest time that a container gets to pass its readiness probe.
const WARM_UP_SECONDS: i64 = 10;
/// The same for a container that has not been ready yet, and may still be loading.
const LOADING_SECONDS: i64 = 60;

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
        _ if failure.ends_with("statuscode: 404") => own_seconds.min(WARM_UP_SECONDS),
        // The port has been opened since the probe last ran, or it is unknown whether it has.
        Reach::Open | Reach::Unknown if failure.contains("refused") => own_seconds.max(LOADING_SECONDS),
        _ if was_ready => own_seconds.max(WARM_UP_SECONDS),
        _ => own_seconds.max(LOADING_SECONDS),
    };
    (age >= allowed_seconds).then(|| probe.finding(view, failure, "is not ready"))
}

/// Returns a finding if a probe ended the run that began at `start`.
pub(super) fn check_restart<'a>(view: &View<'a>, container: Container<'a>, start: &str) -> Option<Finding> {
    ["Liveness", "Startup"].into_iter().find_map(|name| {
        let probe = Probe::of(container, name)?;
        container.event(view, "Killing", &format!("failed {} probe", name.to_lowercase()), start)?;
        Some(probe.finding(view, probe.failure(view, start).unwrap_or_default(), "is restarted"))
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

    fn has_declared_port(self) -> bool {
        let pod = self.container.pod;
        ports::resolve(pod, &self.handler().1["port"]).is_some_and(|port| ports::is_declared(pod, port))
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

    fn finding(self, view: &View<'a>, failure: &str, consequence: &str) -> Finding {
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
            .fixed_by(self.fix(view, failure, &open.unwrap_or_default()))
    }

    fn fix(self, view: &View<'a>, failure: &str, open_ports: &[u16]) -> Option<Fix> {
        let field = format!("{}Probe", self.name.to_lowercase());
        let change =
            |description: &str, patch: Value| self.container.change(view, description, &json!({&field: patch}));
        let (handler, _) = self.handler();
        if let Some(port) = open_ports.first() {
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
        rollout::roll_back(view, view.workload(self.container.pod)).or_else(|| match handler {
            "exec" => {
                let description = "Correct what the probe reports. If the probe itself is wrong, replace its command.";
                Some(change(description, json!({"exec": {"command": ["sh", "-c", "COMMAND"]}}))?.filling(&["COMMAND"]))
            }
            "httpGet" if failure.contains("statuscode") => {
                let description = if failure.ends_with("404") {
                    "Probe a path that the program serves."
                } else {
                    "Correct what the response reports. If the probe has the wrong path, change it."
                };
                Some(change(description, json!({"httpGet": {"path": "PROBE_PATH"}}))?.filling(&["PROBE_PATH"]))
            }
            _ if self.name == "Readiness" || !self.has_declared_port() => change(
                "Probe the port on which the program listens. If it opens that port late, add a startup probe.",
                json!({handler: {"port": "PORT"}}),
            )
            .map(ports::with_number_placeholder),
            _ => {
                let seconds = (number(self.spec, "initialDelaySeconds") * 2).max(LOADING_SECONDS);
                change(
                    &format!("If the port is right, give the program {seconds}s to open it."),
                    json!({"initialDelaySeconds": seconds}),
                )
            }
        })
    }
}
