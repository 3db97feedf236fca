//! Builds the ephemeral container, the pod copy or the node's pod.

use anyhow::{Context as _, anyhow, ensure};
use serde_json::{Value, json};
use trierarch_api::json::{has, items, items_mut, push, str_field, unset};
use trierarch_api::merge::strategic;

use super::args::{Args, pairs};
use super::profile::Profile;
use crate::{pods, three_way};

/// Everything that the user has specified.
pub(super) struct Planner<'a> {
    pub(super) args: &'a Args,
    pub(super) profile: Profile,
    /// The content of `--custom`.
    pub(super) custom: Option<Value>,
}

pub(super) struct Plan {
    /// The new pod, or the patch that adds the ephemeral container.
    pub(super) body: Value,
    /// The debug container. A copy that only changes images has none.
    pub(super) container: Option<Value>,
}

impl Planner<'_> {
    pub(super) fn ephemeral(&self, pod: &Value, name: &str) -> anyhow::Result<Plan> {
        ensure!(
            pods::container_names(pod).iter().all(|existing| existing != name),
            "the pod already has a container named {name:?}: choose another name, or use kubectl attach"
        );

        let mut container = new_container(name);
        self.configure(&mut container)?;
        if let Some(target) = &self.args.target {
            container["targetContainerName"] = json!(target);
        }

        // Without an order, a patch puts new items first.
        let mut body = json!({"spec": {"ephemeralContainers": [container]}});
        if has(&pod["spec"], "ephemeralContainers") {
            let all = items(&pod["spec"], "ephemeralContainers").chain([&container]);
            body["spec"]["$setElementOrder/ephemeralContainers"] =
                all.map(|each| json!({"name": each["name"]})).collect();
        }
        Ok(Plan {
            body,
            container: Some(container),
        })
    }

    pub(super) fn on_node(&self, node: &str, pod_name: &str, name: &str) -> anyhow::Result<Plan> {
        let mut spec = json!({"nodeName": node, "restartPolicy": "Never", "tolerations": [{"operator": "Exists"}]});
        let mut container = new_container(name);
        self.apply_flags(&mut container)?;
        self.profile.apply_on_node(&mut spec, &mut container);
        self.apply_custom(&mut container)?;
        spec["containers"] = json!([container]);

        let metadata = json!({"name": pod_name, "labels": {"app.kubernetes.io/managed-by": "kubectl-debug"}});
        Ok(Plan {
            body: new_pod(&metadata, &spec),
            container: Some(container),
        })
    }

    pub(super) fn copy(&self, pod: &Value, name: &str) -> anyhow::Result<Plan> {
        let args = self.args;
        let is_legacy = self.profile == Profile::Legacy;
        let only_sets_images = args.image.is_none() && list_with(&pod["spec"], name).is_none();
        let keeps_all = is_legacy || only_sets_images;

        let mut metadata = json!({"name": args.copy_to});
        for (field, is_kept) in [
            ("labels", only_sets_images || (args.keep_labels && !is_legacy)),
            ("annotations", args.keep_annotations || keeps_all),
        ] {
            if is_kept && has(&pod["metadata"], field) {
                metadata[field] = pod["metadata"][field].clone();
            }
        }

        let mut spec = self.copy_spec(pod, keeps_all)?;
        let list = list_with(&spec, name);
        if list.is_none() && args.image.is_some() {
            push(&mut spec, "containers", new_container(name));
        }

        let mut container = None;
        for found in items_mut(&mut spec, list.unwrap_or("containers")).filter(|each| each["name"] == name) {
            self.configure(found)?;
            container = Some(found.clone());
        }
        ensure!(
            container.is_some() || !args.set_image.is_empty(),
            "you must specify image when creating new container"
        );

        let shares_by_default = container.is_some() && !is_legacy && !has(&spec, "shareProcessNamespace");
        if let Some(shares) = args.share_processes.or(shares_by_default.then_some(true)) {
            spec["shareProcessNamespace"] = json!(shares);
        }
        Ok(Plan {
            body: new_pod(&metadata, &spec),
            container,
        })
    }

    fn copy_spec(&self, pod: &Value, keeps_all: bool) -> anyhow::Result<Value> {
        let args = self.args;
        let mut spec = pod["spec"].clone();
        unset(&mut spec, "ephemeralContainers");
        keep_if(args.same_node, &mut spec, "nodeName");
        keep_if(args.keep_init_containers || keeps_all, &mut spec, "initContainers");

        let images = pairs(&args.set_image)?;
        for container in items_mut(&mut spec, "containers") {
            keep_if(args.keep_liveness || keeps_all, container, "livenessProbe");
            keep_if(args.keep_readiness || keeps_all, container, "readinessProbe");
            keep_if(args.keep_startup || keeps_all, container, "startupProbe");
            if let Some(image) = images.get(str_field(container, "name")).or_else(|| images.get("*")) {
                container["image"] = json!(image);
            }
        }
        Ok(spec)
    }

    fn configure(&self, container: &mut Value) -> anyhow::Result<()> {
        self.apply_flags(container)?;
        self.profile.apply(container);
        self.apply_custom(container)
    }

    fn apply_flags(&self, container: &mut Value) -> anyhow::Result<()> {
        let args = self.args;
        if !args.command.is_empty() {
            let field = if args.arguments_only { "args" } else { "command" };
            unset(container, "args");
            container[field] = json!(args.command);
        }
        if !args.env.is_empty() {
            container["env"] = pairs(&args.env)?
                .into_iter()
                .map(|(name, value)| json!({"name": name, "value": value}))
                .collect();
        }

        for (field, value) in [("image", &args.image), ("imagePullPolicy", &args.image_pull_policy)] {
            if let Some(value) = value {
                container[field] = json!(value);
            }
        }
        for (field, is_set) in [("stdin", args.stdin), ("tty", args.tty)] {
            container[field] = json!(is_set);
            keep_if(is_set, container, field);
        }
        Ok(())
    }

    fn apply_custom(&self, container: &mut Value) -> anyhow::Result<()> {
        let Some(mut custom) = self.custom.clone() else {
            return Ok(());
        };
        custom["name"] = container["name"].clone();

        let schema = three_way::schema_of("", "v1", "Pod").context("the schema of pods is missing")?;
        let in_pod = |container: &Value| json!({"spec": {"containers": [container]}});
        let merged = strategic::apply(&schema, &in_pod(container), &in_pod(&custom))
            .map_err(|error| anyhow!("cannot apply the custom profile: {}", error.message))?;
        container.clone_from(&merged["spec"]["containers"][0]);
        Ok(())
    }
}

