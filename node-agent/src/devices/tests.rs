//! Tests the allocation of devices, the checkpoint and CDI.

use k8s_openapi::api::core::v1::Pod;
use prost::Message as _;
use serde_json::json;
use trierarch_runtime::spec::{ContainerSpec, Mount};

use super::ledger::{Allocation, Ledger, Resource, containers, select};
use super::messages::{Device, Grant, Options, Register};
use super::{Devices, Unavailable, cdi, checkpoint, edits, sockets};

const GPU: &str = "example.com/gpu";

/// Connects a plug-in with one device for each letter. Capital letters are unhealthy.
fn offer(ledger: &mut Ledger, letters: &str) {
    let device = |letter: char| {
        let (id, health) = (
            letter.to_lowercase().to_string(),
            if letter.is_lowercase() { "Healthy" } else { "" },
        );
        (
            id.clone(),
            Device {
                id,
                health: health.into(),
                topology: None,
            },
        )
    };
    let (devices, connected) = (letters.chars().map(device).collect(), Some(Options::default()));
    ledger.resources.insert(GPU.into(), Resource { devices, connected });
}

fn take(ledger: &mut Ledger, uid: &str, container: &str, count: u32, preferred: &str) -> Option<String> {
    let choice = ledger.choice(uid, container, GPU, count).ok()?;
    let ids = select(&choice, &Vec::from_iter(preferred.chars().map(String::from)));
    let allocation = Allocation {
        container: container.into(),
        resource: GPU.into(),
        ids: ids.clone(),
        is_reusable: container.starts_with("init"),
        needs_pre_start: false,
        grant: Some(Grant::default()),
    };
    ledger.record(uid, allocation);
    Some(ids.concat())
}

#[test]
fn only_free_devices_and_those_of_own_init_containers_are_given_out() {
    let ledger = &mut Ledger::default();
    offer(ledger, "aBcdef");
    assert_eq!(take(ledger, "p", "init", 2, "bzff").unwrap(), "fa");
    assert_eq!(take(ledger, "p", "sidecar", 1, "c").unwrap(), "a");
    assert_eq!(take(ledger, "p", "init2", 1, "a").unwrap(), "f");
    assert_eq!(take(ledger, "q", "app", 1, "f").unwrap(), "c");
    assert_eq!(take(ledger, "p", "app", 2, "e").unwrap(), "fe");
    assert_eq!(take(ledger, "r", "app", 2, ""), None);
}

#[test]
fn a_reboot_keeps_the_holders_and_replaces_lost_devices() {
    let ledger = &mut Ledger::default();
    offer(ledger, "abc");
    take(ledger, "p", "app", 2, "cb");
    let [restarted, mut rebooted] =
        ["1", "2"].map(|boot| checkpoint::decode(&checkpoint::encode(ledger, "1"), boot).unwrap());
    assert!(restarted.pods["p"][0].grant.is_some() && rebooted.pods["p"][0].grant.is_none());
    assert_eq!(rebooted.choice("p", "app", GPU, 2).err(), Some(Unavailable::Plugin));
    offer(&mut rebooted, "acd");
    assert_eq!(take(&mut rebooted, "q", "app", 1, "c").unwrap(), "a");
    assert_eq!(take(&mut rebooted, "p", "app", 2, "").unwrap(), "cd");
}

#[tokio::test]
async fn a_container_starts_only_with_a_working_checkpoint() {
    let spec = json!({"containers": [{"name": "app", "resources": {"limits": {GPU: "1"}}}]});
    let pod: Pod = serde_json::from_value(json!({"metadata": {"uid": "p"}, "spec": spec})).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kubelet/devices.json");
    // A directory in place of the temporary file makes every write fail.
    std::fs::create_dir_all(file.with_extension("new")).unwrap();
    let stored = r#"{"version": 1, "boot_id": "b", "ledger": {"resources": {"example.com/gpu": {}}, "pods": {"p": [{
        "container": "app", "resource": "example.com/gpu", "ids": ["a"], "is_reusable": false, "needs_pre_start": false,
        "grant": {"env": {}, "mounts": [], "nodes": [], "annotations": {}, "cdi_devices": []}}]}}}"#;
    for (content, expected) in [
        ("", "drain the node"),
        (r#"{"version": 2}"#, "version 2"),
        (stored, "cannot write"),
    ] {
        std::fs::write(&file, content).unwrap();
        let outcome = Devices::open(dir.path(), "b")
            .prepare(&pod, containers(&pod).next().unwrap())
            .await;
        assert!(format!("{:#}", outcome.err().unwrap()).contains(expected), "{expected}");
    }
}

#[test]
fn an_invalid_registration_is_refused() {
    for fields in [
        ["v1", "s", GPU],
        ["v1beta1", "../s", GPU],
        ["v1beta1", "s", "cpu"],
        ["v1beta1", "s", "a/b/c"],
    ] {
        let [version, endpoint, resource] = fields.map(String::from);
        let request = Register {
            version,
            endpoint,
            resource,
        }
        .encode_to_vec();
        assert!(sockets::register(&Default::default(), "/v1beta1.Registration/Register", &request).is_err());
    }
}

/// Applies the devices `a/b=0` and `a/b=all`. Each text is the edits of device 0 in one file.
fn with_cdi(directories: &[&[&str]]) -> Result<ContainerSpec, String> {
    let file = |edits: &&str| {
        let text = format!(
            "\u{feff}---\r\ncdiVersion: 0.5.0\r\nkind: a/b\r\ndevices: [{{name: all}}, {{name: 0, containerEdits: \
             {{{edits}}}}}]\r\ncontainerEdits: {{env: null, hooks: [{{hookName: createContainer, path: /h}}]}}"
        );
        ("f.yaml".into(), cdi::parse(text.as_bytes()))
    };
    let directories = Vec::from_iter(directories.iter().map(|files| files.iter().map(file).collect()));
    let mut spec = ContainerSpec::default();
    let apply = |found| edits::apply_cdi(&mut spec, found, &|path| path.into());
    let outcome = cdi::resolve(&["a/b=0", "a/b=all"], &directories).and_then(|all| all.into_iter().try_for_each(apply));
    outcome.map(|()| spec).map_err(|error| format!("{error:#}"))
}

#[test]
fn cdi_edits_are_applied_or_refused() {
    let edits = "env: [A=1, A=2], additionalGids: [0, 44], deviceNodes: [{path: /dev/g, hostPath: /dev/null}], \
                 mounts: [{hostPath: /l, containerPath: /m, options: [ro, rbind, rprivate]}]";
    let spec = with_cdi(&[&[edits, "]"], &["env: [HIDDEN=1]"]]).unwrap();
    assert_eq!(
        (spec.env, spec.user.additional_gids, spec.hooks.len()),
        (vec!["A=2".into()], vec![44], 1)
    );
    assert_eq!(
        (spec.mounts, spec.device_nodes[0].minor),
        (vec![Mount::bind_read_only("/l", "/m")], 3)
    );
    for (edits, expected) in [
        ("intelRdt: {closID: x}", "intelRdt"),
        ("hooks: [{hookName: poststop, path: /h}]", "poststop"),
        ("mounts: [{options: [idmap]}]", "idmap"),
        ("deviceNodes: [{path: /dev/absent}]", "cannot find the device"),
        ("]", "cannot read f.yaml"),
    ] {
        assert!(with_cdi(&[&[edits]]).unwrap_err().contains(expected), "{edits}");
    }
    assert!(with_cdi(&[&["", ""]]).unwrap_err().contains("defined in both"));
}
