//! The commit: one transaction, compare-and-swap on the object's key, fenced when a leader-only component writes.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use trierarch_api::{ApiError, IndexTerm, Kind, Object, ObjectKey, Reason, object};
use trierarch_raft::{Cause, Committed, Durability, Guard, Op, Priority, Txn, TxnId};

use crate::apiserver::ApiServer;
pub use crate::deprecated::pipeline_commit::*;
use crate::limits::request_body::BODY_BYTES_MAX;
use crate::limits::worker_pool::HEAVY_BYTES;
use crate::pipeline::priority::{self, Change, Writer};
use crate::pipeline::{Ctx, metadata};
use crate::storage::encryption::{Cipher, envelope};
use crate::storage::view::{object_of, store_error};

/// Additional guards and operations that are committed in the object's transaction, such as allocations and their
/// release.
#[derive(Clone, Debug, Default)]
pub struct ExtraTxnOps {
    /// Additional preconditions.
    pub guards: Vec<Guard>,
    /// Additional changes.
    pub ops: Vec<Op>,
}

/// The outcome of a commit.
pub enum Outcome {
    /// The commit succeeded. Holds the resulting object.
    Done(Arc<Object>),
    /// The guard on the object's key failed because a concurrent write came first.
    Lost,
    /// The guard at this index of [`ExtraTxnOps::guards`] failed.
    CompanionLost(usize),
}

/// The state of the key that the write expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    /// The key does not exist.
    Absent,
    /// The key is at this revision.
    At(u64),
}

impl Expect {
    fn guard(self, key: &Bytes) -> Guard {
        match self {
            Self::Absent => Guard::Absent { key: key.clone() },
            Self::At(revision) => Guard::Revision {
                key: key.clone(),
                revision,
            },
        }
    }
}

/// The maximum size of a stored object. etcd accepts 1.5 MiB of protobuf, and JSON is larger. The limit equals the
/// request body limit, so a client can send back any object that it has read.
pub const STORED_BYTES_MAX: usize = BODY_BYTES_MAX;

/// Stores an object written by a client. If the object is too large, its `managedFields`, which can be large
/// themselves, are dropped. They are kept if `applied` is set, because server-side apply depends on them.
///
/// # Errors
/// Returns 413 if the object exceeds the size limit, and the store's errors. A lost race is an [`Outcome`], not an
/// error.
pub async fn put_within_limit(
    server: &ApiServer,
    ctx: &Ctx,
    kind: &Arc<Kind>,
    value: &mut Value,
    expect: Expect,
    extra_ops: ExtraTxnOps,
    applied: bool,
) -> Result<Outcome, ApiError> {
    Put::within_limit(server, ctx, kind, value, expect, applied)?
        .commit(server, ctx, extra_ops)
        .await
}

/// Calls [`object::encode`] and enforces the size limit as described at [`put_within_limit`].
fn encode_within_limit(
    server: &ApiServer,
    kind: &Kind,
    value: &mut Value,
    expect: Expect,
    applied: bool,
) -> Result<(Bytes, u32), ApiError> {
    let mut encoded = object::encode(value);
    let before_bytes = if encoded.0.len() > STORED_BYTES_MAX {
        stored_bytes(server, kind, value, expect)
    } else {
        0
    };
    if !fits(encoded.0.len(), before_bytes) && !applied {
        metadata::of(value).remove("managedFields");
        encoded = object::encode(value);
    }
    if !fits(encoded.0.len(), before_bytes) {
        let why = format!(
            "the stored object would be {} bytes, the limit is {STORED_BYTES_MAX}",
            encoded.0.len()
        );
        return Err(ApiError::new(
            Reason::RequestEntityTooLarge,
            format!("Request entity too large: {why}"),
        ));
    }
    Ok(encoded)
}

/// Returns whether an object of this size may be stored. An object that was stored before the limit existed may keep
/// its size.
fn fits(length_bytes: usize, before_bytes: usize) -> bool {
    length_bytes <= STORED_BYTES_MAX.max(before_bytes)
}

/// Returns the stored size of the expected revision of an object, or 0 if that revision is not current.
fn stored_bytes(server: &ApiServer, kind: &Kind, value: &Value, expect: Expect) -> usize {
    let record = server.store.view().get(&key_of(kind, value).to_bytes());
    record
        .filter(|record| expect == Expect::At(record.revision))
        .map_or(0, |record| envelope::plain_bytes(&record.value))
}

