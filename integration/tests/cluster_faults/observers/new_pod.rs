//! Tests in rounds whether a node still applies changes. Each round pushes a new image, starts a pod from it on
//! the node, and waits until the node applies a new Ingress and a new NetworkPolicy for that pod.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use trierarch_integration::image::{self, Image};

use crate::machine::Machine;
use crate::timeline::Check;
use crate::world::api::{has_condition, is_not_found};
use crate::world::site::{self, CORE, NETWORKING};
use crate::world::{Stage, World};

const ROUND_PAUSE: Duration = Duration::from_secs(2);
const POLL_PAUSE: Duration = Duration::from_millis(300);
/// A round counts as failing after this time. Otherwise every round would appear in the timeline.
const ROUND_TIME_USUAL: Duration = Duration::from_secs(4);
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// A request without a response for this time counts as blocked.
const BLOCKED_AFTER: Duration = Duration::from_millis(700);
/// The pod listens on both ports, and the policy admits only the first.
const OPEN_PORT: u16 = 8080;
const CLOSED_PORT: u16 = 8081;

/// Numbers the rounds of all nodes.
static ROUNDS: AtomicU64 = AtomicU64::new(1);

struct Round<'a> {
    world: &'a World,
    node: Machine,
    /// The name of the round's objects, and the content of its image.
    name: String,
    /// The value of the label `prober`, by which the objects are deleted.
    prober: String,
    /// The check whose failure the round reports while it waits.
    check: Option<Check>,
    started: Duration,
}

impl<'a> Round<'a> {
    fn new(world: &'a World, node: Machine, check: Option<Check>) -> Self {
        let name = format!("probe-{}", ROUNDS.fetch_add(1, Ordering::Relaxed));
        let prober = if check.is_some() {
            node.to_string()
        } else {
            name.clone()
        };
        Self {
            world,
            node,
            name,
            prober,
            check,
            started: world.now(),
        }
    }

    /// Repeats `attempt` until it succeeds or the round is given up.
    fn wait<T>(&self, what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        loop {
            let error = match attempt() {
                Ok(value) => return Ok(value),
                Err(error) => error.context(format!("{} waits for {what}", self.name)),
            };
            // The bound applies to a new pod, so a round that may be backing off from an earlier fault starts again.
            let (changed, bound) = self.world.state(|state| (state.changed, state.bound));
            let age = self.world.now() - self.started;
            let is_outdated = changed > self.started && age > ROUND_TIME_USUAL;
            if is_outdated || age > 2 * bound || is_not_found(&error) || self.world.stage() != Stage::Running {
                return Err(error);
            }
            if let Some(check) = self.check.filter(|_| age > ROUND_TIME_USUAL) {
                self.world.report(check, Err(error));
            }
            self.world.sleep(POLL_PAUSE)?;
        }
    }

    /// Like [`Round::wait`], but gives up if the pod is deleted, as the deletion of its Node or an eviction does.
    fn wait_while_pod_exists(&self, what: &str, attempt: impl Fn() -> Result<()>) -> Result<()> {
        self.wait(what, || {
            let Err(error) = attempt() else { return Ok(Ok(())) };
            let pod = self.world.get(&format!("{CORE}/pods/{}", self.name))?;
            let has_ended = pod["status"]["phase"] == "Failed" || !pod["metadata"]["deletionTimestamp"].is_null();
            if has_ended {
                Ok(Err(error.context("the pod has ended")))
            } else {
                Err(error)
            }
        })?
    }

    fn create(&self, collection: &str, spec: Value) -> Result<()> {
        let labels = json!({"prober": self.prober, "round": self.name});
        let object = json!({"metadata": {"name": self.name, "labels": labels}, "spec": spec});
        self.wait("the creation of its objects", || self.world.create(collection, &object))
    }

    fn fetch(&self, port: u16, timeout: Duration) -> Result<()> {
        site::fetch(
            self.world,
            self.node,
            &format!("{}-{port}", self.name),
            &self.name,
            timeout,
        )
    }

