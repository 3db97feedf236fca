//! Images that cannot be pulled, or that the node cannot run.

use serde_json::json;
use trierarch_api::failures::{CREDENTIALS_REJECTED, OTHER_PLATFORM};
use trierarch_api::json::{items, str_field, texts};

use super::container::Container;
use crate::checks::delays::SLOW_SECONDS;
use crate::checks::rollout;
use crate::finding::{Cause, Finding, Fix};
use crate::snapshot::Query;
use crate::text::{self, between};
use crate::view::View;

const DOCKER_HUB: &str = "docker.io";
/// The host of the repositories that the cluster's catalog lists without one.
const CLUSTER_REGISTRY: &str = "registry.cluster.local";

/// An image name without the parts that are implied for Docker Hub.
#[derive(Clone, Copy, PartialEq)]
struct Name<'a> {
    repository: &'a str,
    /// The tag or the digest.
    version: &'a str,
}

impl<'a> Name<'a> {
    fn parse(text: &'a str) -> Self {
        let text = text.trim_start_matches("docker.io/").trim_start_matches("library/");
        let tagged = text.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
        let (repository, version) = text.split_once('@').or(tagged).unwrap_or((text, "latest"));
        Self { repository, version }
    }

    fn host(self) -> &'a str {
        explicit_host(self.repository).unwrap_or(DOCKER_HUB)
    }
}

fn explicit_host(name: &str) -> Option<&str> {
    Some(name.split_once('/')?.0).filter(|first| first.contains(['.', ':']) || *first == "localhost")
}

pub(super) fn check<'a>(view: &View<'a>, container: Container<'a>) -> Option<Finding> {
    let (image, message) = (container.image(), container.waiting_message());
    let error = message.split_once("ErrImagePull: ").map_or(message, |(_, error)| error);
    let name = Name::parse(image);
    // The status still describes the image that the pod had before it was changed.
    if text::quoted_after(message, "image").is_some_and(|failed| !image.contains('@') && Name::parse(failed) != name) {
        return None;
    }
    if error.contains("no match for platform") {
        return Some(wrong_architecture(view, container, error));
    }
    let finding = if container.waiting_reason() == "ErrImageNeverPull" {
        let fix = container.change(
            view,
            "Let the node pull the image.",
            &json!({"imagePullPolicy": "IfNotPresent"}),
        );
        let summary = format!("image {image:?} is not on the node, and its pull policy is Never");
        container.finding(view, Cause::ImagePullFailed, summary).fixed_by(fix)
    } else {
        failed_pull(view, container, error)?
    };
    let reason = error
        .rsplit_once("failed to resolve reference ")
        .and_then(|(_, rest)| rest.split_once("\": "));
    Some(finding.because(format!(
        "The pull failed: {}",
        reason.map_or(error, |(_, reason)| reason)
    )))
}

