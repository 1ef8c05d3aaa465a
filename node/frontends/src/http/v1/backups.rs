//! Saves and restores backups, in the file format of the command line.

use std::fs::File;
use std::io::{self, Write};

use axum::body::{Body, HttpBody};
use futures_util::{StreamExt, stream};
use pando_client::backup::file::BackupEncoder;
use pando_client::backup::restore::{RestoreRequest, VerifiedBackup};
use pando_node_api::REQUEST_LIMIT;
use pando_node_host::threads::{DiskThreads, DropOnDiskThread};
use pando_node_runner::files::SparingWriter;
use pando_protocol::backup::BackupSummary;
use pando_protocol::message::{Call, Item};
use pando_protocol::rejection::Rejection;
use tokio::time::timeout;
use utoipa_axum::routes;

use super::reading::outcome;
use super::request::ApiRequest;
use super::sending::RawBytes;
use super::streams::streamed;
use super::{ApiResult, ApiRoutes};
use crate::http::problem::{HttpErrorKind, malformed};

/// The largest backup that a client may send.
const MAX_BACKUP: u64 = 4 << 30;

pub fn routes() -> ApiRoutes {
    ApiRoutes::default()
        .routes(routes!(save_backup))
        .routes(routes!(restore_backup))
}

/// Streams a backup, like `pando cluster snapshot save`. If it fails halfway, the connection breaks.
#[utoipa::path(
    get, path = "/v1/backup", tag = "cluster",
    responses((status = 200, body = RawBytes, content_type = "application/octet-stream"))
)]
async fn save_backup(request: ApiRequest) -> ApiResult {
    let mut items = request.api.items(&request.caller, Call::Backup).await?;
    let first = items.next().await.unwrap_or_default();
    if let [Item::Failed(refusal)] = &first[..] {
        return Err(refusal.clone().into());
    }
    let rest = stream::unfold(items, async |mut items| {
        Some((stream::iter(items.next().await?), items))
    });
    let mut encoder = BackupEncoder::default();
    let body = stream::iter(first).chain(rest.flatten()).map(move |item| match item {
        Item::Backup(record) => encoder.encode(&record),
        Item::Failed(refusal) => {
            tracing::warn!(%refusal, "a backup over HTTP has failed");
            Err(io::Error::other(refusal))
        }
        _ => Ok(Vec::new()),
    });
    Ok(streamed("application/octet-stream", body))
}

/// Restores the backup in the body into an empty cluster, like `pando cluster snapshot restore`.
#[utoipa::path(
    post, path = "/v1/restore", tag = "cluster",
    request_body(content = RawBytes, content_type = "application/octet-stream"),
    responses((status = 200, body = BackupSummary))
)]
async fn restore_backup(request: ApiRequest, body: Body) -> ApiResult {
    // Each step is checked again. This keeps other callers from writing to the disk.
    request.caller.may(&Call::Backup)?;
    let _waiting = request.may_linger()?;
    let file = receive(&request, body).await?;
    let unusable = |error| malformed(format!("cannot use the body: {error}"));
    let mut backup = DiskThreads::Read
        .run(|| VerifiedBackup::read(file.into_inner()).map(DropOnDiskThread::new))
        .await
        .map_err(unusable)?;
    loop {
        let next;
        (next, backup) = DiskThreads::Read.run(move || (backup.next_request(), backup)).await;
        match next.map_err(unusable)? {
            Some(RestoreRequest::Step(step)) => _ = request.api.change(&request.caller, step).await?,
            Some(RestoreRequest::File(file)) => _ = request.api.reply(&request.caller, Call::Files(file)).await?,
            None => return outcome(&backup.summary),
        }
    }
}

/// Writes the body to the disk, because a backup must be verified to its end before any of it is used.
async fn receive(request: &ApiRequest, body: Body) -> ApiResult<DropOnDiskThread<File>> {
    let no_room = |error| Rejection::NotRestored(format!("{} cannot store it: {error}", request.api.own));
    let stalled = |_| HttpErrorKind::SlowRequest.because(format!("no part of the body arrived for {REQUEST_LIMIT:?}"));
    let mut file = request.api.files.scratch_file().await.map_err(no_room)?;
    let announced = body.size_hint().lower();
    let mut parts = body.into_data_stream();
    let mut length = 0;
    while announced.max(length) <= MAX_BACKUP {
        let Some(part) = timeout(REQUEST_LIMIT, parts.next()).await.map_err(stalled)? else {
            return Ok(file);
        };
        let part = part.map_err(|error| malformed(format!("the body cannot be read: {error}")))?;
        length += part.len() as u64;
        file = DiskThreads::Bulk
            .run(move || SparingWriter(&file).write_all(&part).map(|()| file))
            .await
            .map_err(no_room)?;
    }
    Err(HttpErrorKind::TooLarge.because("the backup is larger than 4 GiB: use `pando cluster snapshot restore`"))
}