/// Stores an object without a size limit. Use it only for changes that the server makes itself.
///
/// # Errors
/// Returns the store's errors. A lost race is an [`Outcome`], not an error.
pub async fn put(
    server: &ApiServer,
    ctx: &Ctx,
    kind: &Arc<Kind>,
    value: &Value,
    expect: Expect,
    extra_ops: ExtraTxnOps,
) -> Result<Outcome, ApiError> {
    Put::new(server, ctx, kind, value, object::encode(value), expect)
        .commit(server, ctx, extra_ops)
        .await
}

/// An encoded object that is ready to be committed. It omits the parsed JSON, which is cheaper to free immediately than
/// after the commit, when it is no longer in any cache.
pub(crate) struct Put<'a> {
    pub(crate) kind: &'a Arc<Kind>,
    pub(crate) key: Bytes,
    /// The result of [`object::encode`].
    pub(crate) encoded: (Bytes, u32),
    pub(crate) index_keys: Vec<Bytes>,
    pub(crate) expect: Expect,
    pub(crate) handling: Handling,
}

/// How the store treats a transaction: when it acknowledges it, and whether it accepts it on a full disk.
#[derive(Clone, Copy, Default)]
pub(crate) struct Handling {
    durability: Durability,
    priority: Priority,
}

impl<'a> Put<'a> {
    /// Encodes an object as [`put_within_limit`] does.
    pub(crate) fn within_limit(
        server: &ApiServer,
        ctx: &Ctx,
        kind: &'a Arc<Kind>,
        value: &mut Value,
        expect: Expect,
        applied: bool,
    ) -> Result<Self, ApiError> {
        let encoded = encode_within_limit(server, kind, value, expect, applied)?;
        Ok(Self::new(server, ctx, kind, value, encoded, expect))
    }

    fn new(
        server: &ApiServer,
        ctx: &Ctx,
        kind: &'a Arc<Kind>,
        value: &Value,
        encoded: (Bytes, u32),
        expect: Expect,
    ) -> Self {
        let key = key_of(kind, value).to_bytes();
        let handling = handling(server, ctx, kind, &key, expect, Some((value, encoded.0.len())));
        Self {
            kind,
            key,
            encoded,
            index_keys: IndexTerm::of(value),
            expect,
            handling,
        }
    }

    pub(crate) async fn commit(
        self,
        server: &ApiServer,
        ctx: &Ctx,
        extra_ops: ExtraTxnOps,
    ) -> Result<Outcome, ApiError> {
        let Self {
            kind,
            key,
            encoded: (stored, split),
            index_keys: terms,
            expect,
            handling,
        } = self;
        if ctx.dry_run {
            let revision = if let Expect::At(revision) = expect { revision } else { 0 };
            return decoded(kind, stored, split, revision).map(Outcome::Done);
        }
        let op = Op::Put {
            key: key.clone(),
            // The store keeps this buffer for the object's lifetime, and the encoder's is often half empty.
            value: Bytes::copy_from_slice(&stored),
            split,
            terms,
        };
        match transact(server, ctx, &key, op, expect, extra_ops, handling).await? {
            TxnOutcome::Committed(revision) => {
                if let Some(record) = server
                    .store
                    .view()
                    .get(&key)
                    .filter(|record| record.revision == revision)
                    && let Some(object) = object_of(&server.registry, &record)
                {
                    return Ok(Outcome::Done(object));
                }
                decoded(kind, stored, split, revision).map(Outcome::Done)
            }
            TxnOutcome::KeyGuardFailed => Ok(Outcome::Lost),
            TxnOutcome::ExtraGuardFailed(index) => Ok(Outcome::CompanionLost(index)),
        }
    }
}

/// Removes an object. The outcome holds `last`, the object's final state.
///
/// # Errors
/// Returns the store's errors. A lost race is an [`Outcome`], not an error.
pub async fn remove(
    server: &ApiServer,
    ctx: &Ctx,
    object: &Arc<Object>,
    last: &Value,
    extra_ops: ExtraTxnOps,
) -> Result<Outcome, ApiError> {
    let (stored, split) = object::encode(last);
    let key = object.key().to_bytes();
    let op = Op::Delete { key: key.clone() };
    let expect = Expect::At(object.resource_version);
    if ctx.dry_run {
        return decoded(&object.kind, stored, split, object.resource_version).map(Outcome::Done);
    }
    let handling = handling(server, ctx, &object.kind, &key, expect, None);
    match transact(server, ctx, &key, op, expect, extra_ops, handling).await? {
        TxnOutcome::Committed(revision) => decoded(&object.kind, stored, split, revision).map(Outcome::Done),
        TxnOutcome::KeyGuardFailed => Ok(Outcome::Lost),
        TxnOutcome::ExtraGuardFailed(index) => Ok(Outcome::CompanionLost(index)),
    }
}

