//! Serves the routes of the HTTP API. One line both serves a route and adds it to the OpenAPI document.

#![allow(unused_qualifications, reason = "utoipa generates qualified names")]

mod asking;
mod backups;
mod children;
mod cluster;
mod dead_letters;
mod discovery;
mod document;
mod events;
mod files;
mod jobs;
mod last_errors;
mod logs;
mod mailboxes;
mod on_demand;
mod pages;
mod reading;
mod request;
mod results;
mod scheduled;
mod sending;
mod specs;
mod states;
mod streams;
mod tokens;
mod trees;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::Method;
use axum::http::header::{CACHE_CONTROL, X_CONTENT_TYPE_OPTIONS};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use futures_util::FutureExt;
use pando_node_api::Api;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub use self::document::openapi;
use self::request::{RouteState, without_unread_body};
use super::problem::{HttpErrorKind, HttpProblem};

type ApiResult<T = Response> = Result<T, HttpProblem>;
type ApiRoutes = OpenApiRouter<Arc<RouteState>>;

pub(super) fn router(api: Arc<Api>) -> Router {
    let no_route =
        any(async || HttpErrorKind::NoRoute.because("there is no such route: GET /v1/openapi.json lists the routes"));
    let wrong_method = async |method: Method| {
        HttpErrorKind::WrongMethod.because(format!(
            "this route does not take {method}: the header Allow lists its methods"
        ))
    };
    Router::from(described())
        .method_not_allowed_fallback(wrong_method)
        .route("/v1", no_route.clone())
        .route("/v1/", no_route.clone())
        .route("/v1/{*unknown}", no_route)
        .layer(from_fn(guarded))
        .with_state(Arc::new(RouteState::new(api)))
}

fn described() -> ApiRoutes {
    let subjects = [
        backups::routes,
        children::routes,
        cluster::routes,
        dead_letters::routes,
        discovery::routes,
        events::routes,
        jobs::routes,
        on_demand::routes,
        mailboxes::routes,
        results::routes,
        scheduled::routes,
        sending::routes,
        specs::routes,
        states::routes,
        tokens::routes,
        trees::routes,
    ];
    let single = ApiRoutes::default()
        .routes(routes!(asking::ask))
        .routes(routes!(files::store_file))
        .routes(routes!(logs::read_logs))
        .routes(routes!(document::get_openapi));
    subjects.into_iter().fold(single, |all, subject| all.merge(subject()))
}

/// Refuses a body that nobody would read, turns a panic into a problem, and keeps browsers and proxies from storing or interpreting an answer.
async fn guarded(request: Request, next: Next) -> impl IntoResponse {
    let answer = async { ApiResult::Ok(next.run(without_unread_body(request).await?).await) };
    let answered = AssertUnwindSafe(answer).catch_unwind().await;
    let bug = |_| HttpErrorKind::Internal.because("internal error: please report this with the log of the node");
    (
        [(CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")],
        answered.map_err(bug),
    )
}
