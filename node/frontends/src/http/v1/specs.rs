//! Applies, reverts and deletes trees.

use axum::body::Body;
use pando_protocol::ids::{Path, TreeName};
use pando_protocol::json::DifferenceJson;
use pando_protocol::mail::Leftover;
use pando_protocol::message::{Call, Change, Found, Freshness, Query};
use pando_protocol::sentences;
use pando_protocol::view::SpecRow;
use pando_spec_file::ReadOptions;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

use super::children::{ChangedJson, changed};
use super::files::await_downloads;
use super::reading::{StaleParams, outcome, read};
use super::request::ApiRequest;
use super::sending::RawBytes;
use super::{ApiResult, ApiRoutes};
use crate::http::problem::{HttpErrorKind, malformed};

pub fn routes() -> ApiRoutes {
    ApiRoutes::default()
        .routes(routes!(apply, delete_tree, list_specs))
        .routes(routes!(revert))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct LeftoverParams {
    /// If this removes a mailbox, keep its messages as dead letters.
    #[serde(default)]
    dead_letter: bool,
    /// If this removes a mailbox, delete its messages, dead letters and state.
    #[serde(default)]
    purge: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ApplyParams {
    /// Only say what would change, like `pando diff`.
    #[serde(default)]
    dry_run: bool,
}

/// What applying a spec did or would do.
#[derive(Serialize, ToSchema)]
struct AppliedJson {
    /// This is empty if the tree already matches the spec.
    differences: Vec<DifferenceJson>,
    /// The consequences are in the events after this number. It is `null` in a dry run.
    event: Option<u64>,
    /// What is allowed in the spec, but may surprise.
    warnings: Vec<String>,
}

/// Creates or updates a tree. The body is a spec file, in TOML or JSON.
#[utoipa::path(
    put, path = "/v1/specs/{tree}", tag = "specs",
    params(ApplyParams, LeftoverParams),
    request_body(content((Object = "application/json"), (String = "text/plain"), (RawBytes = "application/octet-stream"))),
    responses((status = 200, body = AppliedJson))
)]
async fn apply(request: ApiRequest, body: Body) -> ApiResult {
    let ApplyParams { dry_run } = request.params()?;
    let leftover = leftover(&request)?;
    let tree: TreeName = request.name()?;
    // Parsing takes time, so a caller who may not even read the tree is refused first.
    request.caller.may(&Call::Read {
        query: Query::Tree(Some(Path::root(&tree))),
        freshness: Freshness::Stale,
    })?;
    let (text, _reserved) = request.body(body, pando_spec_file::MAX_FILE as usize).await?;
    let mut spec = request
        .api
        .in_read_queue(move || pando_spec_file::read_text("spec", &text[..], &ReadOptions::default()))
        .await??
        .spec;
    if spec.name != tree {
        return Err(HttpErrorKind::BadSpec.because(format!(
            "the spec is named {}, but the URL names {tree}: make them the same",
            spec.name
        )));
    }
    if spec.writes_unset_values() {
        let query = Query::Spec {
            tree,
            number: None,
            with_secrets: false,
        };
        // A new tree has no stored spec. Any other refusal comes again below.
        if let Ok((Found::Spec(stored), _)) = request.try_read(&request.caller, query).await? {
            spec.keep_unset_keys(&stored);
        }
    }
    let mut warnings: Vec<_> = pando_spec_file::warnings(&spec)
        .iter()
        .map(sentences::warning)
        .collect();
    let (differences, event) = if dry_run {
        (read!(request, Query::Diff(spec), Differences).0, None)
    } else {
        await_downloads(&request, &spec).await?;
        let applied = request
            .api
            .change(&request.caller, Change::apply(spec, leftover))
            .await?;
        (applied.differences, Some(applied.event))
    };
    warnings.extend(differences.iter().flat_map(|one| &one.left).map(ToString::to_string));
    outcome(&AppliedJson {
        differences: differences.into_iter().map(Into::into).collect(),
        event,
        warnings,
    })
}

/// Stops everything in a tree, then deletes the tree.
#[utoipa::path(
    delete, path = "/v1/specs/{tree}", tag = "specs",
    params(LeftoverParams),
    responses((status = 200, body = ChangedJson))
)]
async fn delete_tree(request: ApiRequest) -> ApiResult {
    changed(&request, Change::delete(request.name()?, leftover(&request)?)).await
}

/// Lists the kept specs of a tree, the oldest first.
#[utoipa::path(
    get, path = "/v1/specs/{tree}", tag = "specs",
    params(StaleParams),
    responses((status = 200, body = Vec<SpecRow>))
)]
async fn list_specs(request: ApiRequest) -> ApiResult {
    let (rows, view) = read!(request, Query::Specs(request.name()?), Specs);
    request.show(&rows, &view)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RevertParams {
    /// The number of the spec. The default is the last good one, or else the last one whose updates have finished.
    to: Option<u64>,
}

/// Restores an earlier spec of a tree.
#[utoipa::path(
    post, path = "/v1/specs/{tree}/revert", tag = "specs",
    params(RevertParams, LeftoverParams),
    responses((status = 200, body = ChangedJson))
)]
async fn revert(request: ApiRequest) -> ApiResult {
    let RevertParams { to } = request.params()?;
    changed(
        &request,
        Change::Revert {
            tree: request.name()?,
            to,
            leftover: leftover(&request)?,
        },
    )
    .await
}

fn leftover(request: &ApiRequest) -> ApiResult<Leftover> {
    match request.params()? {
        LeftoverParams {
            dead_letter: true,
            purge: true,
        } => Err(malformed("choose either dead_letter or purge")),
        LeftoverParams { dead_letter: true, .. } => Ok(Leftover::DeadLetter),
        LeftoverParams { purge: true, .. } => Ok(Leftover::Purge),
        LeftoverParams { .. } => Ok(Leftover::Refuse),
    }
}
