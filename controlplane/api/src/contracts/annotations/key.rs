//! What the table records about a key.

/// One entry of the table. Its descriptions are Markdown for the reference page.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Key {
    pub name: &'static str,
    pub section: Section,
    pub usage: Usage,
    /// The kinds on which it appears. An empty list stands for any kind.
    pub kinds: &'static [&'static str],
    /// Describes the objects, if `kinds` is not precise enough.
    pub objects: Option<&'static str>,
    pub format: Format,
    pub rejection: Rejection,
    pub treatment: Treatment,
    pub writer: &'static str,
    pub meaning: &'static str,
}

impl Key {
    /// An annotation with free text, which is treated like any other field.
    pub(super) const PLAIN: Self = Self {
        name: "",
        section: Section::Settings,
        usage: Usage::Annotation,
        kinds: &[],
        objects: None,
        format: Format::Text,
        rejection: Rejection::Never,
        treatment: Treatment::Content,
        writer: "",
        meaning: "",
    };

    pub(crate) fn is_annotation(&self) -> bool {
        !matches!(self.usage, Usage::Label | Usage::Condition)
    }

    pub(crate) fn appears_on(&self, kind: &str) -> bool {
        self.kinds.is_empty() || self.kinds.contains(&kind)
    }
}

/// A section of the reference page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Section {
    /// The keys that users and administrators set. Trierarch sets those of the other sections.
    Settings,
    Workloads,
    Nodes,
    Volumes,
    Conditions,
}

/// Where in an object a key is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Usage {
    Annotation,
    /// The start of the names of annotations that end in an ID.
    AnnotationPrefix,
    AnnotationOrLabel,
    Label,
    /// The type of a status condition.
    Condition,
}

/// The type of an annotation's value. `kinds/own_annotations.rs` maps each type to its parser.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    Text,
    /// Entries that are separated by commas.
    List,
    /// Only the presence of the annotation counts.
    Marker,
    Boolean,
    Json,
    Timeout,
    IdleTime,
    KeepTime,
    Expiry,
    Failover,
    OnError,
    DirectoryState,
    AddressRange,
    NetworkSettings,
    NetworkSupport,
    ServiceUse,
    Transfer,
    LastBackup,
}

/// When a new or changed value that cannot be read is an error. In all other cases it causes a warning.
///
/// The rules of the key's kind must call `own_annotations::validate`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rejection {
    /// An existing manifest, or a member of another release, may write such a value.
    Never,
    Always,
    /// Only in an update, because a kept or saved volume is created with the annotations of a stored one.
    OnUpdate,
    /// Only in a StorageClass of the built-in provisioner.
    InBuiltInClass,
}

/// What `trierarch undo` and `trierarch backup restore` do with an annotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Treatment {
    /// It is reverted and restored like any other field.
    Content,
    /// Its writer maintains it. It is not shown as a change, reverted or restored.
    Bookkeeping,
    /// It describes the present state of a volume, so an undo keeps the latest value.
    VolumeState,
    /// It is content, but a Namespace that is restored under another name does not get it.
    OriginalNamespaceOnly,
    /// It is content, but is removed from a workload that must stay stopped in a copy.
    StartsPods,
    /// It is content for an undo. A restore discards the saved value, and may write its own.
    RestoreMarker,
}
