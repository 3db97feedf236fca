//! The result of a diagnosis. The JSON form of these types is the output of `trierarch why -o json`.

use std::fmt;

use serde::ser::SerializeStruct as _;
use serde::{Serialize, Serializer};

/// Identifies an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct ObjectRef {
    /// The kind, such as `Deployment`. Findings about the masters have the kind `Cluster`, which is not in the API.
    pub kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    pub name: String,
}

/// What to diagnose.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Scope {
    Cluster,
    Namespace(String),
    Object(ObjectRef),
}

/// Everything that a diagnosis found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub findings: Vec<Finding>,
    /// What is not ready yet but shows no sign of failure, such as a pod that is starting.
    pub progress: Vec<String>,
    /// What could not be read, for example because it is forbidden.
    pub unchecked: Vec<String>,
}

/// One root cause, however many pods it affects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub cause: Cause,
    /// One line that states the cause.
    pub summary: String,
    /// The object in which to fix the cause.
    pub object: ObjectRef,
    /// The path from the object in question, or else from the workload, to where the cause shows.
    pub chain: Vec<ObjectRef>,
    /// The objects that fail because of the cause. Most often they are pods.
    pub affected: Vec<ObjectRef>,
    /// Single lines without control characters. Lines of a container's log start with `| `.
    pub evidence: Vec<String>,
    pub fix: Option<Fix>,
}

/// The smallest change that removes a cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Fix {
    pub description: String,
    /// One line for `sh`, with all values quoted.
    pub command: String,
    /// The upper-case words in the command that the user must replace. Without any, the command runs as it is.
    pub placeholders: Vec<String>,
    /// What the command destroys, or which protection it weakens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The type of a root cause. The names are part of the JSON output, so they must not change. Reports list causes in
/// this order, but those of masters and nodes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Cause {
    // the cluster
    QuorumLost,
    MasterDown,
    StoreReadOnly,
    NodeLost,
    NodeNotReady,
    NodePressure,
    // no pods
    QuotaExceeded,
    LimitRangeViolated,
    PodSecurityViolated,
    WebhookFailing,
    AdmissionDenied,
    ServiceAccountMissing,
    Suspended,
    RolloutStuck,
    JobFailed,
    // pending
    InsufficientResource,
    UntoleratedTaint,
    NodeCordoned,
    NodeAffinity,
    PodAffinity,
    TopologySpread,
    HostPortConflict,
    ClaimMissing,
    ClaimUnbound,
    ClaimMisplaced,
    SchedulingGated,
    Unschedulable,
    // not starting
    ImageNotFound,
    ImageNotPushed,
    ImageCredentials,
    ImageArchitecture,
    ImagePullFailed,
    ConfigMapMissing,
    SecretMissing,
    KeyMissing,
    BadCommand,
    InitContainerFailing,
    MountFailing,
    StartFailed,
    // crashing or not ready
    Crashing,
    OutOfMemory,
    ProbeFailing,
    Evicted,
    NotReady,
    // unreachable
    SelectorMatchesNothing,
    ScaledToZero,
    WrongTargetPort,
    ListensOnLoopback,
    NetworkPolicyBlocks,
    LoadBalancerPending,
    IngressClass,
    IngressHost,
    IngressCertificate,
    IngressBackend,
    IngressNotServed,
    // stuck
    Finalizer,
    DisruptionBudgetBlocks,
    AutoscalerWithoutRequests,
    AutoscalerFailing,
    /// The object in question does not exist.
    NotFound,
    // Causes are only appended, because their numbers are visible to other crates.
    MasterNotServing,
    NodeStale,
    NodeNetworkUnavailable,
    NodeDegraded,
    PolicyNotEnforced,
    MountHidesFiles,
    FileAccessDenied,
    MemoryLimitTooSmall,
    JobNotCompleting,
    NameNotResolved,
    ConnectionRefused,
    RequestForbidden,
    TokenNotMounted,
    ConfigOutdated,
    RouteNotAccepted,
    RouteBackend,
    GatewayNotServing,
    ConditionFailing,
    WarningEvent,
    SelectorMatchesTooMuch,
    BackupTargetFailing,
    BackupFailing,
    BackupOverdue,
    MoveFailed,
    RestoreFailing,
    EarlierDataKept,
    ListensOnOtherFamily,
    PodLacksFamily,
    RangesOfOtherFamily,
    NodesDisconnected,
    ComponentFailing,
    InvalidSchedule,
    NeedsCni,
    NeedsRuntimeSocket,
}

