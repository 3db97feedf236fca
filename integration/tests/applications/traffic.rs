//! Tests of network policies, Ingresses, and Services that are published on the host's loopback address.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, anyhow, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use trierarch_integration::cluster::succeed;

use crate::NODES;
use crate::scenario::{Scenario, eventually, owner, pod};

/// Returns a pod that serves a page on port 8080 (named `http`) and on port 8081, and runs Redis on its default port.
fn web(spec: Value) -> Value {
    let mut web = pod(
        "web",
        "cd /tmp; echo welcome >index.html; redis-server --protected-mode no & httpd -p 8081; exec httpd -f -p 8080",
        spec,
    );
    web["spec"]["containers"][0]["ports"] = json!([{"name": "http", "containerPort": 8080}]);
    web["spec"]["containers"][0]["readinessProbe"] = json!({"httpGet": {"port": 8080}, "periodSeconds": 1});
    web
}

pub(crate) fn policies_apply_to_the_first_packet_and_to_open_connections(scenario: &Scenario<'_>) -> Result<()> {
    let policy = |name: &str, app: &str, mut spec: Value| {
        spec["podSelector"]["matchLabels"]["app"] = app.into();
        scenario.create(
            &format!("networking.k8s.io/v1 NetworkPolicy {name}"),
            json!({"spec": spec}),
        )
    };
    scenario.create("v1 Pod web", web(json!({"nodeName": "n1"})))?;
    scenario.run("expose pod web --port 8080")?;
    for (name, node) in [("near", "n1"), ("far", "n2")] {
        scenario.create(
            &format!("v1 Pod {name}"),
            pod(name, "sleep 999", json!({"nodeName": node})),
        )?;
    }
    scenario.run("wait pods --all --for=condition=Ready --timeout=90s")?;
    let [address, near] = [
        scenario.field("pod web", ".status.podIP")?,
        scenario.field("pod near", ".status.podIP")?,
    ];
    let attempt = |target: &str| format!("timeout 1 wget -qO- {target} 2>/dev/null || echo blocked");
    let reaches = |client: &str, port: u16, outcome| {
        scenario.wait_for_output(
            &format!("exec {client} -- {}", attempt(&format!("{address}:{port}"))),
            outcome,
        )
    };
    scenario.wait_for_output("exec web -- redis-cli ping", "PONG")?;
    scenario.run(&format!(
        "exec far -- redis-cli -h {address} -r 3000 -i 0.1 setex heard 2 open >/dev/null 2>&1 &"
    ))?;
    scenario.wait_for_output("exec web -- redis-cli get heard", "open")?;

    policy(
        "by-label",
        "web",
        json!({"ingress": [{"from": [{"podSelector": {"matchLabels": {"friend": "yes"}}}], "ports": [{"port": "http"}]}]}),
    )?;
    scenario.wait_for_output("exec web -- redis-cli ttl heard", "-2")?;
    reaches("near", 8080, "blocked").and(reaches("far", 8080, "blocked"))?;
    scenario.run("label pod far friend=yes")?;
    reaches("far", 8080, "welcome").and(reaches("far", 8081, "blocked"))?;
    scenario.run("label pod far friend=no --overwrite")?;
    reaches("far", 8080, "blocked")?;
    let namespace = json!({"matchLabels": {"kubernetes.io/metadata.name": scenario.namespace}});
    let far = json!({"namespaceSelector": namespace, "podSelector": {"matchLabels": {"app": "far"}}});
    policy(
        "by-namespace",
        "web",
        json!({"ingress": [{"from": [far], "ports": [{"port": 8080}]}]}),
    )?;
    reaches("far", 8080, "welcome").and(reaches("near", 8080, "blocked"))?;
    let block = json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": [format!("{near}/32")]}});
    policy(
        "by-block",
        "web",
        json!({"ingress": [{"from": [block], "ports": [{"port": 8000, "endPort": 8099}]}]}),
    )?;
    reaches("far", 8081, "welcome").and(reaches("near", 8081, "blocked"))?;

    policy("silent", "new", json!({"policyTypes": ["Egress"]}))?;
    scenario.create(
        "v1 Pod new",
        pod(
            "new",
            &format!("{}; sleep 999", attempt(&format!("{address}:8080"))),
            json!({"nodeName": "n2"}),
        ),
    )?;
    scenario.wait_for_output("logs new", "blocked")?;
    policy("to-web", "new", json!({"egress": [{"to": [{"podSelector": {}}]}]}))?;
    reaches("new", 8080, "welcome")?;
    let by_name = format!("exec new -- {}", attempt("web:8080"));
    scenario.wait_for_output(&by_name, "blocked")?;
    let dns = json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}});
    policy(
        "to-dns",
        "new",
        json!({"egress": [{"to": [dns], "ports": [{"port": 53, "protocol": "UDP"}]}]}),
    )?;
    scenario.wait_for_output(&by_name, "welcome")?;
    scenario.run("delete networkpolicies --all")?;
    reaches("near", 8081, "welcome")?;
    let logs = scenario.cluster.log("n1")? + &scenario.cluster.log("n2")?;
    ensure!(
        !logs.contains("network policies"),
        "a node logged an error about network policies"
    );
    ensure!(
        !logs.contains("Started to watch all pods"),
        "a master refused the watch of a policy's peers"
    );
    Ok(())
}

