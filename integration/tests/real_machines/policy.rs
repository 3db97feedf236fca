//! A NetworkPolicy with a pod as its peer, for checking that it is enforced during an upgrade.

use anyhow::Result;

use crate::kubectl;
use crate::lan::{retry_on, run_on};

const POLICY: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: guarded}, spec: {
    podSelector: {matchLabels: {run: guarded}}, ingress: [{from: [{podSelector: {matchLabels: {admitted: pod}}}]}]}}";

/// Starts the pod `guarded` on m2 and the pod `client` on m4, and creates the policy.
pub(crate) fn create() -> Result<()> {
    for (name, node) in [("guarded", "m2"), ("client", "m4")] {
        let overrides = format!(r#"{{"spec": {{"nodeName": "{node}"}}}}"#);
        let run = format!("run {name} --image hello:1 --env POLICY_ROLE={name} --overrides '{overrides}'");
        run_on(1, &kubectl(&run))?;
        run_on(
            1,
            &kubectl(&format!("wait pod/{name} --for condition=Ready --timeout 90s")),
        )?;
    }
    run_on(1, &format!("echo '{POLICY}' | {}", kubectl("create -f -")))?;
    follows_the_clients_label()
}

/// Checks that the client can connect only while it has the label that the policy admits.
pub(crate) fn follows_the_clients_label() -> Result<()> {
    let address = retry_on(1, &kubectl("get pod guarded -o 'jsonpath={.status.podIP}'"))?;
    let find_client = "pid=$(grep -lsxz POLICY_ROLE=client /proc/[0-9]*/environ | cut -d/ -f3 | sed -n 1p || true)";
    let connect = format!(
        "nsenter --target $pid --net timeout 2 bash -c 'exec 3<>/dev/tcp/{}/8080'",
        address.trim()
    );
    for (label, negation) in [("pod", ""), ("no", "!")] {
        retry_on(1, &kubectl(&format!("label --overwrite pod client admitted={label}")))?;
        retry_on(4, &format!("{find_client}; test -n \"$pid\"; {negation} {connect}"))?;
    }
    Ok(())
}