/// Returns the field of a pod's spec that lists the container.
fn list_with(spec: &Value, name: &str) -> Option<&'static str> {
    ["containers", "initContainers"]
        .into_iter()
        .find(|list| items(spec, list).any(|each| each["name"] == name))
}

fn new_container(name: &str) -> Value {
    json!({"name": name, "terminationMessagePolicy": "File"})
}

fn new_pod(metadata: &Value, spec: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
}

fn keep_if(is_kept: bool, object: &mut Value, field: &str) {
    if !is_kept {
        unset(object, field);
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn parse(flags: &str) -> Args {
        Line::try_parse_from(["debug", "web"].into_iter().chain(flags.split(' ')))
            .unwrap()
            .args
    }

    fn planner(args: &Args) -> Planner<'_> {
        Planner {
            args,
            profile: args.validate().unwrap(),
            custom: None,
        }
    }

    fn pod() -> Value {
        let container = json!({"name": "web", "image": "web:1", "livenessProbe": {}});
        json!({"metadata": {"labels": {"app": "web"}}, "spec": {"nodeName": "n1", "containers": [container]}})
    }

    #[test]
    fn a_copy_with_a_debug_container_has_no_labels_or_probes() {
        let plan = planner(&parse("--copy-to=trial --image=alpine"))
            .copy(&pod(), "shell")
            .unwrap();

        assert_eq!(plan.body["metadata"], json!({"name": "trial"}));
        assert_eq!(
            plan.body["spec"]["containers"][0],
            json!({"name": "web", "image": "web:1"})
        );
    }

    #[test]
    fn a_copy_that_only_sets_images_keeps_its_labels_and_probes() {
        let plan = planner(&parse("--copy-to=trial --set-image=*=web:2"))
            .copy(&pod(), "shell")
            .unwrap();

        assert_eq!(plan.body["metadata"]["labels"], json!({"app": "web"}));
        assert_eq!(
            plan.body["spec"],
            json!({"containers": [{"name": "web", "image": "web:2", "livenessProbe": {}}]})
        );
    }

    #[test]
    fn a_custom_profile_is_merged_into_the_built_in_one() {
        let args = parse("--image=alpine --env=A=1,2");
        let custom = Some(json!({"securityContext": {"runAsUser": 0}}));
        let planner = Planner {
            custom,
            ..planner(&args)
        };
        let container = planner.ephemeral(&pod(), "shell").unwrap().container.unwrap();

        assert_eq!(container["env"], json!([{"name": "A", "value": "1,2"}]));
        assert_eq!(
            container["securityContext"],
            json!({"runAsUser": 0, "capabilities": {"add": ["SYS_PTRACE"]}})
        );
        assert!(planner.ephemeral(&pod(), "web").is_err());
    }

    #[test]
    fn the_profile_decides_on_access_to_the_node() {
        for (profile, expected) in [
            ("general", [true, true]),
            ("netadmin", [true, false]),
            ("restricted", [false, false]),
        ] {
            let args = parse(&format!("--image=alpine --profile={profile}"));
            let pod = planner(&args).on_node("n1", "trial", "shell").unwrap().body;

            assert_eq!(
                ["hostPID", "volumes"].map(|field| has(&pod["spec"], field)),
                expected,
                "{profile}"
            );
        }
    }
}