    /// Waits until the pod is ready and has an address that the other nodes route to its node.
    fn wait_for_pod(&self) -> Result<()> {
        let pod = self.wait("its pod", || {
            let pod = self.world.get(&format!("{CORE}/pods/{}", self.name))?;
            let status = &pod["status"];
            let waiting = &status["containerStatuses"][0]["state"]["waiting"];
            ensure!(
                has_condition(&pod, "Ready") || status["phase"] == "Failed",
                "it is {}: {waiting}",
                status["phase"]
            );
            Ok(pod)
        })?;
        ensure!(
            pod["status"]["phase"] != "Failed",
            "the pod has failed: {}",
            pod["status"]["message"]
        );
        let node = self.wait("its node", || self.world.get(&format!("/api/v1/nodes/{}", self.node)))?;
        let (address, range) = (&pod["status"]["podIP"], &node["spec"]["podCIDR"]);
        let network = |text: &Value| {
            Some(
                text.as_str()?
                    .trim_end_matches("/24")
                    .parse::<Ipv4Addr>()
                    .ok()?
                    .to_bits()
                    >> 8,
            )
        };
        ensure!(
            network(address) == network(range),
            "a new pod has an address outside the node's range {range}"
        );
        Ok(())
    }

    fn probe(&self, image: &Image) -> Result<()> {
        self.wait("the push of its image", || {
            self.world.call(async |client| image.push(client).await)
        })?;
        let script = format!("httpd -p {OPEN_PORT} -h / && exec httpd -f -p {CLOSED_PORT} -h /");
        let container = json!({"name": "main", "image": image::name(&self.name), "command": ["sh", "-c", script]});
        self.create(
            &format!("{CORE}/pods"),
            json!({
                "nodeName": self.node.to_string(), "containers": [container], "terminationGracePeriodSeconds": 0,
                "tolerations": [{"operator": "Exists"}],
            }),
        )?;
        self.wait_for_pod()?;

        let (selector, ports) = (json!({"round": self.name}), [OPEN_PORT, CLOSED_PORT]);
        let service_ports = ports.map(|port| json!({"name": format!("port-{port}"), "port": port}));
        self.create(
            &format!("{CORE}/services"),
            json!({"selector": selector, "ports": service_ports}),
        )?;
        let rules = ports.map(|port| site::rule(&format!("{}-{port}", self.name), &self.name, port));
        self.create(&format!("{NETWORKING}/ingresses"), json!({"rules": rules}))?;
        self.wait_while_pod_exists("its route", || {
            ports.into_iter().try_for_each(|port| self.fetch(port, FETCH_TIMEOUT))
        })?;

        let policy = json!({"podSelector": {"matchLabels": selector}, "ingress": [{"ports": [{"port": OPEN_PORT}]}]});
        self.create(&format!("{NETWORKING}/networkpolicies"), policy)?;
        self.wait_while_pod_exists("its policy", || {
            if self.fetch(CLOSED_PORT, BLOCKED_AFTER).is_ok() {
                bail!("the port that it closes is open");
            }
            self.fetch(OPEN_PORT, FETCH_TIMEOUT)
                .context("at the port that it leaves open")
        })
    }

    fn run(&self) -> Result<()> {
        let image = Image::new(&self.name, self.name.as_bytes())?;
        let result = self.probe(&image);
        if let Some(check) = self.check {
            let copy = result.as_ref().map(drop).map_err(|error| anyhow::anyhow!("{error:#}"));
            self.world.report(check, copy);
        }
        // What remains is removed after the prober's next round, or at the end of the run.
        let _best_effort = remove(self.world, &format!("prober%3D{}", self.prober))
            .and_then(|()| self.world.call(async |client| image.delete(client).await));
        result
    }
}

fn remove(world: &World, selector: &str) -> Result<()> {
    [
        (NETWORKING, "ingresses"),
        (CORE, "services"),
        (CORE, "pods"),
        (NETWORKING, "networkpolicies"),
    ]
    .into_iter()
    .try_for_each(|(group, plural)| world.delete(&format!("{group}/{plural}?labelSelector={selector}")))
}

/// Deletes the objects of all rounds.
pub(crate) fn remove_all(world: &World) -> Result<()> {
    remove(world, "prober")
}

/// Runs one round that is not recorded as a check.
pub(crate) fn run_once(world: &World, node: Machine) -> Result<()> {
    Round::new(world, node, None).run()
}

pub(super) fn observe(world: &World, node: Machine) {
    world.every(ROUND_PAUSE, || {
        let _reported = Round::new(world, node, Some(Check::NewPod(node))).run();
    });
}
