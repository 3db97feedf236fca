//! The table of all keys under `trierarch.io` on API objects, in the order of the reference page.

use super::key::{Format, Key, Rejection, Section, Treatment, Usage};

/// Declares a constant for each key, and `KEYS` with all entries. Omitted fields are those of [`Key::PLAIN`].
macro_rules! keys {
    ($($section:ident { $($constant:ident = $name:expr => { $($field:ident: $value:expr,)* })* })*) => {
        $($(pub const $constant: &str = $name;)*)*

        /// All entries.
        pub const KEYS: &[Key] = &[
            $($(Key { name: $constant, section: Section::$section, $($field: $value,)* ..Key::PLAIN },)*)*
        ];
    };
}

keys! {
    Settings {
        FAILOVER = "trierarch.io/failover" => {
            kinds: &["Pod"],
            format: Format::Failover,
            writer: "User",
            meaning: "`automatic` opts in to [failover](../../decisions/fencing.md).",
        }
        SCALE_TO_ZERO_AFTER = "trierarch.io/scale-to-zero-after" => {
            kinds: &["Deployment"],
            format: Format::IdleTime,
            rejection: Rejection::Always,
            treatment: Treatment::StartsPods,
            writer: "User",
            meaning: "The idle time before it [scales to zero](../guides/scale-to-zero.md), such as `15m`",
        }
        SCALE_TO_ZERO_WRITES_REPLICAS = "trierarch.io/scale-to-zero-writes-replicas" => {
            kinds: &["Deployment"],
            format: Format::Boolean,
            rejection: Rejection::Always,
            treatment: Treatment::StartsPods,
            writer: "User",
            meaning: "`true` sets `spec.replicas` to 0 while it is idle.",
        }
        SHARE_HOSTS_WITH = "trierarch.io/share-hosts-with" => {
            kinds: &["Ingress"],
            format: Format::List,
            writer: "User",
            meaning: "The namespaces that may use its hosts, separated by commas, or `*`",
        }
        SHARE_WITH = "trierarch.io/share-with" => {
            kinds: &["Service"],
            format: Format::List,
            writer: "User",
            meaning: "The namespaces whose Ingresses may publish it, separated by commas, or `*`",
        }
        BACKUP_EXCLUDE = "backup.trierarch.io/exclude" => {
            kinds: &[],
            usage: Usage::AnnotationOrLabel,
            format: Format::Boolean,
            writer: "User",
            meaning: "`true` leaves it out of [backups](../guides/backups.md), a claim with its data.",
        }
        FREEZE_TIMEOUT = "backup.trierarch.io/freeze-timeout" => {
            kinds: &["Pod"],
            format: Format::Timeout,
            writer: "User",
            meaning: "The longest pause for a backup: `5s` by default, at most `60s`",
        }
        PRE_HOOK_COMMAND = "pre.hook.backup.trierarch.io/command" => {
            kinds: &["Pod"],
            writer: "User",
            meaning: "A command to run before the pause for a backup",
        }
        PRE_HOOK_CONTAINER = "pre.hook.backup.trierarch.io/container" => {
            kinds: &["Pod"],
            writer: "User",
            meaning: "The container in which that command runs: the first by default",
        }
        PRE_HOOK_ON_ERROR = "pre.hook.backup.trierarch.io/on-error" => {
            kinds: &["Pod"],
            format: Format::OnError,
            writer: "User",
            meaning: "`Continue` makes a failure of that command a warning.",
        }
        PRE_HOOK_TIMEOUT = "pre.hook.backup.trierarch.io/timeout" => {
            kinds: &["Pod"],
            format: Format::Timeout,
            writer: "User",
            meaning: "The time limit of that command: `30s` by default",
        }
        POST_HOOK_COMMAND = "post.hook.backup.trierarch.io/command" => {
            kinds: &["Pod"],
            writer: "User",
            meaning: "A command to run after the pause for a backup",
        }
        POST_HOOK_CONTAINER = "post.hook.backup.trierarch.io/container" => {
            kinds: &["Pod"],
            writer: "User",
            meaning: "The container in which that command runs: the first by default",
        }
        POST_HOOK_ON_ERROR = "post.hook.backup.trierarch.io/on-error" => {
            kinds: &["Pod"],
            format: Format::OnError,
            writer: "User",
            meaning: "`Continue` makes a failure of that command a warning.",
        }
        POST_HOOK_TIMEOUT = "post.hook.backup.trierarch.io/timeout" => {
            kinds: &["Pod"],
            format: Format::Timeout,
            writer: "User",
            meaning: "The time limit of that command: `30s` by default",
        }
        HOSTS = "trierarch.io/hosts" => {
            kinds: &["Namespace"],
            format: Format::List,
            treatment: Treatment::OriginalNamespaceOnly,
            writer: "Administrator",
            meaning: "The host names that are assigned to it, separated by commas",
        }
        DEFAULT_APPARMOR_PROFILE_LABEL = "trierarch.io/default-apparmor-profile" => {
            kinds: &["Namespace"],
            objects: Some("Namespace `kube-system`"),
            usage: Usage::Label,
            writer: "Administrator, or a new cluster",
            meaning: "`RuntimeDefault` [confines](../guides/pod-isolation.md) the cluster's containers that request \
                no profile.",
        }
        LOAD_BALANCER_RANGE = "trierarch.io/load-balancer-range" => {
            kinds: &["Service"],
            objects: Some("Service `kube-system/trierarch-address-range`"),
            format: Format::AddressRange,
            rejection: Rejection::Always,
            writer: "Administrator, or `--load-balancer-range`",
            meaning: "The range of [floating addresses](../guides/floating-addresses.md)",
        }
        KEEP_DELETED_FOR = "local.trierarch.io/keep-deleted-for" => {
            kinds: &["StorageClass", "PersistentVolume"],
            format: Format::KeepTime,
            rejection: Rejection::InBuiltInClass,
            writer: "Administrator",
            meaning: "How long a deleted claim's data is [kept](../guides/storage.md), such as `7d`. `0` deletes it \
                at once.",
        }
        KEPT_UNTIL = "local.trierarch.io/kept-until" => {
            kinds: &["PersistentVolume"],
            objects: Some("Kept PV"),
            format: Format::Expiry,
            writer: "Leader, administrator",
            meaning: "When the data expires, in RFC 3339 format",
        }
        DIRECTORY = "local.trierarch.io/directory" => {
            kinds: &["PersistentVolume"],
            format: Format::DirectoryState,
            rejection: Rejection::OnUpdate,
            treatment: Treatment::VolumeState,
            writer: "Cluster, administrator",
            meaning: "Whether its directory has been created. `Pending` lets the agent replace a missing one with an \
                **empty** one.",
        }
        SIMULATED_LABEL = "trierarch.io/simulated" => {
            kinds: &["Node"],
            usage: Usage::Label,
            writer: "[envtest](../guides/envtest.md), your test, `up --simulate`",
            meaning: "The node's pods are simulated. Adding it starts a simulation only in envtest.",
        }
    }

    Workloads {
        ATTACH_FROM_START = "trierarch.io/attach-from-start" => {
            kinds: &["Pod"],
            format: Format::Marker,
            writer: "`trierarch kubectl run -i`",
            meaning: "Lets an attach read the output from its start",
        }
        DEV_LABEL = "trierarch.io/dev" => {
            kinds: &["Pod"],
            usage: Usage::Label,
            writer: "`trierarch dev`",
            meaning: "Identifies the application",
        }
        DEV_VERSION = "trierarch.io/dev-version" => {
            kinds: &["Pod"],
            writer: "`trierarch dev`",
            meaning: "The workload, and the version of its template and configuration",
        }
        ENDPOINTS_LEFT = "trierarch.io/endpoints-left" => {
            kinds: &["Pod"],
            format: Format::Marker,
            treatment: Treatment::Bookkeeping,
            writer: "Leader",
            meaning: "No node sends new connections to this terminating pod.",
        }
        MANIFEST = "trierarch.io/manifest" => {
            kinds: &["Pod"],
            objects: Some("Static pod"),
            writer: "Agent",
            meaning: "The path of its file",
        }
        MANIFEST_DIGEST = "trierarch.io/manifest-digest" => {
            kinds: &["Pod"],
            objects: Some("Static pod"),
            writer: "Agent",
            meaning: "A hash of the pod in that file",
        }
        IDLE_REPLICAS_LABEL = "trierarch.io/idle-replicas" => {
            kinds: &["Deployment"],
            usage: Usage::Label,
            writer: "Leader",
            meaning: "The count to restore after scaling to zero, as `REPLICAS.GENERATION`",
        }
        SCALE_TO_ZERO_AFTER_LABEL = SCALE_TO_ZERO_AFTER => {
            kinds: &["EndpointSlice"],
            usage: Usage::Label,
            writer: "Leader",
            meaning: "The idle time, and whether nodes hold new requests",
        }
        CLAIMS = "trierarch.io/claims" => {
            kinds: &["Ingress", "Service"],
            treatment: Treatment::Bookkeeping,
            writer: "API server",
            meaning: "When it first requested its hosts and ports. A client's value is ignored.",
        }
        GATEWAY_METADATA = "trierarch.io/gateway-metadata" => {
            kinds: &["Service"],
            format: Format::Json,
            writer: "Leader",
            meaning: "The keys that were copied from its Gateway",
        }
        OPTION_OF_MASTER = "trierarch.io/option-of-master-" => {
            kinds: &["Service"],
            objects: Some("Service `kube-system/trierarch-address-range`"),
            usage: Usage::AnnotationPrefix,
            writer: "Master",
            meaning: "That master's last `--load-balancer-range`",
        }
        AUTOSCALING_METRICS = "autoscaling.trierarch.io/metrics" => {
            kinds: &["HorizontalPodAutoscaler"],
            format: Format::Json,
            writer: "API server",
            meaning: "The field `spec.metrics` of `v2` in the object's `v1` form",
        }
        AUTOSCALING_BEHAVIOR = "autoscaling.trierarch.io/behavior" => {
            kinds: &["HorizontalPodAutoscaler"],
            format: Format::Json,
            writer: "API server",
            meaning: "The field `spec.behavior` of `v2` in the object's `v1` form",
        }
        AUTOSCALING_CURRENT_METRICS = "autoscaling.trierarch.io/currentMetrics" => {
            kinds: &["HorizontalPodAutoscaler"],
            format: Format::Json,
            treatment: Treatment::Bookkeeping,
            writer: "API server",
            meaning: "The field `status.currentMetrics` of `v2` in the object's `v1` form",
        }
        AUTOSCALING_CONDITIONS = "autoscaling.trierarch.io/conditions" => {
            kinds: &["HorizontalPodAutoscaler"],
            format: Format::Json,
            treatment: Treatment::Bookkeeping,
            writer: "API server",
            meaning: "The field `status.conditions` of `v2` in the object's `v1` form",
        }
    }

    Nodes {
        ROOTLESS_LABEL = "trierarch.io/rootless" => {
            kinds: &["Node"],
            usage: Usage::Label,
            writer: "Agent",
            meaning: "The node runs [without root](../guides/rootless.md).",
        }
        CREDENTIALS_WANTED = "trierarch.io/credentials-wanted" => {
            kinds: &["Node"],
            treatment: Treatment::Bookkeeping,
            writer: "Leader",
            meaning: "Identifies the cluster's current credentials",
        }
        CREDENTIALS_APPLIED = "trierarch.io/credentials-applied" => {
            kinds: &["Node"],
            treatment: Treatment::Bookkeeping,
            writer: "Agent",
            meaning: "Identifies the credentials that the node uses",
        }
        NETWORK_SETTINGS = "network.trierarch.io/settings" => {
            kinds: &["Node"],
            format: Format::NetworkSettings,
            treatment: Treatment::Bookkeeping,
            writer: "Masters",
            meaning: "The cluster's network settings",
        }
        NETWORK_SUPPORT = "network.trierarch.io/support" => {
            kinds: &["Node"],
            format: Format::NetworkSupport,
            treatment: Treatment::Bookkeeping,
            writer: "Agent",
            meaning: "The network features that the node supports",
        }
        NETWORK_WIREGUARD = "network.trierarch.io/wireguard" => {
            kinds: &["Node"],
            treatment: Treatment::Bookkeeping,
            writer: "Agent",
            meaning: "Its public WireGuard key",
        }
        NETWORK_RETIRED_KEY = "network.trierarch.io/retired-key" => {
            kinds: &["Node"],
            writer: "`trierarch network`",
            meaning: "A WireGuard key that the agent must replace",
        }
        SERVICES_APPLIED = "trierarch.io/services-applied" => {
            kinds: &["Lease"],
            objects: Some("Node's Lease"),
            treatment: Treatment::Bookkeeping,
            writer: "Agent",
            meaning: "The EndpointSlice revision that its rules reflect",
        }
        SERVICE_USE = "trierarch.io/service-use" => {
            kinds: &["Lease"],
            objects: Some("Node's Lease"),
            format: Format::ServiceUse,
            writer: "Agent",
            meaning: "The Services that are idle or wanted, for scaling to zero",
        }
        FAILOVER_PEERS = "trierarch.io/failover-peers" => {
            kinds: &["Lease"],
            objects: Some("Node's Lease"),
            format: Format::List,
            writer: "Agent",
            meaning: "The nodes that it queries when it cannot reach the masters",
        }
        USER_LABEL = "trierarch.io/user" => {
            kinds: &[],
            objects: Some("A user's records and role bindings"),
            usage: Usage::Label,
            writer: "`trierarch user`",
            meaning: "Identifies the user",
        }
        AUDIT_MASTER = "trierarch.io/master" => {
            kinds: &["Event"],
            objects: Some("Audit event"),
            writer: "`trierarch audit`",
            meaning: "The master that recorded it",
        }
    }

    Volumes {
        NAMESPACE_UID = "local.trierarch.io/namespace-uid" => {
            kinds: &["PersistentVolume"],
            writer: "Leader",
            meaning: "The namespace in which it was last bound",
        }
        TRANSFER = "local.trierarch.io/transfer" => {
            kinds: &["PersistentVolume"],
            format: Format::Transfer,
            rejection: Rejection::Always,
            treatment: Treatment::VolumeState,
            writer: "The command that moves it, leader",
            meaning: "The state of a move or restore",
        }
        COMPLETED_TRANSFER = "local.trierarch.io/completed-transfer" => {
            kinds: &["PersistentVolume"],
            treatment: Treatment::VolumeState,
            writer: "Leader",
            meaning: "The last move or restore that succeeded",
        }
        // A bound volume that an undo marked as kept again would get the reclaim policy `Delete`.
        KEPT_CLAIM_UID = "local.trierarch.io/kept-claim-uid" => {
            kinds: &["PersistentVolume"],
            objects: Some("Kept PV"),
            treatment: Treatment::VolumeState,
            writer: "Leader",
            meaning: "It is kept only while its `claimRef` has this UID.",
        }
        RESTORE_APPROVED = "local.trierarch.io/restore-approved" => {
            kinds: &["PersistentVolume"],
            objects: Some("Kept PV"),
            format: Format::Boolean,
            writer: "`trierarch kept restore`, `trierarch undo`",
            meaning: "A later namespace of the same name may restore it.",
        }
        WAS_RETAINED = "local.trierarch.io/was-retained" => {
            kinds: &["PersistentVolume"],
            objects: Some("Kept PV"),
            format: Format::Marker,
            writer: "Leader",
            meaning: "The original volume had the policy `Retain`.",
        }
        EXPIRY_POSTPONED = "local.trierarch.io/expiry-postponed" => {
            kinds: &["PersistentVolume"],
            objects: Some("Kept PV"),
            format: Format::Marker,
            writer: "Leader",
            meaning: "Its expiry has been postponed.",
        }
        LAST_BACKUP = "backup.trierarch.io/last-backup" => {
            kinds: &["PersistentVolume"],
            format: Format::LastBackup,
            rejection: Rejection::OnUpdate,
            writer: "Leader",
            meaning: "The name and time of its last backup",
        }
        PROVISIONED_FOR_RESTORE = "backup.trierarch.io/restore" => {
            kinds: &["PersistentVolume"],
            writer: "Leader",
            meaning: "The Restore for which it was provisioned",
        }
        STARTED_OVERWRITE = "backup.trierarch.io/started-overwrite" => {
            kinds: &["PersistentVolume"],
            writer: "Leader",
            meaning: "The last overwrite from a backup that was started",
        }
        RESTORED_FROM = "backup.trierarch.io/restored-from" => {
            kinds: &[],
            objects: Some("Restored claims and owned objects"),
            treatment: Treatment::RestoreMarker,
            writer: "`trierarch backup restore`",
            meaning: "The backup's name",
        }
        FORMER_NAMESPACE_UIDS = "backup.trierarch.io/former-namespace-uids" => {
            kinds: &["Namespace"],
            format: Format::List,
            treatment: Treatment::OriginalNamespaceOnly,
            writer: "`trierarch backup restore`",
            meaning: "The namespaces that it continues",
        }
    }

    Conditions {
        FAILOVER_ARMED_CONDITION = "trierarch.io/FailoverArmed" => {
            kinds: &["Pod"],
            usage: Usage::Condition,
            writer: "Agent",
            meaning: "Whether the node guarantees to fence the pod",
        }
        FENCED_CONDITION = "trierarch.io/Fenced" => {
            kinds: &["Pod"],
            usage: Usage::Condition,
            writer: "",
            meaning: "Obsolete, and ignored by the leader",
        }
        FLOATING_ADDRESS_CONDITION = "trierarch.io/FloatingAddress" => {
            kinds: &["Service"],
            usage: Usage::Condition,
            writer: "Leader",
            meaning: "Its floating addresses, or why it has none",
        }
        FLOATING_ADDRESS_OF_EACH_FAMILY_CONDITION = "trierarch.io/FloatingAddressOfEachFamily" => {
            kinds: &["Service"],
            usage: Usage::Condition,
            writer: "Leader",
            meaning: "Why a dual-stack Service has only one",
        }
        NODE_ADDRESSES_CONDITION = "trierarch.io/NodeAddresses" => {
            kinds: &["Service"],
            usage: Usage::Condition,
            writer: "Leader",
            meaning: "The node addresses that were assigned to it",
        }
    }
}
