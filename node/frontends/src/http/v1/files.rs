//! Uploads the files that a spec names.

use axum::body::Body;
use pando_node_api::mismatch;
use pando_protocol::files::{FileCall, FileReply, MAX_SENT_FILE};
use pando_protocol::message::{Call, Reply};
use pando_protocol::spec::TreeSpec;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::ApiResult;
use super::reading::outcome;
use super::request::{ApiRequest, MAX_WAIT};
use super::sending::RawBytes;
use crate::http::problem::HttpErrorKind;

/// A file that a majority of the voters has stored.
#[derive(Serialize, ToSchema)]
struct StoredFileJson {
    /// The checksum by which a spec names the file.
    sha256: String,
}

/// Stores the body as a file for a spec that is applied next.
#[utoipa::path(
    post, path = "/v1/files", tag = "specs",
    request_body(content = RawBytes, content_type = "application/octet-stream"),
    responses((status = 200, body = StoredFileJson))
)]
pub async fn store_file(request: ApiRequest, body: Body) -> ApiResult {
    let (content, _reserved) = request.body(body, MAX_SENT_FILE).await?;
    match request
        .api
        .reply(&request.caller, Call::Files(FileCall::Store(content)))
        .await?
    {
        Reply::Files(FileReply::Stored(checksum)) => outcome(&StoredFileJson {
            sha256: checksum.to_string(),
        }),
        _ => Err(mismatch().into()),
    }
}

/// Waits until the nodes have downloaded the files with a URL, so that a wrong URL or checksum stops no child.
pub async fn await_downloads(request: &ApiRequest, spec: &TreeSpec) -> ApiResult<()> {
    let begun = Instant::now();
    for (child, process) in spec.children_with_files() {
        for (name, call) in FileCall::ahead_of(&child, process) {
            let _waiting = request.may_linger()?;
            let call = Call::Files(call);
            while let Reply::Files(FileReply::Downloading(nodes)) =
                request.api.reply(&request.caller, call.clone()).await?
                && !nodes.is_empty()
            {
                if begun.elapsed() > MAX_WAIT {
                    let why = format!("{name} is still being downloaded, so nothing was changed: apply again");
                    return Err(HttpErrorKind::TimedOut.because(why));
                }
            }
        }
    }
    Ok(())
}