/// Returns the handling of the change from the expected state to `after`, which is an object with its stored size, or
/// `None` for a removal.
fn handling(
    server: &ApiServer,
    ctx: &Ctx,
    kind: &Kind,
    key: &Bytes,
    expect: Expect,
    after: Option<(&Value, usize)>,
) -> Handling {
    let expected = |record: &Arc<trierarch_raft::Record>| expect == Expect::At(record.revision);
    let stored = || {
        if expect == Expect::Absent {
            None
        } else {
            server.store.view().get(key)
        }
    };
    let before = stored()
        .filter(expected)
        .and_then(|record| object_of(&server.registry, &record))
        .map(|object| (object.value(), object.stored().0.len()));
    let before = before.as_ref().map(|(value, bytes)| (&**value, *bytes));
    let is_volatile = (kind.rules.volatile)(before.map(|(value, _)| value), after.map(|(value, _)| value));
    let resource = if kind.custom.is_none() { &*kind.plural } else { "" };
    let priority = match after {
        // The write has lost a race. The client must get a conflict rather than a disk-full error.
        Some((_, bytes)) if before.is_none() && expect != Expect::Absent && bytes < HEAVY_BYTES => {
            Priority::Maintenance
        }
        Some(after) => priority::for_change(&Change {
            writer: Writer::from_ctx(ctx),
            resource,
            before,
            after,
        }),
        None => Priority::Deletion,
    };
    Handling {
        durability: if is_volatile {
            Durability::Memory
        } else {
            Durability::Disk
        },
        priority,
    }
}

/// Returns the store key of an object given as JSON.
pub fn key_of(kind: &Kind, value: &Value) -> ObjectKey {
    let text = |field: &str| value["metadata"][field].as_str().unwrap_or_default();
    ObjectKey::new(
        kind.storage(),
        if kind.namespaced_scope() { text("namespace") } else { "" },
        text("name"),
    )
}

fn decoded(kind: &Arc<Kind>, stored: Bytes, split: u32, revision: u64) -> Result<Arc<Object>, ApiError> {
    Object::decode(Arc::clone(kind), stored, split, revision)
        .map(Arc::new)
        .map_err(|error| ApiError::bad_request(error.to_string()))
}

enum TxnOutcome {
    Committed(u64),
    KeyGuardFailed,
    ExtraGuardFailed(usize),
}

async fn transact(
    server: &ApiServer,
    ctx: &Ctx,
    key: &Bytes,
    op: Op,
    expect: Expect,
    extra_ops: ExtraTxnOps,
    Handling { durability, priority }: Handling,
) -> Result<TxnOutcome, ApiError> {
    let mut guards = vec![expect.guard(key)];
    guards.extend(extra_ops.guards);
    let fence_index = guards.len();
    guards.extend(ctx.fence.map(Guard::Term));
    let mut ops = vec![op];
    ops.extend(extra_ops.ops);
    ops.extend(crate::storage::definitions::change_marker(key));
    let txn = Txn {
        id: TxnId::with_priority(priority),
        guards,
        ops,
        cause: Cause {
            user: ctx.user.name.clone(),
            agent: ctx.agent.clone(),
            verb: ctx.verb.clone(),
            time_unix_ms: crate::clock::now().as_millisecond(),
        },
    };
    let committed = match Cipher::of(&server.registry).filter(|cipher| cipher.covers(&txn.ops)) {
        Some(cipher) => Box::pin(cipher.commit(txn, durability, ctx.deadline)).await?,
        None => server
            .store
            .txn_batched(txn, durability, ctx.deadline.left())
            .await
            .map_err(|error| store_error(&error))?,
    };
    match committed {
        Committed::At(revision) => Ok(TxnOutcome::Committed(revision)),
        Committed::Refused(refusal) => match usize::try_from(refusal.guard).unwrap_or(usize::MAX) {
            0 => Ok(TxnOutcome::KeyGuardFailed),
            index if index >= fence_index => Err(ApiError::unavailable("this master is no longer the leader")),
            index => Ok(TxnOutcome::ExtraGuardFailed(index - 1)),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_stored_object_may_shrink_but_not_grow() {
        assert!(fits(STORED_BYTES_MAX, 0) && !fits(STORED_BYTES_MAX + 1, 0));
        let old = STORED_BYTES_MAX + 1000;
        assert!(fits(old, old) && fits(old - 1, old) && !fits(old + 1, old));
    }
}
