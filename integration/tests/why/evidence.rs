//! What the cluster tells stock kubectl about a pod that does not run, and how soon it tries again.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use trierarch_integration::cluster::fail;
use trierarch_integration::wait::now;

use crate::case::{Case, contains, eventually, items};
use crate::objects::{IMAGE, http_probe, on_node, pod, with};
use crate::registry::{PASSWORD, Registry};

const WAITING: &str = "/status/containerStatuses/0/state/waiting";
const FIRST_BACK_OFF: Duration = Duration::from_secs(10);

pub(crate) fn events_name_the_shortfall(case: &Case<'_>) -> Result<()> {
    let gpus = json!({"resources": {"limits": {"example.com/gpu": "2"}}});
    case.create("pod/large", pod(gpus, json!({})))?;
    case.wait_for("event", "/items", "FailedScheduling")?;
    let pod = case.get("pod/large")?;
    let canonical = pod["status"]["conditions"][0]["message"].as_str().unwrap_or_default();
    contains(canonical, "0/2 nodes are available: 2 Insufficient example.com/gpu.")?;
    let expected = format!("{canonical} Closest node n1 is short of example.com/gpu by 2 (requested 2, free 0).");
    contains(&case.kubectl("describe pod large")?, &expected)
}

pub(crate) fn get_pods_shows_pull_progress(case: &Case<'_>) -> Result<()> {
    let registry = Registry::start(case)?;
    let pods = ["pod/first", "pod/second"];
    for name in pods {
        case.create(name, pod(json!({"image": registry.image("slow")}), on_node("n1")))?;
    }
    for name in pods {
        case.wait_for(name, WAITING, "Pulling image: 25% of 4 MiB")?;
        case.wait_for(name, WAITING, r#""reason":"ContainerCreating""#)?;
    }
    let before = case.get(pods[0])?;
    let columns = || case.kubectl("get pods --no-headers | awk '{print $3, $4}'");
    contains(&columns()?, &"ContainerCreating(pull:25%) 0\n".repeat(2))?;
    let (status, report) = case.report(pods[0])?;
    ensure!(
        status == Some(3) && report["findings"] == json!([]),
        "{status:?}: {report}"
    );
    let after = case.get(pods[0])?;
    ensure!(
        after == before,
        "the pod was written without any progress:\n{before}\n{after}"
    );
    registry.resume();
    pods.iter().try_for_each(|name| case.running(name))?;
    contains(&columns()?, &"Running 0\n".repeat(2))
}

pub(crate) fn a_retry_that_showed_progress_still_backs_off(case: &Case<'_>) -> Result<()> {
    let registry = Registry::start(case)?;
    let spec = with(on_node("n1"), json!({"imagePullSecrets": [{"name": "login"}]}));
    case.create("pod/web", pod(json!({"image": registry.image("damaged")}), spec))?;
    case.wait_for("pod/web", WAITING, "ErrImagePull")?;
    case.create("secret/login", registry.pull_secret(PASSWORD))?;
    case.wait_for("pod/web", WAITING, "Pulling image: ")?;
    registry.resume();
    case.wait_for("pod/web", WAITING, "ImagePullBackOff")
}

pub(crate) fn a_new_image_ends_the_back_off(case: &Case<'_>) -> Result<()> {
    let registry = Registry::start(case)?;
    let built = registry.image("built");
    // The directory `laptop` stands for another machine, whose images the cluster does not see.
    case.sh("KUBECONFIG= trierarch build --data-dir laptop --target without-shell -t pushed:1 -t imported:1 $CONTEXT")?;
    case.sh("trierarch image export --data-dir laptop -o image.tar imported:1")?;
    for (name, image, command) in [
        ("pod/pushed", "pushed:1", "push --data-dir laptop pushed:1"),
        ("pod/imported", "imported:1", "image import image.tar"),
        ("pod/built", built.as_str(), &format!("build -t {built} $CONTEXT")),
    ] {
        case.create(name, pod(json!({"image": image}), on_node("n1")))?;
        ends_back_off(case, name, "ErrImagePull", &format!("trierarch {command}"))?;
    }
    let requests = registry.manifest_requests();
    ensure!(
        requests == 1,
        "one failed pull sent {requests} requests to the other registry"
    );
    Ok(())
}

pub(crate) fn a_new_secret_or_name_ends_the_back_off(case: &Case<'_>) -> Result<()> {
    let (registry, kubectl) = (Registry::start(case)?, format!("kubectl -n {}", case.namespace));
    let spec = with(on_node("n1"), json!({"imagePullSecrets": [{"name": "login"}]}));
    case.create("pod/private", pod(json!({"image": registry.image("private")}), spec))?;
    case.wait_for("event", "/items", "Unable to retrieve some image pull secrets (login)")?;
    case.wait_for("pod/private", WAITING, "(no credentials for")?;
    case.create("secret/login", registry.pull_secret("wrong"))?;
    let correct = format!("{kubectl} patch secret login -p '{}'", registry.pull_secret(PASSWORD));
    ends_back_off(
        case,
        "pod/private",
        r#"rejected the credentials)","reason":"ImagePullBackOff"#,
        &correct,
    )?;

    case.create(
        "pod/renamed",
        pod(json!({"image": registry.image("unknown")}), on_node("n1")),
    )?;
    ends_back_off(
        case,
        "pod/renamed",
        ": not found",
        &format!("{kubectl} set image pod/renamed server={IMAGE}"),
    )
}

/// Waits for a failed pull, runs `command`, and checks that the pod starts well before its back-off would have ended.
fn ends_back_off(case: &Case<'_>, pod: &str, failure: &str, command: &str) -> Result<()> {
    case.wait_for(pod, WAITING, failure)?;
    let failed = now();
    case.sh(command)?;
    let changed = now();
    case.running(pod)?;
    println!("     {pod} ran {:.1?} after the command", changed.elapsed());
    ensure!(
        failed.elapsed() < FIRST_BACK_OFF * 9 / 10,
        "{pod} waited for {:?}",
        failed.elapsed()
    );
    Ok(())
}

/// The nodes of a local cluster share their images with the masters. Other nodes depend on this request.
pub(crate) fn masters_look_up_image_names(case: &Case<'_>) -> Result<()> {
    const PATH: &str = "/v2/_trierarch/names/lookup";
    let fixture = case.fixture;
    let look_up = |names: Value| fixture.runtime.block_on(fixture.client.create::<Value>(PATH, &names));
    eventually("the digest", || {
        contains(&look_up(json!(["absent:1", IMAGE]))?.to_string(), "[null,\"sha256:")
    })?;
    ensure!(look_up(json!(vec![IMAGE; 129])).is_err() && look_up(json!(["Not a name"])).is_err());
    let server = fixture.client.server();
    contains(
        &case.sh(&format!("curl -sk --noproxy '*' -X POST {server}{PATH}"))?,
        "UNAUTHORIZED",
    )
}

pub(crate) fn the_node_keeps_the_reason_for_a_stop(case: &Case<'_>) -> Result<()> {
    let container = json!({"livenessProbe": http_probe("/absent")});
    case.create("pod/probed", pod(container, json!({"restartPolicy": "Never"})))?;
    case.wait_for("pod/probed", "/status/containerStatuses/0/state", "terminated")?;
    let run = &case.get("pod/probed")?["status"]["containerStatuses"][0]["state"]["terminated"];
    let reason = &case.get("pod/probed/log?diagnostics=true")?["stopReasons"][0];
    ensure!(reason["containerID"] == run["containerID"], "{reason} is not for {run}");
    contains(&reason["probeFailure"].to_string(), "Liveness probe failed: ")?;
    contains(&reason["message"].to_string(), "failed liveness probe")
}

pub(crate) fn diagnostics_cover_only_the_pod(case: &Case<'_>) -> Result<()> {
    let diagnostics = |name: &str| case.get(&format!("pod/{name}/log?diagnostics=true"));
    case.create(
        "pod/own",
        pod(json!({"readinessProbe": http_probe("/absent")}), on_node("n1")),
    )?;
    case.wait_for(
        "pod/own/log?diagnostics=true",
        "/probeResponses/0/body",
        "404 Not Found",
    )?;
    let own = diagnostics("own")?;
    ensure!(
        items(&own["listeners"]).len() == 1 && own["listeners"][0]["port"] == 8080,
        "{own}"
    );

    case.running("pod/own")?;
    let mut probe = http_probe("/absent");
    probe["httpGet"]["host"] = case.get("pod/own")?["status"]["podIP"].clone();
    case.create("pod/other", pod(json!({"readinessProbe": probe}), on_node("n1")))?;
    case.wait_for(
        "event/?fieldSelector=involvedObject.name=other",
        "/items",
        "statuscode: 404\"",
    )?;
    ensure!(
        diagnostics("other")?["probeResponses"] == json!([]),
        "another host's response was kept"
    );

    case.create(
        "pod/host",
        pod(json!({"command": ["sleep", "999"]}), json!({"hostNetwork": true})),
    )?;
    case.running("pod/host")?;
    ensure!(
        diagnostics("host")?["listeners"].is_null(),
        "the node's sockets were listed"
    );
    case.create("pod/pending", pod(json!({}), on_node("none")))?;
    ensure!(diagnostics("pending").is_err() && diagnostics("absent").is_err());

    let request = format!("kubectl get --raw '{}'", case.path("pod/own/log?diagnostics=true"));
    contains(&case.sh(&format!("{request} {}", case.user("view")?))?, "8080")?;
    case.kubectl("create role no-logs --verb=get --resource=pods")?;
    contains(
        &fail(&mut case.shell(&format!("{request} {}", case.user("no-logs")?)))?,
        "Forbidden",
    )
}
