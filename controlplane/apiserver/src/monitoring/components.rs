//! Serves ComponentStatus: the health of the store, the scheduler and the controllers.
//!
//! The scheduler and the controllers run only on the leader. It records in the store for which term it has started
//! them, so that every master can report on them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde_json::{Value, json};
use trierarch_api::resources::COMPONENT_STATUSES;
use trierarch_api::{ApiError, Kind, Object};
use trierarch_raft::{Cause, Guard, Op, Store, StoreError, Term, Txn, TxnId, View};

use crate::handlers::list::Selection;
use crate::message::call::{ApiResponse, AuthorizedRequest};
use crate::message::negotiate::Form;
use crate::message::table::{self, Include};
use crate::pipeline::encode;

const STARTED_KEY: Bytes = Bytes::from_static(b"~leader/components-started");
const TIMEOUT: Duration = Duration::from_secs(2);

/// Records whether the leader of `term` runs the scheduler and the controllers. Writes only if that has changed.
///
/// # Errors
/// Returns the store's errors.
pub fn report(store: &Store, term: Term, are_running: bool) -> BoxFuture<'_, Result<(), StoreError>> {
    Box::pin(async move {
        if have_started(&store.view(), term) == are_running {
            return Ok(());
        }
        let put = Op::Put {
            key: STARTED_KEY,
            value: json!(are_running.then_some(term)).to_string().into(),
            split: 0,
            terms: Vec::new(),
        };
        let txn = Txn {
            id: TxnId::random(),
            guards: vec![Guard::Term(term)],
            ops: vec![put],
            cause: Cause::default(),
        };
        store.txn(txn, TIMEOUT).await.map(drop)
    })
}

fn have_started(view: &View, term: Term) -> bool {
    view.get(&STARTED_KEY)
        .is_some_and(|record| record.value == term.to_string())
}

async fn statuses(store: &Store) -> [Value; 3] {
    let (on_leader, of_store) = match store.linearizable_view(TIMEOUT).await {
        Ok(view) if have_started(&view, store.leadership().borrow().term) => (None, None),
        Ok(_) => (
            Some("the leader has not reported that it runs this component".to_owned()),
            None,
        ),
        Err(error) => (
            Some("this master cannot reach a leader".to_owned()),
            Some(error.to_string()),
        ),
    };
    [
        ("controller-manager", &on_leader),
        ("scheduler", &on_leader),
        ("store", &of_store),
    ]
    .map(|(name, error)| {
        let condition = match error {
            None => json!({"type": "Healthy", "status": "True", "message": "ok"}),
            Some(error) => json!({"type": "Healthy", "status": "False", "error": error}),
        };
        json!({"apiVersion": "v1", "kind": "ComponentStatus", "metadata": {"name": name}, "conditions": [condition]})
    })
}

/// Handles a get or a list.
pub(crate) async fn request(authorized: &AuthorizedRequest<'_>, kind: &Arc<Kind>) -> Result<ApiResponse, ApiError> {
    let (format, include) = (authorized.choose(true)?, Include::parse(authorized.options)?);
    let (selection, name) = (Selection::parse(authorized.options, kind)?, &authorized.info.name);
    let mut items = Vec::from(statuses(&authorized.server.store).await);
    items.retain(|item| {
        Object::from_value(Arc::clone(kind), item, 0)
            .is_ok_and(|object| selection.matches(&object) && (name.is_empty() || object.name == *name))
    });
    let is_get = authorized.info.verb == "get";
    let body = match (format.form, items.first().filter(|_| is_get)) {
        (_, None) if is_get => return Err(ApiError::not_found(&COMPONENT_STATUSES, name)),
        (Form::Table, _) => {
            let rows = items
                .iter()
                .map(|item| table::row(kind, item, include, crate::clock::now()));
            table::table(kind, rows.collect(), json!({}), true)
        }
        (Form::Object, Some(item)) => item.clone(),
        (Form::Metadata, Some(item)) => encode::partial_of(item),
        (Form::Object, None) => json!({"apiVersion": "v1", "kind": kind.list_kind(), "metadata": {}, "items": items}),
        (Form::Metadata, None) => {
            let items: Value = items.iter().map(encode::partial_of).collect();
            json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList", "metadata": {}, "items": items})
        }
    };
    Ok(ApiResponse::document(200, &body, format))
}
