//! `/raft/v1/encryption`: the status, and the rotation of the keys. Access is controlled as for all of `/raft/v1`.

use std::sync::Arc;

use actix_web::{HttpMessage as _, HttpRequest, HttpResponse, web};
use trierarch_api::ApiError;
use trierarch_apiserver::User;
use trierarch_apiserver::server::routes;

use super::Encryption;

impl Encryption {
    /// Adds the routes. They must be added before the scope `/raft/v1`, which would otherwise match them.
    pub(crate) fn mount(self: &Arc<Self>, config: &mut web::ServiceConfig) {
        config.service(
            web::scope("/raft/v1/encryption")
                .app_data(web::Data::from(Arc::clone(self)))
                .route("", web::get().to(status))
                .route("/rotate", web::post().to(rotate)),
        );
    }
}

/// Responds with the status. With the query `problems`, it has only that field, which costs nothing to produce.
async fn status(request: HttpRequest, encryption: web::Data<Encryption>) -> HttpResponse {
    if request.query_string() == "problems" {
        return HttpResponse::Ok().json(serde_json::json!({"problems": encryption.problem.lock().as_slice()}));
    }
    // The status reads every record, which takes too long for a thread that serves connections.
    let status = tokio::task::spawn_blocking(move || encryption.status()).await;
    match status.map_err(anyhow::Error::from).flatten() {
        Ok(status) => HttpResponse::Ok().json(status),
        Err(error) => routes::refuse(&ApiError::internal(format!("{error:#}"))),
    }
}

async fn rotate(request: HttpRequest, encryption: web::Data<Encryption>) -> HttpResponse {
    let user = request.extensions().get::<User>().map(|user| user.name.clone());
    match encryption.rotate().await {
        Ok(generation) => {
            tracing::info!(user, generation, "Replaced the data keys");
            HttpResponse::Ok().json(serde_json::json!({"generation": generation}))
        }
        Err(error) => routes::refuse(&ApiError::unavailable(format!("cannot rotate the keys: {error:#}"))),
    }
}
