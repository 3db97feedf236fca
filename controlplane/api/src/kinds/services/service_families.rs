//! Defaults and validates a Service's cluster IPs and IP families for a cluster that has only IPv4.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::values::json::{count, has, set, str_field, texts};
use crate::values::names;
use crate::values::problem::{Path, Problems};

const FAMILIES: &[&str] = &["IPv4", "IPv6"];
const POLICIES: &[&str] = &["PreferDualStack", "RequireDualStack", "SingleStack"];

/// Completes `ipFamilyPolicy` and `ipFamilies` before an address is allocated. `before` is the stored spec, or null.
///
/// # Errors
/// Returns the errors of the first step that finds any. Like Kubernetes, the API server reports them without validating
/// the rest of the Service.
pub fn settle_families(spec: &mut Value, before: &Value) -> Result<(), Problems> {
    if spec["type"] == "ExternalName" {
        return Ok(());
    }
    let any_family = allows_any_family(spec);
    if !has(spec, "ipFamilyPolicy") {
        let default = if any_family { "RequireDualStack" } else { "SingleStack" };
        set(
            spec,
            "ipFamilyPolicy",
            before["ipFamilyPolicy"].as_str().unwrap_or(default),
        );
    }
    let fields = ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"];
    if any_family == allows_any_family(before) && fields.iter().all(|field| spec[field] == before[field]) {
        return Ok(());
    }
    step(|problems| validate(spec, problems))?;
    let is_single = spec["ipFamilyPolicy"] == "SingleStack";
    if is_single && count(spec, "ipFamilies") > 1 && spec["ipFamilies"] == before["ipFamilies"] {
        set(spec, "ipFamilies", json!([before["ipFamilies"][0]]));
    }
    step(|problems| validate_policy(spec, before, problems))?;
    if !any_family {
        step(|problems| require_ipv4(spec, problems))?;
    }
    let order = if spec["ipFamilies"][0] == "IPv6" {
        ["IPv6", "IPv4"]
    } else {
        ["IPv4", "IPv6"]
    };
    set(
        spec,
        "ipFamilies",
        if any_family && !is_single {
            &order[..]
        } else {
            &order[..1]
        },
    );
    Ok(())
}

fn step(check: impl FnOnce(&mut Problems)) -> Result<(), Problems> {
    let mut problems = Problems::default();
    check(&mut problems);
    if problems.is_empty() { Ok(()) } else { Err(problems) }
}

/// Returns whether the Service needs no address of the cluster, either for itself or for its endpoints.
fn allows_any_family(spec: &Value) -> bool {
    spec["clusterIP"] == "None" && count(spec, "selector") == 0
}

fn field(name: &str) -> Path {
    Path::new("spec").child(name)
}

fn family_of(address: &str) -> &'static str {
    if address.contains(':') { "IPv6" } else { "IPv4" }
}

/// Validates the fields without regard to the families that the cluster has.
pub(crate) fn validate(spec: &Value, problems: &mut Problems) {
    let (path, list) = (field("clusterIPs"), &spec["clusterIPs"]);
    match (str_field(spec, "clusterIP"), list[0].as_str()) {
        ("", None) => {}
        ("", Some(_)) => problems.invalid(&path, list.clone(), "must be empty when `clusterIP` is not specified"),
        (_, None) => problems.required(&path, ""),
        (single, Some(first)) if single == first => {}
        _ => problems.invalid(&path, list.clone(), "first value must match `clusterIP`"),
    }
    let mut seen = BTreeSet::new();
    for (index, family) in texts(spec, "ipFamilies").enumerate() {
        if !FAMILIES.contains(&family) {
            problems.not_supported(&field("ipFamilies").index(index), family, FAMILIES);
        }
        if !seen.insert(family) {
            problems.duplicate(&field("ipFamilies").index(index), family);
        }
    }
    if let Some(policy) = spec["ipFamilyPolicy"]
        .as_str()
        .filter(|policy| !POLICIES.contains(policy))
    {
        problems.not_supported(&field("ipFamilyPolicy"), policy, POLICIES);
    }
    if *list != json!(["None"]) {
        validate_addresses(spec, problems);
    }
}

fn validate_addresses(spec: &Value, problems: &mut Problems) {
    let (path, addresses) = (field("clusterIPs"), Vec::from_iter(texts(spec, "clusterIPs")));
    for (index, address) in addresses.iter().enumerate() {
        match (index, *address) {
            (0, "None") => problems.invalid(&path, &addresses[..], "'None' must be the first and only value"),
            _ => problems.all_invalid(&path.index(index), *address, names::ip(address)),
        }
    }
    if addresses.len() > 2 {
        problems.invalid(&path, &addresses[..], "may only hold up to 2 values");
    }
    if addresses.iter().any(|address| !names::ip(address).is_empty()) {
        return;
    }
    if addresses.len() > 1
        && addresses
            .iter()
            .all(|address| family_of(address) == family_of(addresses[0]))
    {
        problems.invalid(
            &path,
            &addresses[..],
            "may specify no more than one IP for each IP family",
        );
    }
    for (index, (address, family)) in addresses.iter().zip(texts(spec, "ipFamilies")).enumerate() {
        if FAMILIES.contains(&family) && family != family_of(address) {
            let why = format!("expected an {family} value as indicated by `ipFamilies[{index}]`");
            problems.invalid(&path.index(index), *address, why);
        }
    }
}

fn validate_policy(spec: &Value, before: &Value, problems: &mut Problems) {
    let (path, policy) = (field("ipFamilyPolicy"), str_field(spec, "ipFamilyPolicy"));
    if policy != "SingleStack" && (1..count(before, "ipFamilies")).contains(&count(spec, "ipFamilies")) {
        problems.invalid(
            &path,
            policy,
            "must be 'SingleStack' to release the secondary IP family",
        );
    }
    for (list, what) in [("clusterIPs", "cluster IPs"), ("ipFamilies", "IP families")] {
        if policy == "SingleStack" && count(spec, list) == 2 {
            let why = format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {what} are specified");
            problems.invalid(&path, policy, why);
        }
    }
    for (index, address) in texts(spec, "clusterIPs").enumerate().skip(count(spec, "ipFamilies")) {
        if family_of(address) == "IPv6" {
            let why = "IPv6 is not configured on this cluster";
            problems.invalid(&field("clusterIPs").index(index), spec["clusterIPs"].clone(), why);
        }
    }
}

fn require_ipv4(spec: &Value, problems: &mut Problems) {
    if spec["ipFamilyPolicy"] == "RequireDualStack" {
        let why = "this cluster is not configured for dual-stack services";
        problems.invalid(&field("ipFamilyPolicy"), "RequireDualStack", why);
    }
    if let Some(index) = texts(spec, "ipFamilies").position(|family| family == "IPv6") {
        problems.invalid(
            &field("ipFamilies").index(index),
            "IPv6",
            "not configured on this cluster",
        );
    }
}
