//! Tests device plug-ins and CDI. The test acts as a plug-in with the devices `a` and `b`, which prefers `b`.

use std::convert::Infallible;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use futures::stream::{self, StreamExt as _};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::sys::signal::Signal;
use serde_json::json;
use tokio::runtime::Runtime;

use crate::mounts::LoopDevice;
use crate::scenario::{Scenario, eventually, pod};

const RESOURCE: &str = "trierarch.test/mock";

/// Encodes a protobuf message of short strings and messages. With these, all bytes are ASCII.
fn message(fields: &[(u8, &str)]) -> String {
    let field = |(tag, value): &(u8, &str)| {
        let length = u8::try_from(value.len())
            .ok()
            .filter(u8::is_ascii)
            .expect("the field is short");
        format!("{}{}{value}", char::from(tag << 3 | 2), char::from(length))
    };
    fields.iter().map(field).collect()
}

fn frame(message: &str) -> Bytes {
    [&(message.len() as u64).to_be_bytes()[3..], message.as_bytes()]
        .concat()
        .into()
}

/// Serves until the runtime is dropped. `health` is that of `b`.
fn plugin(kubelet: &Path, socket: &str, health: &'static str) -> Result<Runtime> {
    let (runtime, shared) = (Runtime::new()?, kubelet.join("mock"));
    let listener = runtime.block_on(async { tokio::net::UnixListener::bind(kubelet.join(socket)) })?;
    let respond = move |request: hyper::Request<Incoming>, shared: PathBuf| async move {
        let method = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
        let id = String::from_iter(request.collect().await?.to_bytes().last().map(|byte| char::from(*byte)));
        let pair = |first, second| message(&[(1, first), (2, second)]);
        let response = match method.as_str() {
            "GetInfo" => message(&[(1, "DevicePlugin"), (2, RESOURCE), (4, "v1beta1")]),
            "GetDevicePluginOptions" => "\x08\x01\x10\x01".to_owned(),
            "ListAndWatch" => message(&[(1, &pair("a", "Healthy")), (1, &pair("b", health))]),
            "GetPreferredAllocation" => message(&[(1, &message(&[(1, "b")]))]),
            "PreStartContainer" => fs::create_dir_all(shared.join(&id)).map(|()| String::new())?,
            "Allocate" => {
                let (mount, node) = (pair("/mock", "/var/lib/kubelet/mock"), pair("/dev/mock", "/dev/zero"));
                let cdi = message(&[(1, &format!("{RESOURCE}=all"))]);
                message(&[(
                    1,
                    &message(&[(1, &pair("ID", &id)), (2, &mount), (3, &node), (5, &cdi)]),
                )])
            }
            _ => String::new(),
        };
        let frames = stream::iter([Ok::<_, Infallible>(Frame::data(frame(&response)))]).chain(stream::pending());
        let body = StreamBody::new(frames.take(if method == "ListAndWatch" { 2 } else { 1 }));
        anyhow::Ok(hyper::Response::builder().header("grpc-status", "0").body(body)?)
    };
    let service = hyper::service::service_fn(move |request| respond(request, shared.clone()));
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service.clone()));
        }
    });
    Ok(runtime)
}

async fn call(directory: PathBuf, method: &str, request: &str) -> Result<String> {
    let stream = TokioIo::new(tokio::net::UnixStream::connect(directory.join("kubelet.sock")).await?);
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await?;
    tokio::spawn(connection);
    let request = hyper::Request::post(format!("http://localhost/{method}")).body(Full::new(frame(request)))?;
    Ok(String::from_utf8_lossy(&sender.send_request(request).await?.collect().await?.to_bytes()).into_owned())
}

