//! The HTTP server and its routes.

use std::net::TcpListener;

use actix_web::middleware::from_fn;
use actix_web::{App, HttpServer, web};
use tokio::sync::watch;

use crate::access::credentials::Credentials;
use crate::access::{self, peer};
use crate::context::Context;
use crate::contexts::{self, Contexts};
use crate::forwards::{self, Forwards};
use crate::view::layout;
use crate::{actions, assets, lab, live, streams};

/// The API server accepts objects of 3 MiB, and percent-encoding can triple their size.
const FORM_BYTES_MAX: usize = 10 << 20;

/// The settings of the server.
pub struct Options {
    /// A socket that listens on 127.0.0.1.
    pub listener: TcpListener,
    pub context: Context,
    /// The IDs of the local users whose processes may connect.
    pub users: Vec<u32>,
    /// The path that a browser opens after signing in.
    pub first_page: String,
}

/// A server that has been started.
pub struct Server {
    /// Serves requests while it is polled, and completes after SIGINT or SIGTERM.
    pub running: actix_web::dev::Server,
    /// The code for `/sign-in?code=CODE`. It changes each time that it is used.
    pub codes: watch::Receiver<String>,
}

/// Starts a server whose user can switch from the context of `options` to others.
///
/// # Errors
/// Returns an error if the listener cannot be used.
pub fn start_with_contexts(options: Options, choices: Contexts) -> std::io::Result<Server> {
    let Options {
        listener,
        context,
        users,
        first_page,
    } = options;
    let credentials = web::Data::new(Credentials::new(listener.local_addr()?.port(), first_page));
    let (codes, context) = (credentials.codes(), web::Data::new(context));
    let (choices, forward_users) = (web::Data::new(choices), users.clone());
    let application = move || {
        App::new()
            .app_data(credentials.clone())
            .app_data(context.clone())
            .app_data(web::FormConfig::default().limit(FORM_BYTES_MAX))
            .app_data(choices.clone())
            .app_data(web::Data::new(Forwards::new(&forward_users)))
            // The last middleware runs first, so a refused request opens no context.
            .wrap(from_fn(contexts::select))
            .wrap(from_fn(access::guard))
            .route("/sign-in", web::get().to(access::sign_in))
            .route("/assets/{name:.*}", web::get().to(assets::serve))
            .route("/live", web::get().to(live::connect))
            .route("/contexts", web::get().to(contexts::list))
            .configure(forwards::routes)
            .route("/logs", web::get().to(streams::logs::connect))
            .route("/terminal", web::get().to(streams::terminal::connect))
            .route("/actions", web::post().to(actions::handle))
            .configure(lab::routes)
            .route("/{page:.*}", web::get().to(async || layout::live_page()))
    };
    let running = HttpServer::new(application)
        .on_connect(move |connection, extensions| {
            if let Some(trusted) = connection
                .downcast_ref()
                .and_then(|stream| peer::identify(stream, &users))
            {
                extensions.insert(trusted);
            }
        })
        .tcp_nodelay(true)
        // The client's connections belong to the runtime that opened them, and each worker has its own runtime.
        .workers(1)
        .shutdown_timeout(0)
        .listen(listener)?
        .run();
    Ok(Server { running, codes })
}