fn failed_pull<'a>(view: &View<'a>, container: Container<'a>, error: &str) -> Option<Finding> {
    let (image, name) = (container.image(), Name::parse(container.image()));
    let similar = similar_in_cluster(view, name);
    let is_in_cluster = similar.iter().flatten().any(|known| Name::parse(known) == name);
    let is_denied = error.contains("pull access denied");
    let is_unknown = error.ends_with("not found") || container.waiting_reason() == "InvalidImageName";
    let local = &view.snapshot.caller.images;
    if is_in_cluster && (is_unknown || view.age(&container.pod.created) < SLOW_SECONDS) && !is_denied {
        return None;
    }
    if is_denied && (name.host() != DOCKER_HUB || CREDENTIALS_REJECTED.is_in(error)) {
        return Some(credentials(view, container, error));
    }
    let may_be_misnamed =
        !is_in_cluster && (is_unknown || (name.host() == DOCKER_HUB && error.contains("failed to resolve")));
    if may_be_misnamed && let Some(built) = local.iter().find(|built| Name::parse(built) == name) {
        return Some(not_pushed(view, container, built));
    }
    let pushed = similar.as_deref().unwrap_or_default();
    let near = nearest(name, pushed)
        .or_else(|| nearest(name, local))
        .filter(|_| may_be_misnamed);
    let (cause, problem) = match near {
        Some(_) if !is_unknown && !is_denied => (
            Cause::ImageNotFound,
            format!("is not in the cluster, and the pull from {} fails", name.host()),
        ),
        _ if container.waiting_reason() == "InvalidImageName" => {
            (Cause::ImageNotFound, "has an invalid name".to_owned())
        }
        _ if is_unknown => (Cause::ImageNotFound, "does not exist".to_owned()),
        None if is_denied && container.pod.spec()["imagePullSecrets"].is_array() => {
            return Some(credentials(view, container, error));
        }
        _ if is_denied => (Cause::ImageNotFound, "does not exist or is private".to_owned()),
        _ => (Cause::ImagePullFailed, format!("cannot be pulled from {}", name.host())),
    };
    let fix = match near {
        Some(near) => set_image(view, container, &format!("Use {near}."), near),
        None if cause == Cause::ImageNotFound => {
            other_image(view, container, "Build and push the image, or correct its name.")
        }
        None => other_image(
            view,
            container,
            "Check the nodes' access to the registry, push the image to the cluster, or correct its name.",
        ),
    };
    let listing = (!pushed.is_empty()).then(|| format!("The cluster has {}.", text::list(pushed)));
    let summary = format!("image {image:?} {problem}{}", text::suggestion(near));
    Some(
        container
            .finding(view, cause, summary)
            .because_all(listing)
            .fixed_by(fix),
    )
}

/// Returns the images in the cluster's repository whose name is closest, or `None` if there are none or they are
/// unknown.
fn similar_in_cluster(view: &View<'_>, name: Name<'_>) -> Option<Vec<String>> {
    let read = |path: String| view.document(Query::Json(path), "the cluster's images").found();
    let scored = texts(read("/v2/_catalog".to_owned())?, "repositories").filter_map(|path| {
        let repository = match explicit_host(path) {
            Some(_) => Name::parse(path).repository.to_owned(),
            None => format!("{CLUSTER_REGISTRY}/{path}"),
        };
        Some((repository_distance(name.repository, &repository)?, repository, path))
    });
    let (_, repository, path) = scored.min()?;
    Some(
        texts(read(format!("/v2/{path}/tags/list"))?, "tags")
            .map(|tag| format!("{repository}:{tag}"))
            .collect(),
    )
}

/// Compares the last parts of two names, so that a long common prefix does not make them similar.
fn repository_distance(a: &str, b: &str) -> Option<usize> {
    let [(a_prefix, a), (b_prefix, b)] = [a, b].map(|name| name.rsplit_once('/').unwrap_or(("", name)));
    Some(text::typo_distance(a, b)? + text::typo_distance(a_prefix, b_prefix)?)
}

fn nearest<'a>(name: Name<'_>, images: &'a [String]) -> Option<&'a str> {
    let scored = images.iter().rev().filter_map(|image| {
        let other = Name::parse(image);
        let version = &name.version[..name.version.floor_char_boundary(128)];
        Some((
            (
                repository_distance(name.repository, other.repository)?,
                strsim::osa_distance(version, other.version),
            ),
            image,
        ))
    });
    scored
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, image)| image.as_str())
}

fn not_pushed<'a>(view: &View<'a>, container: Container<'a>, built: &str) -> Finding {
    let fix = Fix::new("Push the image.", view.local_command("push", &[built]));
    let fix = match explicit_host(built) {
        Some(host) => fix.warn(&format!("This uploads the image to {host}.")),
        None => fix,
    };
    let summary = format!(
        "image {:?} is on this machine, but has not been pushed",
        container.image()
    );
    container.finding(view, Cause::ImageNotPushed, summary).fixed_by(fix)
}

fn set_image<'a>(view: &View<'a>, container: Container<'a>, description: &str, image: &str) -> Option<Fix> {
    let workload = view.workload(container.pod);
    let patch = container.change(view, description, &json!({"image": image}))?;
    if workload.kind == "Job" || !container.pod.is_active() {
        return Some(patch);
    }
    let command = view.kubectl(
        &workload.namespace,
        &[
            "set",
            "image",
            &workload.to_string(),
            &format!("{}={image}", container.name),
        ],
    );
    Some(view.with_restart(container.pod, Fix::new(description, command)))
}

