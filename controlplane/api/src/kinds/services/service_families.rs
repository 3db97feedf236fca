//! Defaults and validates a Service's cluster IPs and IP families.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use trierarch_primitives::ip::Family;

use crate::values::json::{count, has, set, str_field, texts};
use crate::values::names;
use crate::values::problem::{Path, Problems};

const FAMILIES: &[&str] = &["IPv4", "IPv6"];
const POLICIES: &[&str] = &["PreferDualStack", "RequireDualStack", "SingleStack"];

/// Completes `ipFamilyPolicy` and `ipFamilies` before an address is allocated. `before` is the stored spec, or null.
/// `cluster` lists the families of the cluster, the primary one first.
///
/// # Errors
/// Returns the errors of the first step that finds any. Like Kubernetes, the API server reports them without validating
/// the rest of the Service.
pub fn settle_families_in(cluster: &[Family], spec: &mut Value, before: &Value) -> Result<(), Problems> {
    let is_unchanged = |spec: &Value| {
        let fields = ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"];
        fields.iter().all(|field| spec[field] == before[field])
    };
    let prefers_both = before["ipFamilyPolicy"] == "PreferDualStack";
    // An unrelated update must not give a Service the family that the cluster has gained since.
    if spec["type"] == "ExternalName" || (prefers_both && spec["type"] == before["type"] && is_unchanged(spec)) {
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
    let is_dual_stack = cluster.len() > 1;
    if any_family == allows_any_family(before) && is_unchanged(spec) && !(prefers_both && is_dual_stack) {
        return Ok(());
    }
    step(|problems| validate(spec, problems))?;
    let is_single = spec["ipFamilyPolicy"] == "SingleStack";
    for list in ["clusterIPs", "ipFamilies"] {
        if is_single && count(spec, list) > 1 && spec[list] == before[list] {
            set(spec, list, json!([before[list][0]]));
        }
    }
    let cluster = Vec::from_iter(cluster.iter().map(|family| family.name()));
    step(|problems| validate_policy(&cluster, spec, before, problems))?;
    if !any_family {
        step(|problems| require_configured(&cluster, spec, problems))?;
    }
    let primary = spec["ipFamilies"][0]
        .as_str()
        .or_else(|| addresses(spec).next().map(family_of));
    let mut families = FAMILIES.to_vec();
    if primary.or(cluster.first().copied()) == Some("IPv6") {
        families.reverse();
    }
    if is_single || !(any_family || is_dual_stack) {
        families.truncate(1);
    }
    set(spec, "ipFamilies", families);
    Ok(())
}

fn addresses(spec: &Value) -> impl Iterator<Item = &str> {
    texts(spec, "clusterIPs").filter(|address| *address != "None")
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

fn validate_policy(cluster: &[&str], spec: &Value, before: &Value, problems: &mut Problems) {
    let (path, policy) = (field("ipFamilyPolicy"), str_field(spec, "ipFamilyPolicy"));
    for (list, what) in [("clusterIPs", "cluster IP"), ("ipFamilies", "IP family")] {
        if policy != "SingleStack" && (1..count(before, list)).contains(&count(spec, list)) {
            problems.invalid(
                &path,
                policy,
                format!("must be 'SingleStack' to release the secondary {what}"),
            );
        }
    }
    for (list, what) in [("clusterIPs", "cluster IPs"), ("ipFamilies", "IP families")] {
        if policy == "SingleStack" && count(spec, list) == 2 {
            let why = format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {what} are specified");
            problems.invalid(&path, policy, why);
        }
    }
    for (index, address) in addresses(spec).enumerate().skip(count(spec, "ipFamilies")) {
        if !cluster.contains(&family_of(address)) {
            let why = format!("{} is not configured on this cluster", family_of(address));
            problems.invalid(&field("clusterIPs").index(index), spec["clusterIPs"].clone(), why);
        }
    }
}

fn require_configured(cluster: &[&str], spec: &Value, problems: &mut Problems) {
    if spec["ipFamilyPolicy"] == "RequireDualStack" && cluster.len() < 2 {
        let why = "this cluster is not configured for dual-stack services";
        problems.invalid(&field("ipFamilyPolicy"), "RequireDualStack", why);
    }
    for (index, family) in texts(spec, "ipFamilies").enumerate() {
        if !cluster.contains(&family) {
            problems.invalid(
                &field("ipFamilies").index(index),
                family,
                "not configured on this cluster",
            );
        }
    }
}

/// Checks that an update at most adds or releases the secondary address and family.
pub(crate) fn validate_update(after: &Value, before: &Value, problems: &mut Problems) {
    const WHY: &str = "may not change once set";
    if before["type"] == "ExternalName" || after["type"] == "ExternalName" {
        return;
    }
    let (old_ip, new_ip) = (str_field(before, "clusterIP"), str_field(after, "clusterIP"));
    let list = || Value::from_iter(texts(after, "clusterIPs").filter(|_| !new_ip.is_empty()));
    if !old_ip.is_empty() && old_ip != new_ip {
        problems.invalid(&field("clusterIPs").index(0), list(), WHY);
    }
    if [before, after].map(|spec| count(spec, "clusterIPs")) == [2, 2]
        && before["clusterIPs"][1] != after["clusterIPs"][1]
    {
        problems.invalid(&field("clusterIPs").index(1), list(), WHY);
    }
    let families = [before, after].map(|spec| spec["ipFamilies"][0].as_str());
    if old_ip != "None" && new_ip != "None" && matches!(families, [Some(old), Some(new)] if old != new) {
        // Kubernetes shows the addresses if the number of families changes too.
        let is_resized = count(before, "ipFamilies") != count(after, "ipFamilies");
        let shown = if is_resized {
            list()
        } else {
            after["ipFamilies"].clone()
        };
        problems.invalid(&field("ipFamilies").index(0), shown, WHY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use Family::{V4, V6};

    /// Reads `POLICY FAMILIES ADDRESSES`, where `-` omits a field.
    fn spec(text: &str) -> Value {
        let mut spec = json!({"type": "ClusterIP", "selector": {"a": "b"}});
        for (field, word) in ["ipFamilyPolicy", "ipFamilies", "clusterIPs"]
            .into_iter()
            .zip(text.split(' '))
        {
            match (field, word) {
                (_, "-") => {}
                ("ipFamilyPolicy", _) => spec[field] = json!(format!("{word}Stack")),
                _ => spec[field] = word.split(',').collect(),
            }
        }
        spec["clusterIP"] = spec["clusterIPs"][0].clone();
        spec
    }

    fn check(cluster: &[Family], before: &Value, given: &str, expected: Result<&str, &str>) {
        let mut after = spec(given);
        let outcome = settle_families_in(cluster, &mut after, before)
            .and_then(|()| step(|problems| validate_update(&after, before, problems)));
        match (outcome, expected) {
            (Ok(()), Ok(expected)) => assert_eq!(after, spec(expected), "{given}"),
            (Err(found), Err(text)) if found.0.iter().any(|problem| problem.to_string().contains(text)) => {}
            (outcome, _) => panic!("{given}: {outcome:?}"),
        }
    }

    #[test]
    fn a_new_service_gets_the_families_of_its_request_or_of_the_cluster() {
        for (cluster, given, expected) in [
            (&[V6][..], "-", Ok("Single IPv6")),
            (&[V6], "PreferDual", Ok("PreferDual IPv6")),
            (&[V6], "- - None", Ok("Single IPv6 None")),
            (&[V6], "RequireDual", Err("not configured for dual-stack")),
            (&[V6], "- IPv4", Err("ipFamilies[0]")),
            (&[V6], "- - 10.0.0.1", Err("IPv4 is not configured")),
            (&[V6, V4], "PreferDual", Ok("PreferDual IPv6,IPv4")),
            (&[V4, V6], "-", Ok("Single IPv4")),
            (&[V4, V6], "RequireDual - fd00::1", Ok("RequireDual IPv6,IPv4 fd00::1")),
            (&[V4, V6], "- IPv4,IPv6", Err("multiple IP families")),
        ] {
            check(cluster, &Value::Null, given, expected);
        }
    }

    #[test]
    fn an_update_adds_or_releases_only_the_secondary_family() {
        let (single, older) = ("Single IPv4 10.0.0.1", "PreferDual IPv4 10.0.0.1");
        let dual = "PreferDual IPv4,IPv6 10.0.0.1,fd00::1";
        for (before, given, expected) in [
            (older, older, Ok(older)),
            (older, "PreferDual - 10.0.0.1", Ok("PreferDual IPv4,IPv6 10.0.0.1")),
            (single, older, Ok("PreferDual IPv4,IPv6 10.0.0.1")),
            (single, "Single IPv6 fd00::1", Err("ipFamilies[0]")),
            (dual, "Single IPv4,IPv6 10.0.0.1,fd00::1", Ok(single)),
            (dual, older, Err("release the secondary cluster IP")),
            (dual, "- - 10.0.0.1,fd00::2", Err("clusterIPs[1]")),
            ("Single IPv4 None", "- IPv6 None", Ok("Single IPv6 None")),
        ] {
            check(&[V4, V6], &spec(before), given, expected);
        }
    }
}
