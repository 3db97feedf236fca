//! The protocol by which a master joins an existing cluster. It proves that it has the join token, receives the
//! encrypted bundle and a member ID, opens its store, and requests membership. The client and server sides are both in
//! this file so that they stay consistent.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use actix_web::{HttpRequest, HttpResponse, web};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trierarch_api::ApiError;
use trierarch_api::cluster_network::ClusterNetwork;
use trierarch_client::join::AUTHORITY_PATH;
use trierarch_client::{Client, Config, Error, JoinToken, Request, fetch_authority};
use trierarch_primitives::backoff;
use trierarch_raft::{Cause, Committed, Guard, Member, MemberRole, NodeId, Op, Store, StoreError, Txn, TxnId, View};

pub use crate::deprecated::join::*;
use crate::identity::{Bundle, BundleError};
use crate::internal_record;
use crate::{masters, network};

const JOIN_PATH: &str = "/trierarch/v1/join";
const MEMBERS_PATH: &str = "/trierarch/v1/members";
/// The key of the last member ID that was allocated. IDs are never reused.
const LAST_ID_KEY: &[u8] = b"trierarch.internal/counters//member-id";
/// The maximum number of bytes of an unauthenticated client's name that are logged.
const NAME_BYTES_SHOWN: usize = 64;
/// How long a master waits for the store while it serves a join.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A master's request to join.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    pub name: String,
    /// The address for Raft traffic from other masters.
    pub peer_address: String,
    /// The address of the master's API server.
    pub api_address: String,
    /// The ID allocated earlier, which a membership request must include. `None` requests a new ID.
    pub id: Option<NodeId>,
    /// A random value that the proof covers.
    pub nonce: String,
    /// The [`JoinToken::proof`] over the other fields.
    pub proof: String,
}

/// The response to a [`JoinRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JoinResponse {
    pub id: NodeId,
    /// The bundle, encrypted with the join token.
    pub bundle: String,
}

impl JoinRequest {
    fn signed_text(&self) -> String {
        format!(
            "{}\n{}\n{}\n{:?}",
            self.name, self.peer_address, self.api_address, self.id
        )
    }

    fn signed(mut self, token: &JoinToken) -> Self {
        self.nonce = uuid::Uuid::new_v4().to_string();
        self.proof = token.proof(&self.nonce, &self.signed_text());
        self
    }

    fn has_valid_proof(&self, token: &JoinToken) -> bool {
        token.verify_proof(&self.nonce, &self.signed_text(), &self.proof)
    }
}

/// A member's own ID and join state, stored in `member.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub id: NodeId,
    /// Whether the cluster has added this master as a member.
    pub joined: bool,
}