pub(crate) fn a_device_has_one_holder_across_restarts(scenario: &Scenario<'_>) -> Result<()> {
    let kubelet = scenario.cluster.data_dir().join("nodes/n1/kubelet");
    let temp_dir = tempfile::tempdir_in("/var/tmp")?;
    let disk = LoopDevice::create(&temp_dir.path().join("image"), b"")?;
    fs::create_dir_all("/var/run/cdi")?;
    let cdi = tempfile::Builder::new().suffix(".json").tempfile_in("/var/run/cdi")?;
    let set_hook = |script: &str, timeout: u32| {
        let hook = json!({
            "hookName": "createContainer", "path": "/bin/sh", "args": ["sh", "-c", script], "timeout": timeout,
        });
        let node = json!({"path": "/dev/disk", "hostPath": disk.0, "permissions": "r"});
        let edits = json!({"hooks": [hook], "deviceNodes": [node], "additionalGids": [44]});
        let devices = json!([{"name": "all", "containerEdits": edits}]);
        fs::write(
            &cdi,
            json!({"cdiVersion": "0.7.0", "kind": RESOURCE, "devices": devices}).to_string(),
        )
    };
    let create = |name: &str| {
        let script = "set -e; test -c /dev/mock -a -d /mock/$ID -a -f /hooked; id -G | grep 44; true </dev/disk; \
                      (true >/dev/disk) || echo got $ID; trap exit TERM; sleep 999 & wait";
        let mut pod = pod(name, script, json!({"nodeName": "n1", "restartPolicy": "Never"}));
        let resources = json!({"limits": {RESOURCE: "1", "trierarch.test/counted": "1"}});
        pod["spec"]["initContainers"] =
            json!([{"name": "i", "image": "shop:1", "command": ["true"], "resources": resources}]);
        pod["spec"]["containers"][0]["resources"] = resources;
        scenario.create(&format!("v1 Pod {name}"), pod)
    };
    let allocatable = |count: u8| {
        let expected = format!(r#""trierarch.test/counted":"9","{RESOURCE}":"{count}""#);
        eventually(&expected, || scenario.field("node n1", ".status.allocatable"))
    };
    let patch = json!({"status": {"allocatable": {"trierarch.test/counted": "9"}}});
    scenario.run(&format!("patch node n1 --subresource=status -p {patch}"))?;
    // Like NVIDIA's hooks, this one finds the container's root through its state and its bundle.
    set_hook(
        r#"get() { sed "s/.*\"$1\":\"//; s/\".*//"; }
           cd "$(get path <"$(get bundle)/config.json")/mock" && : >../hooked"#,
        60,
    )?;
    let first = plugin(&kubelet, "device-plugins/mock.sock", "Healthy")?;
    let request = message(&[(1, "v1beta1"), (2, "mock.sock"), (3, RESOURCE)]);
    first.block_on(call(
        kubelet.join("device-plugins"),
        "v1beta1.Registration/Register",
        &request,
    ))?;
    allocatable(2)?;
    create("one")?;
    scenario.wait_for_output("logs one", "got b")?;

    scenario.signal("n1", "agent", Signal::SIGKILL)?;
    allocatable(0)?;
    let second = plugin(&kubelet, "plugins_registry/mock.sock", "Healthy")?;
    allocatable(2)?;
    create("two")?;
    scenario.wait_for_output("logs two", "got a")?;
    let name = message(&[(1, "one"), (2, &scenario.namespace)]);
    let held = second.block_on(call(kubelet.join("pod-resources"), "v1.PodResourcesLister/Get", &name))?;
    ensure!(held.ends_with(&message(&[(1, RESOURCE), (2, "b")])), "{held:?}");
    create("three")?;
    scenario.wait_for_output("get pod three -o yaml", "too few devices")?;

    drop(second);
    fs::remove_file(kubelet.join("plugins_registry/mock.sock"))?;
    let _third = plugin(&kubelet, "plugins_registry/mock.sock", "Unhealthy")?;
    allocatable(1)?;
    scenario.wait_for_output("get pod one -o yaml", "health: Unhealthy")?;
    // A pod that has ended frees its device, and a hook that hangs fails the start.
    set_hook("sleep 99", 1)?;
    scenario.run("exec two -- kill 1").ok();
    scenario.wait_for_output("get pod three -o yaml", "timed out after 1 s")?;
    Ok(fs::remove_file(kubelet.join("plugins_registry/mock.sock"))?)
}