impl ObjectRef {
    /// Creates a reference. An empty namespace means that the object has none.
    pub fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            namespace: (!namespace.is_empty()).then(|| namespace.to_owned()),
            name: name.to_owned(),
        }
    }
}

impl Cause {
    /// Returns the key by which reports are sorted.
    pub(crate) fn rank(self) -> (Self, Self) {
        match self {
            Self::MasterNotServing | Self::ComponentFailing => (Self::MasterDown, self),
            Self::NodeStale
            | Self::NodeNetworkUnavailable
            | Self::NodeDegraded
            | Self::PolicyNotEnforced
            | Self::NodesDisconnected => (Self::NodeNotReady, self),
            _ => (self, self),
        }
    }
}

impl Scope {
    /// Returns the namespace to which the scope is limited.
    pub(crate) fn namespace(&self) -> Option<&str> {
        match self {
            Self::Cluster => None,
            Self::Namespace(name) => Some(name),
            Self::Object(object) if object.kind == "Namespace" => Some(&object.name),
            Self::Object(object) => object.namespace.as_deref(),
        }
    }
}

impl Finding {
    pub(crate) fn new(cause: Cause, object: ObjectRef, summary: impl Into<String>) -> Self {
        let (chain, affected, evidence, fix) = Default::default();
        Self {
            cause,
            summary: summary.into(),
            object,
            chain,
            affected,
            evidence,
            fix,
        }
    }

    /// Adds a line of evidence, unless it is empty.
    pub(crate) fn because(self, line: impl Into<String>) -> Self {
        self.because_all([line.into()])
    }

    pub(crate) fn because_all(mut self, lines: impl IntoIterator<Item = String>) -> Self {
        self.evidence.extend(lines.into_iter().filter(|line| !line.is_empty()));
        self
    }

    pub(crate) fn fixed_by(mut self, fix: impl Into<Option<Fix>>) -> Self {
        self.fix = fix.into();
        self
    }
}

impl Fix {
    pub(crate) fn new(description: impl Into<String>, command: String) -> Self {
        Self {
            description: description.into(),
            command,
            placeholders: Vec::new(),
            warning: None,
        }
    }

    /// Declares the words that the user must replace, as far as the command contains them.
    pub(crate) fn filling(mut self, placeholders: &[&str]) -> Self {
        let used = placeholders.iter().filter(|word| self.command.contains(**word));
        self.placeholders.extend(used.map(|word| (*word).to_owned()));
        self
    }

    pub(crate) fn warn(mut self, warning: &str) -> Self {
        self.warning = Some(
            self.warning
                .map_or_else(|| warning.to_owned(), |first| format!("{first} {warning}")),
        );
        self
    }

    /// Appends a command that runs if the others succeed.
    pub(crate) fn then(mut self, command: &str) -> Self {
        self.command = format!("{} && {command}", self.command);
        self
    }
}

/// Writes the reference as kubectl accepts it, such as `deployment/web`.
impl fmt::Display for ObjectRef {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.kind.to_lowercase(), self.name)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, formatter)
    }
}

/// Adds `"incomplete": true` if something was not checked, so that an empty list of findings is not taken for success.
impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let is_incomplete = !self.unchecked.is_empty();
        let mut report = serializer.serialize_struct("Report", 3 + usize::from(is_incomplete))?;
        report.serialize_field("findings", &self.findings)?;
        report.serialize_field("progress", &self.progress)?;
        report.serialize_field("unchecked", &self.unchecked)?;
        if is_incomplete {
            report.serialize_field("incomplete", &true)?;
        }
        report.end()
    }
}

impl Serialize for Cause {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
