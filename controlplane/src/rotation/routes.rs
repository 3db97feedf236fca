//! The HTTP API of rotations. No request or response contains a secret.

use std::sync::Arc;

use actix_web::{HttpMessage as _, HttpRequest, HttpResponse, web};
use serde::{Deserialize, Serialize};
use trierarch_api::conditions::HasConditions;
use trierarch_api::{ApiError, Reason, Snapshot};
use trierarch_apiserver::apiserver::store_error;
use trierarch_apiserver::server::routes::refuse;
use trierarch_apiserver::{ApiServer, User};
use trierarch_client::rotation::{self, APPLIED_ANNOTATION, PublicCredentials};
use trierarch_raft::{Member, View};

use super::nodes::{NODES, public_credentials};
use super::plan::{self, Pending, Refusal, Status, Step};
use super::{FEATURE, record};
use crate::identity::{Bundle, Pki};
use crate::{bootstrap, masters, token_secrets};

/// A `GET` of this path returns the [`Status`]. A `POST` to `PATH/STEP` takes a [`Step`], and returns the status.
pub const PATH: &str = "/raft/v1/credentials";

struct RotationApi {
    server: Arc<ApiServer>,
    pki: Arc<Pki>,
}

#[derive(Deserialize)]
struct Options {
    #[serde(default)]
    force: bool,
}

/// Adds the routes. They must be added before the scope `/raft/v1`, and the caller must authorize that prefix.
pub(crate) fn mount(routes: &mut web::ServiceConfig, server: &Arc<ApiServer>, pki: &Arc<Pki>) {
    routes
        .app_data(web::Data::new(RotationApi {
            server: Arc::clone(server),
            pki: Arc::clone(pki),
        }))
        .route(rotation::PATH, web::get().to(serve_public_credentials))
        .route(PATH, web::get().to(serve_status))
        .route(&format!("{PATH}/{{step}}"), web::post().to(take_step));
}

impl RotationApi {
    /// Returns a linearizable view and its bundle.
    async fn read(&self) -> Result<(View, Bundle), ApiError> {
        let view = self.server.store().linearizable_view(record::TIMEOUT).await;
        let view = view.map_err(|error| store_error(&error))?;
        let bundle = record::current(&view, &self.pki.current()).map_err(ApiError::internal)?;
        Ok((view, bundle))
    }

    fn status(&self, view: &View, bundle: &Bundle) -> Result<Status, ApiError> {
        let (store, snapshot) = (self.server.store(), self.server.snapshot());
        let public = public_credentials(bundle).map_err(ApiError::internal)?;
        let pending = |member: Member| Pending {
            name: member.api_address,
            is_expected: true,
        };
        let mut behind = store.status().members;
        behind.retain(|member| !record::has_acknowledged(view, member.id, bundle));
        Ok(Status {
            generation: bundle.rotation.generation,
            key_in_progress: bundle.rotation.trusts_second_key(),
            ca_in_progress: bundle.rotation.trusts_previous_ca(),
            agent_token_is_current: bundle
                .token()
                .is_some_and(|token| bootstrap::admits_agents(&snapshot, &token)),
            older_masters: masters::lacking(store, FEATURE).into_iter().map(pending).collect(),
            masters: behind.into_iter().map(pending).collect(),
            nodes: match bundle.rotation.generation {
                0 => Vec::new(),
                _ => pending_nodes(&snapshot, &public),
            },
            secrets: token_secrets::outdated(&snapshot, &public.token_key_id),
        })
    }

    async fn take(&self, step: Step, force: bool, user: &str) -> Result<Status, ApiError> {
        loop {
            let (view, bundle) = self.read().await?;
            let status = self.status(&view, &bundle)?;
            let next = match plan::next(&bundle, step, &status, force, crate::clock::now()) {
                Ok(Some(next)) => next,
                Ok(None) => return Ok(status),
                Err(Refusal::Bundle(error)) => return Err(ApiError::internal(error)),
                Err(refusal) => return Err(ApiError::new(Reason::Conflict, refusal.to_string())),
            };
            // An older master would save the bundle without the pinned storage secret, and so lose the Secrets' key.
            let exclusion = self
                .server
                .store()
                .require_format(crate::features::ENCRYPTED_STORE_FORMAT, record::TIMEOUT);
            exclusion.await.map_err(|error| store_error(&error))?;
            match record::commit(self.server.store(), &view, &next, user).await {
                Ok(true) => {
                    tracing::info!(
                        user,
                        ?step,
                        force,
                        generation = next.rotation.generation,
                        "Rotated credentials"
                    );
                    return self.status(&view, &next);
                }
                // Another request took a step first.
                Ok(false) => {}
                Err(record::RecordError::Store(error)) => return Err(store_error(&error)),
                Err(error) => return Err(ApiError::internal(error)),
            }
        }
    }
}

fn pending_nodes(snapshot: &dyn Snapshot, public: &PublicCredentials) -> Vec<Pending> {
    let (digest, mut pending) = (public.digest(), Vec::new());
    for node in snapshot.list(&NODES, None) {
        let value = node.value();
        if value["metadata"]["annotations"][APPLIED_ANNOTATION] != digest.as_str() {
            let is_ready = value.is_ready();
            pending.push(Pending {
                name: node.name.clone(),
                is_expected: is_ready,
            });
        }
    }
    pending
}

fn respond(outcome: Result<impl Serialize, ApiError>) -> HttpResponse {
    outcome.map_or_else(|error| refuse(&error), |body| HttpResponse::Ok().json(body))
}

/// The read is linearizable, so that a master that lags behind cannot make an agent trust a removed CA again.
async fn serve_public_credentials(api: web::Data<RotationApi>) -> HttpResponse {
    let read = api.read().await;
    respond(read.and_then(|(_, bundle)| public_credentials(&bundle).map_err(ApiError::internal)))
}

async fn serve_status(api: web::Data<RotationApi>) -> HttpResponse {
    respond(api.read().await.and_then(|(view, bundle)| api.status(&view, &bundle)))
}

async fn take_step(
    request: HttpRequest,
    api: web::Data<RotationApi>,
    step: web::Path<Step>,
    options: web::Query<Options>,
) -> HttpResponse {
    let user = request.extensions().get::<User>().map(|user| user.name.clone());
    respond(api.take(*step, options.force, &user.unwrap_or_default()).await)
}