fn other_image<'a>(view: &View<'a>, container: Container<'a>, description: &str) -> Option<Fix> {
    rollout::roll_back(view, view.workload(container.pod))
        .or_else(|| Some(set_image(view, container, description, "IMAGE")?.filling(&["IMAGE"])))
}

pub(super) fn wrong_architecture<'a>(view: &View<'a>, container: Container<'a>, error: &str) -> Finding {
    let offered = OTHER_PLATFORM
        .text_after(error)
        .and_then(|rest| rest.split(',').next())
        .or(between(error, ", it has ", "\n"))
        .unwrap_or("another platform");
    let wanted = between(error, "the node is ", ")")
        .or(between(error, ": wanted ", ","))
        .unwrap_or("different");
    let mut architectures = view
        .each("Node", "")
        .filter_map(|node| node.labels.get("kubernetes.io/arch"));
    let fix = match architectures
        .find(|name| offered.split(['/', ',']).any(|part| part == *name) && !wanted.contains(*name))
    {
        Some(name) => view.change_spec(
            container.pod,
            &format!("Run the pods on the {name} nodes."),
            json!({"nodeSelector": {"kubernetes.io/arch": name}}),
        ),
        None => other_image(view, container, &format!("Use an image that is built for {wanted}.")),
    };
    let summary = format!(
        "image {:?} is for {offered}, but the node is {wanted}",
        container.image()
    );
    container
        .finding(view, Cause::ImageArchitecture, summary)
        .because(error)
        .fixed_by(fix)
}

fn credentials<'a>(view: &View<'a>, container: Container<'a>, error: &str) -> Finding {
    const NEW_SECRET: &str = "registry-login";
    let (pod, host) = (container.pod, Name::parse(container.image()).host());
    let secrets: Vec<&str> = items(pod.spec(), "imagePullSecrets")
        .map(|secret| str_field(secret, "name"))
        .filter(|name| text::is_name(name))
        .collect();
    let create = |name: &str| {
        let server = format!("--docker-server={host}");
        view.kubectl(
            &pod.namespace,
            &[
                "create",
                "secret",
                "docker-registry",
                name,
                &server,
                "--docker-username=USERNAME",
                "--docker-password=PASSWORD",
            ],
        )
    };
    let missing = secrets
        .iter()
        .find(|name| view.get("Secret", &pod.namespace, name).is_missing());
    let is_rejected = CREDENTIALS_REJECTED.is_in(error);
    let problem = match missing {
        Some(name) => format!("requires credentials, and the pull Secret {name:?} does not exist"),
        None if is_rejected => format!("rejects the credentials in the Secret {}", text::list(&secrets)),
        None => "requires credentials, and the pod has none for it".to_owned(),
    };
    let fix = match (missing, &secrets[..]) {
        (Some(name), _) => Some(Fix::new("Create the Secret.", create(name))),
        (None, [name]) if is_rejected => {
            let command = format!(
                "{} --dry-run=client -o json | {}",
                create(name),
                view.kubectl(&pod.namespace, &["replace", "-f", "-"])
            );
            Some(
                Fix::new("Store valid credentials.", command)
                    .warn("This overwrites the Secret, including its entries for other registries."),
            )
        }
        _ => {
            let name = format!("{}-{NEW_SECRET}", view.workload(pod).name);
            let entries: Vec<_> = [name.as_str()]
                .iter()
                .chain(&secrets)
                .map(|name| json!({"name": name}))
                .collect();
            let fix = view.change_spec(
                pod,
                "Store the credentials in a Secret, and let the pods use it.",
                json!({"imagePullSecrets": entries}),
            );
            fix.map(|fix| Fix {
                command: format!("{} && {}", create(&name), fix.command),
                ..fix
            })
        }
    };
    let summary = format!("image {:?} cannot be pulled: {host} {problem}", container.image());
    container
        .finding(view, Cause::ImageCredentials, summary)
        .fixed_by(fix.map(|fix| fix.filling(&["USERNAME", "PASSWORD"])))
}