fn curl(words: &str) -> Result<String> {
    succeed(
        Command::new("curl")
            .args(["-sS", "-m", "20", "--noproxy", "*", "-H", "host: site.test"])
            .args(words.split(' ')),
    )
}

/// Completes the annotations of the Ingress `admin`, which has only `auth-type`, and then changes its class.
fn annotations_take_effect(scenario: &Scenario<'_>) -> Result<()> {
    let annotate = |annotation: &str| {
        scenario.run(&format!(
            "annotate --overwrite ingress admin nginx.ingress.kubernetes.io/{annotation}"
        ))
    };
    let request = |user: &str| curl(&format!("-i -u {user} {}/admin/users", NODES[0]));
    let addresses = || scenario.field("ingress admin", ".status.loadBalancer.ingress[*].ip");
    ensure!(addresses()?.is_empty(), "an Ingress that is not served has an address");
    annotate("rewrite-target=/")?;
    annotate("auth-secret=users")?;
    scenario.wait_for_output("get events", r#"Secret "users" does not exist"#)?;
    scenario.create("v1 Secret users", json!({"stringData": {"auth": "jane:{PLAIN}right"}}))?;
    eventually("welcome", || request("jane:right"))?;
    eventually("401 Unauthorized", || request("jane:wrong"))?;
    for (service, response) in [("absent", "HTTP/1.1 5"), ("web", "welcome")] {
        annotate(&format!("auth-url=http://{service}.{}.svc:16692/", scenario.namespace))?;
        eventually(response, || request("jane:right"))?;
    }
    let set_class = |class: Value| {
        scenario.run(&format!(
            "patch ingress admin --type merge -p {}",
            json!({"spec": {"ingressClassName": class}})
        ))
    };
    set_class(Value::Null)?;
    ensure!(scenario.field("ingress admin", ".spec.ingressClassName")? == "trierarch");
    eventually(NODES[0], addresses)?;
    set_class("other".into())?;
    ensure!(addresses()?.is_empty(), "an Ingress of another class keeps its address");
    scenario.wait_for_output("get events", r#"IngressClass "other" does not exist"#)
}

/// The other namespace has no Service, so every request that reaches its Ingress gets status 503.
fn another_namespace_cannot_take_the_host(scenario: &Scenario<'_>) -> Result<()> {
    let other = Scenario {
        cluster: scenario.cluster,
        namespace: format!("{}-other", scenario.namespace),
    };
    other.run(&format!("create namespace {}", other.namespace))?;
    other.run("create ingress exact --rule site.test/=none:80 --rule other.test/*=none:80")?;
    other.wait_for_output(
        "get events",
        &format!("belongs to the namespace {}", scenario.namespace),
    )?;
    eventually("503", || {
        curl(&format!("--request-target http://other.test/ {}", NODES[0]))
    })?;
    ensure!(curl(NODES[0])?.contains("welcome"), "another namespace took the host");
    scenario.run(&format!(
        "annotate ingress site trierarch.io/share-hosts-with={}",
        other.namespace
    ))?;
    eventually("503", || curl(NODES[0]))?;
    other.run(&format!("delete namespace {} --wait=false", other.namespace))?;
    scenario.run("annotate ingress site trierarch.io/share-hosts-with-")?;
    NODES.iter().try_for_each(|node| eventually("welcome", || curl(node)))
}

pub(crate) fn a_site_stays_available_during_rollout_scaling_and_drain(scenario: &Scenario<'_>) -> Result<()> {
    scenario.create(
        "apps/v1 StatefulSet db",
        owner(
            pod(
                "db",
                "exec redis-server --protected-mode no --save ''",
                json!({"nodeName": "n1"}),
            ),
            json!({}),
        ),
    )?;
    scenario.create(
        "v1 Service db",
        json!({"spec": {"selector": {"app": "db"}, "ports": [{"port": 6379}]}}),
    )?;
    scenario.wait_for_output("exec db-0 -- redis-cli set page welcome", "OK")?;
    // each page comes from the database
    let script = r#"mkdir /tmp/cgi-bin; cd /tmp/cgi-bin; cat >index.cgi <<'END'
#!/bin/sh
page=$(redis-cli -h "$DB_SERVICE_HOST" get page) || printf 'Status: 500 No database\r\n'
printf 'Content-Type: text/plain\r\n\r\n%s\n' "$page"
END
        chmod +x index.cgi; exec httpd -f -p 8080 -h /tmp"#;
    let mut template = web(json!({}));
    template["spec"]["containers"][0]["command"][2] = script.into();
    template["spec"]["terminationGracePeriodSeconds"] = 3.into();
    scenario.create("apps/v1 Deployment web", owner(template, json!({"replicas": 2})))?;
    scenario.run("expose deployment web --type LoadBalancer --port 16692 --target-port http")?;
    scenario.run("create ingress site --rule site.test/*=web:16692,tls=site")?;
    scenario.wait_for_output("get events", r#"Secret "site": the Secret does not exist"#)?;
    let self_signed = rcgen::generate_simple_self_signed(["site.test".to_owned()])?;
    scenario.create(
        "v1 Secret site",
        json!({"stringData": {"tls.crt": self_signed.cert.pem(), "tls.key": self_signed.signing_key.serialize_pem()}}),
    )?;
    ["ingress", "services"]
        .iter()
        .try_for_each(|kind| scenario.wait_for_output(&format!("get {kind}"), &NODES.join(",")))?;
    let node_port = format!(
        "127.0.0.1:{}",
        scenario.field("service web", ".spec.ports[0].nodePort")?
    );
    for target in [
        NODES[0],
        &format!("-k --resolve site.test:443:{} https://site.test", NODES[1]),
        "127.0.0.1:16692",
        &node_port,
    ] {
        eventually("welcome", || curl(target))?;
    }
    scenario.run("create ingress admin --rule site.test/admin*=web:16692 --annotation nginx.ingress.kubernetes.io/auth-type=basic")?;
    scenario.wait_for_output(
        "get events",
        "annotation nginx.ingress.kubernetes.io/auth-type restricts access",
    )?;
    for path in ["admin/users", "%61dmin"] {
        eventually("403 Forbidden", || curl(&format!("{}/{path}", NODES[0])))?;
    }
    annotations_take_effect(scenario)?;
    scenario.run("delete ingress admin")?;
    another_namespace_cannot_take_the_host(scenario)?;
    scenario.signal("n1", "node-ingress", Signal::SIGKILL)?;
    eventually("welcome", || curl(NODES[0]))?;

    scenario.rolled_out("deployment/web")?;
    scenario.run("create pdb web --selector app=web --min-available 2")?;
    scenario.wait_for_output(
        "drain n1 n2 --dry-run=server --timeout=1s",
        "would violate the pod's disruption budget",
    )?;
    no_request_fails_during_changes(scenario)?;
    scenario.run("delete ingress site")?;
    eventually("no node-ingress runs", || {
        scenario
            .signal("n1", "node-ingress", Signal::SIGCONT)
            .map(|()| String::new())
    })
}

/// Sends requests to the site while its agent is killed and its Deployment is restarted, scaled and drained.
fn no_request_fails_during_changes(scenario: &Scenario<'_>) -> Result<()> {
    let is_done = AtomicBool::new(false);
    let send_requests = || {
        let rounds = (0..2000).take_while(|_| !is_done.load(Ordering::Relaxed));
        rounds
            .map(|_| {
                curl(&format!(
                    "--fail --fail-early --rate 100/s {{{}}}/?[1-10]",
                    NODES.join(",")
                ))
                .map(|pages| pages.matches("welcome").count())
            })
            .sum::<Result<usize>>()
    };
    std::thread::scope(|scope| {
        let client = scope.spawn(send_requests);
        let changes = [
            "rollout restart deployment/web",
            "scale deployment/web --replicas 4",
            "drain n2 --timeout=90s",
            "uncordon n2",
            "scale deployment/web --replicas 1",
        ];
        let changed = scenario.signal("n1", "agent", Signal::SIGKILL).and_then(|()| {
            changes
                .iter()
                .try_for_each(|change| scenario.run(change).and_then(|_| scenario.rolled_out("deployment/web")))
        });
        is_done.store(true, Ordering::Relaxed);
        println!(
            "     {} requests, none failed",
            client.join().map_err(|_panic| anyhow!("the client panicked"))??
        );
        changed
    })
}
