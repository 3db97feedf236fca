//! Sends a copy of a request in the background, and discards the response.

use std::sync::Arc;
use std::time::Duration;

use http::header::UPGRADE;
use http::request::Parts;
use http::{HeaderValue, Request};
use http_body_util::BodyExt as _;

use super::{CDN_LOOP, MirrorBudget, Upload, Upstream};
use crate::headers;
use crate::options::Timeouts;

const TIMEOUT: Duration = Duration::from_secs(30);
/// What a copy's head and connection take from the budget. This also limits the number of copies.
const REQUEST_BYTES: usize = 64 << 10;
/// A response is read only so that its connection can be reused.
const RESPONSE_FRAMES_MAX: usize = 16;
/// Marks a copy. It is not copied again, because a mirror that leads back to its rule would otherwise never stop.
const MARK: &str = "trierarch-mirror";

impl Upstream {
    pub(crate) fn mirror(self: &Arc<Self>, head: &Parts, upload: &mut Upload, budget: &MirrorBudget) {
        if head.headers.contains_key(UPGRADE)
            || headers::list(&head.headers, &CDN_LOOP).any(|hop| hop == MARK.as_bytes())
        {
            return;
        }
        let Some(reservation) = budget.reserve(REQUEST_BYTES) else {
            return;
        };
        let (backend, mut request) = (Arc::clone(self), Request::from_parts(head.clone(), upload.copy(budget)));
        request.headers_mut().append(CDN_LOOP, HeaderValue::from_static(MARK));
        tokio::spawn(tokio::time::timeout(TIMEOUT, async move {
            let _reservation = reservation;
            let (mut response, _lease) = backend.send(request, &Timeouts::default(), None).await.ok()?;
            for _ in 0..RESPONSE_FRAMES_MAX {
                response.frame().await?.ok()?;
            }
            Some(())
        }));
    }
}