/// Why a master could not join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The masters rejected the request or did not respond.
    #[error("cannot join through {0:?}")]
    Client(Vec<String>, #[source] Error),
    /// The bundle could not be decrypted.
    #[error("cannot decrypt the cluster's CAs and keys")]
    Bundle(#[from] BundleError),
    /// A file could not be read or written.
    #[error("cannot read or write {path}")]
    File { path: PathBuf, source: std::io::Error },
}

/// Returns the path of `member.json`.
pub fn membership_path(data_dir: &Path) -> PathBuf {
    data_dir.join("member.json")
}

/// Reads `member.json`. Returns `None` if the file does not exist yet.
///
/// # Errors
/// Returns [`JoinError::File`] if the file cannot be read or parsed.
pub fn load_membership(data_dir: &Path) -> Result<Option<Membership>, JoinError> {
    let path = membership_path(data_dir);
    match std::fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|e| JoinError::File {
            path,
            source: std::io::Error::other(e.to_string()),
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(JoinError::File { path, source }),
    }
}

/// Writes `member.json`.
///
/// # Errors
/// Returns [`JoinError::File`] if the file cannot be written.
pub fn save_membership(data_dir: &Path, membership: &Membership) -> Result<(), JoinError> {
    let path = membership_path(data_dir);
    let text = serde_json::to_vec(membership).expect("plain numbers always serialize");
    crate::identity::pki::write_private(&path, &text).map_err(|source| JoinError::File { path, source })
}

/// The client side of the join protocol.
pub struct Joiner {
    client: Client,
    token: JoinToken,
    servers: Vec<String>,
    query: String,
}

impl Joiner {
    /// Connects to a master and checks its CA certificate against the token. Retries until a master responds.
    ///
    /// # Errors
    /// Returns [`JoinError::Client`] if the token pins a different CA.
    pub async fn connect(servers: Vec<String>, token: JoinToken) -> Result<Self, JoinError> {
        let join_error = |error| JoinError::Client(servers.clone(), error);
        let ca_pem = retry_while_unavailable(|| fetch_authority(&servers, &token))
            .await
            .map_err(join_error)?;
        let tls = trierarch_client::tls::config(&ca_pem, None).map_err(|e| join_error(Error::Config(e.to_string())))?;
        let client = Client::new(Config {
            servers: servers.clone(),
            tls: Arc::new(tls),
            token: None,
            user_agent: "trierarch-join".to_owned(),
            timeout: TIMEOUT,
        })
        .map_err(join_error)?;
        Ok(Self {
            client,
            token,
            servers,
            query: masters::joiner_query(),
        })
    }

    /// Lets the cluster compare this master's ranges with its own.
    pub(crate) fn with_network(mut self, options: &ClusterNetwork) -> Self {
        self.query += &network::options::joiner_query(options);
        self
    }

    async fn post(&self, path: &str, request: JoinRequest) -> Result<Bytes, JoinError> {
        let path = &format!("{path}?{}", self.query);
        let pending_response = retry_while_unavailable(|| async {
            let body =
                serde_json::to_value(request.clone().signed(&self.token)).map_err(|e| Error::Decode(e.to_string()))?;
            self.client
                .request(Request::json(http::Method::POST, path.as_str(), &body))
                .await
        });
        pending_response
            .await
            .map(|response| response.body)
            .map_err(|error| JoinError::Client(self.servers.clone(), error))
    }

    /// Requests a member ID and the bundle.
    ///
    /// # Errors
    /// Returns [`JoinError`] if the request is rejected or the bundle cannot be decrypted.
    pub async fn apply(&self, request: JoinRequest) -> Result<(NodeId, Bundle), JoinError> {
        let body = self.post(JOIN_PATH, request).await?;
        let response: JoinResponse = serde_json::from_slice(&body)
            .map_err(|e| JoinError::Client(self.servers.clone(), Error::Decode(e.to_string())))?;
        Ok((response.id, Bundle::open(&response.bundle, &self.token)?))
    }

    /// Requests membership. The store must already be open, so that the leader can replicate to it.
    ///
    /// # Errors
    /// Returns [`JoinError::Client`] if the request is rejected.
    pub async fn become_member(&self, request: JoinRequest) -> Result<(), JoinError> {
        self.post(MEMBERS_PATH, request).await.map(drop)
    }
}

/// Retries while no master is reachable or the response is 404 or 5xx, for example because there is no leader.
async fn retry_while_unavailable<T, F: Future<Output = Result<T, Error>>>(
    mut attempt: impl FnMut() -> F,
) -> Result<T, Error> {
    let mut backoff = Duration::from_millis(50);
    let mut failures = 0_u64;
    loop {
        let error = match attempt().await {
            Err(error @ Error::Transport { .. }) => error,
            Err(error)
                if error
                    .reason()
                    .is_some_and(|reason| reason.code() >= 500 || reason.code() == 404) =>
            {
                error
            }
            result => return result,
        };
        failures += 1;
        if failures.is_multiple_of(10) {
            tracing::warn!(%error, "Still waiting for a master");
        }
        tokio::time::sleep(backoff).await;
        backoff = backoff::doubled(backoff, Duration::from_secs(1));
    }
}

/// The server side of the join protocol.
pub struct JoinService {
    store: Store,
    /// The bundle at the master's start. The store may have a newer one.
    bundle: Bundle,
    /// This master's network options.
    network: Option<ClusterNetwork>,
}

impl JoinService {
    /// Creates a service that admits masters that prove they have `token`, the bundle's join token, or the token that
    /// has replaced it in a rotation.
    pub fn new(store: Store, bundle: Bundle, token: JoinToken) -> Arc<Self> {
        Self::with_network(store, bundle, &token, None)
    }

    /// Like [`JoinService::new`], but also refuses masters that do not fit the cluster's network.
    pub(crate) fn with_network(
        store: Store,
        bundle: Bundle,
        token: &JoinToken,
        network: Option<ClusterNetwork>,
    ) -> Arc<Self> {
        let bundle = Bundle {
            join_token: token.to_string(),
            ..bundle
        };
        Arc::new(Self { store, bundle, network })
    }

    /// Registers the service's HTTP routes.
    pub fn mount(self: &Arc<Self>, config: &mut web::ServiceConfig) {
        let service = web::Data::from(Arc::clone(self));
        config
            .app_data(service)
            .route(AUTHORITY_PATH, web::get().to(serve_ca_certificate))
            .route(JOIN_PATH, web::post().to(join))
            .route(MEMBERS_PATH, web::post().to(add_member));
    }

    fn current(&self, view: &View) -> Result<(Bundle, JoinToken), ApiError> {
        let bundle = crate::rotation::current(view, &self.bundle).map_err(ApiError::internal)?;
        let token = bundle
            .token()
            .ok_or_else(|| ApiError::internal("the cluster's join token is damaged"))?;
        Ok((bundle, token))
    }

    /// Returns the newest bundle and its token if the request proves that token.
    async fn check(&self, request: &JoinRequest, query: &str) -> Result<(Bundle, JoinToken), ApiError> {
        if request.has_valid_proof(&self.current(&self.store.view())?.1) {
            // A master that lags behind or is partitioned must not accept a token that has been replaced.
            let view = self.store.linearizable_view(TIMEOUT).await;
            let (bundle, token) =
                self.current(&view.map_err(|error| trierarch_apiserver::apiserver::store_error(&error))?)?;
            if request.has_valid_proof(&token) {
                // This follows the proof, because its error shows the cluster's ranges.
                if let Some(options) = self.network {
                    network::options::check_joiner(&self.store, options, query)?;
                }
                return Ok((bundle, token));
            }
        }
        // The name is unauthenticated input, so it is truncated for the log.
        let name = &request.name[..request.name.floor_char_boundary(NAME_BYTES_SHOWN)];
        tracing::warn!(name, "Refused a join with a wrong token");
        Err(ApiError::new(
            trierarch_api::Reason::Unauthorized,
            "the join token is not valid for this cluster",
        ))
    }

    async fn admit(&self, request: &JoinRequest, query: &str) -> Result<JoinResponse, ApiError> {
        let (bundle, token) = self.check(request, query).await?;
        let id = match request.id {
            Some(id) => id,
            None => next_id(&self.store, &request.name).await?,
        };
        let bundle = bundle.seal(&token).map_err(ApiError::internal)?;
        tracing::info!(name = request.name, id, "Admitted a master");
        Ok(JoinResponse { id, bundle })
    }

    async fn add(&self, request: &JoinRequest, query: &str) -> Result<(), ApiError> {
        self.check(request, query).await?;
        let id = request
            .id
            .ok_or_else(|| ApiError::bad_request("a membership request must include a member ID"))?;
        let member = Member {
            id,
            peer_address: request.peer_address.clone(),
            api_address: request.api_address.clone(),
            role: MemberRole::Voter,
        };
        let to_api_error = |error: StoreError| trierarch_apiserver::apiserver::store_error(&error);
        for lost in replaced_members(&self.store.status().members, &member) {
            tracing::warn!(
                name = request.name,
                lost,
                by = id,
                "A master rejoined with an empty data directory, replacing its old member"
            );
            self.store.remove_member(lost, TIMEOUT).await.map_err(to_api_error)?;
        }
        self.store.add_member(member, TIMEOUT).await.map_err(to_api_error)
    }
}

/// Returns the members that `new` replaces. Two members cannot listen on the same address, so an older member at that
/// address is gone, along with its data.
fn replaced_members(members: &[Member], new: &Member) -> Vec<NodeId> {
    members
        .iter()
        .filter(|member| member.peer_address == new.peer_address && member.id != new.id)
        .map(|member| member.id)
        .collect()
}

/// Allocates the next member ID. The first master has ID 1.
async fn next_id(store: &Store, name: &str) -> Result<NodeId, ApiError> {
    let to_api_error = |error: StoreError| trierarch_apiserver::apiserver::store_error(&error);
    loop {
        let view = store.linearizable_view(TIMEOUT).await.map_err(to_api_error)?;
        let current = view.get(LAST_ID_KEY);
        let last: NodeId = internal_record::read(&view, LAST_ID_KEY)
            .map_err(|error| ApiError::unavailable(error.to_string()))?
            .unwrap_or(1);
        let key = Bytes::from_static(LAST_ID_KEY);
        let guard = match current {
            Some(record) => Guard::Revision {
                key: key.clone(),
                revision: record.revision,
            },
            None => Guard::Absent { key: key.clone() },
        };
        let txn = Txn {
            id: TxnId::random(),
            guards: vec![guard],
            ops: vec![Op::Put {
                key,
                value: Bytes::from((last + 1).to_string()),
                split: 0,
                terms: Vec::new(),
            }],
            cause: Cause {
                user: "system:master".to_owned(),
                agent: format!("trierarch-join/{name}"),
                verb: "join".to_owned(),
                time_unix_ms: crate::clock::now().as_millisecond(),
            },
        };
        if let Committed::At(_) = store.txn(txn, TIMEOUT).await.map_err(to_api_error)? {
            return Ok(last + 1);
        }
    }
}

fn respond<T: Serialize>(outcome: Result<T, ApiError>) -> HttpResponse {
    match outcome {
        Ok(response) => HttpResponse::Ok().json(response),
        Err(error) => {
            let code = actix_web::http::StatusCode::from_u16(error.reason.code())
                .unwrap_or(actix_web::http::StatusCode::INTERNAL_SERVER_ERROR);
            HttpResponse::build(code).json(error.to_status())
        }
    }
}

#[derive(Deserialize)]
struct Pin {
    #[serde(default)]
    hash: String,
}

/// Serves the current CA certificate, or the previous one while it is trusted and the client's token pins it.
async fn serve_ca_certificate(service: web::Data<JoinService>, pin: web::Query<Pin>) -> HttpResponse {
    let bundle = match service.current(&service.store.view()) {
        Ok((bundle, _)) => bundle,
        Err(error) => return respond::<()>(Err(error)),
    };
    HttpResponse::Ok().content_type("application/x-pem-file").body(
        bundle
            .pinned_by(&pin.hash)
            .unwrap_or(&bundle.cluster.certificate_pem)
            .to_owned(),
    )
}

async fn join(service: web::Data<JoinService>, http: HttpRequest, request: web::Json<JoinRequest>) -> HttpResponse {
    if let Err(error) = masters::check_joiner(&service.store, http.query_string()) {
        return respond::<()>(Err(error));
    }
    respond(service.admit(&request, http.query_string()).await)
}

async fn add_member(
    service: web::Data<JoinService>,
    http: HttpRequest,
    request: web::Json<JoinRequest>,
) -> HttpResponse {
    if let Err(error) = masters::check_joiner(&service.store, http.query_string()) {
        return respond::<()>(Err(error));
    }
    respond(service.add(&request, http.query_string()).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn join_request() -> JoinRequest {
        JoinRequest {
            name: "m2".to_owned(),
            peer_address: "127.0.0.1:1".to_owned(),
            api_address: "127.0.0.1:2".to_owned(),
            id: None,
            nonce: String::new(),
            proof: String::new(),
        }
    }

    #[test]
    fn proof_covers_the_whole_join_request() {
        let token = JoinToken::generate(b"authority");
        let signed = join_request().signed(&token);
        assert!(signed.has_valid_proof(&token));
        assert!(
            !JoinRequest {
                api_address: "6.6.6.6:1".to_owned(),
                ..signed.clone()
            }
            .has_valid_proof(&token)
        );
        assert!(
            !JoinRequest {
                id: Some(1),
                ..signed.clone()
            }
            .has_valid_proof(&token)
        );
        assert!(!signed.has_valid_proof(&JoinToken::generate(b"authority")));
    }

    #[test]
    fn a_member_that_lost_its_disk_is_replaced() {
        let member = |id: NodeId, port: u16| Member {
            id,
            peer_address: format!("127.0.0.1:{port}"),
            api_address: String::new(),
            role: MemberRole::Voter,
        };
        let members = [member(1, 1), member(2, 2), member(3, 3)];
        assert_eq!(replaced_members(&members, &member(4, 2)), [2]);
        assert_eq!(replaced_members(&members, &member(2, 2)), Vec::<NodeId>::new());
        assert_eq!(replaced_members(&members, &member(4, 4)), Vec::<NodeId>::new());
    }

    #[test]
    fn membership_file_round_trips() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(load_membership(dir.path()).expect("nothing there"), None);
        let membership = Membership { id: 3, joined: true };
        save_membership(dir.path(), &membership).expect("written");
        assert_eq!(load_membership(dir.path()).expect("readable"), Some(membership));
    }

    #[tokio::test]
    async fn an_undecodable_counter_does_not_hand_out_an_id_again() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(trierarch_raft::StoreConfig::new(1, dir.path().join("store")))
            .await
            .unwrap();
        store.initialize().await.unwrap();
        assert_eq!(next_id(&store, "m2").await.unwrap(), 2);

        internal_record::put_undecodable(&store, LAST_ID_KEY).await;
        assert!(
            next_id(&store, "m3")
                .await
                .unwrap_err()
                .message
                .contains("newer release")
        );
        store.close().await;
    }
}
