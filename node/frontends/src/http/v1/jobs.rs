//! Lists, runs, pauses and resumes jobs.

use pando_protocol::ids::Path;
use pando_protocol::job::{JobAction, JobRow};
use pando_protocol::message::{Change, Query};
use pando_protocol::timestamp;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::routes;

use super::children::{ChangedJson, changed};
use super::pages::PageParams;
use super::reading::{StaleParams, read};
use super::request::{ApiRequest, parsed};
use super::{ApiResult, ApiRoutes};

pub fn routes() -> ApiRoutes {
    ApiRoutes::default()
        .routes(routes!(list_jobs))
        .routes(routes!(get_jobs))
        .routes(routes!(run_job))
        .routes(routes!(pause_job))
        .routes(routes!(resume_job))
}

/// Lists the jobs of all trees with their next times and last results.
#[utoipa::path(
    get, path = "/v1/jobs", tag = "jobs",
    params(PageParams, StaleParams),
    responses((status = 200, body = Vec<JobRow>))
)]
async fn list_jobs(request: ApiRequest) -> ApiResult {
    job_page(&request, None).await
}

/// Lists the jobs at and below a path.
#[utoipa::path(
    get, path = "/v1/jobs/{*path}", tag = "jobs",
    params(PageParams, StaleParams),
    responses((status = 200, body = Vec<JobRow>))
)]
async fn get_jobs(request: ApiRequest) -> ApiResult {
    job_page(&request, Some(request.path()?)).await
}

async fn job_page(request: &ApiRequest, at: Option<Path>) -> ApiResult {
    let (rows, view) = read!(request, Query::Jobs, Jobs, at at);
    request.page(rows, |row| row.path.as_str(), &view)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RunParams {
    /// The past time for which a cron job makes up, such as `2026-12-24T03:00:00Z`.
    #[serde(rename = "for")]
    time: Option<String>,
}

/// Starts a run of a job now. It is refused while the last run has not ended.
#[utoipa::path(
    post, path = "/v1/run-job/{*path}", tag = "jobs",
    params(RunParams),
    responses((status = 200, body = ChangedJson))
)]
async fn run_job(request: ApiRequest) -> ApiResult {
    let time = parsed(request.params::<RunParams>()?.time.as_deref(), timestamp::of_run)?;
    changed(
        &request,
        Change::Job(request.path()?, time.map_or(JobAction::Run, JobAction::RunFor)),
    )
    .await
}

/// Pauses the schedule of a cron job. A run that has begun goes on.
#[utoipa::path(post, path = "/v1/pause-job/{*path}", tag = "jobs", responses((status = 200, body = ChangedJson)))]
async fn pause_job(request: ApiRequest) -> ApiResult {
    changed(&request, Change::Job(request.path()?, JobAction::Pause)).await
}

/// Resumes the schedule of a cron job. The times that have passed are not made up.
#[utoipa::path(post, path = "/v1/resume-job/{*path}", tag = "jobs", responses((status = 200, body = ChangedJson)))]
async fn resume_job(request: ApiRequest) -> ApiResult {
    changed(&request, Change::Job(request.path()?, JobAction::Resume)).await
}
