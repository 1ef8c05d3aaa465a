//! Splits long lists into pages.
//! A page is a plain array, as on the command line, and the header `Link` leads to the next one.

use std::fmt::Display;

use axum::http::header::LINK;
use axum::response::{IntoResponse, Response};
use pando_node_host::threads::block_in_place;
use pando_protocol::message::ViewAge;
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;

use super::ApiResult;
use super::request::ApiRequest;
use crate::http::problem::{HttpErrorKind, malformed};

const DEFAULT_ROWS: u32 = 1_000;
/// The largest tree fits into one page.
const MAX_ROWS: u32 = 10_000;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct PageParams {
    /// The most rows in a page. A page of large rows may have fewer.
    #[param(minimum = 1, maximum = 10_000, default = 1_000)]
    limit: Option<u32>,
    /// The name, path, key or number of the last row that you have.
    pub after: Option<String>,
}

impl PageParams {
    pub fn limit(&self) -> ApiResult<u32> {
        let limit = Some(self.limit.unwrap_or(DEFAULT_ROWS)).filter(|limit| (1..=MAX_ROWS).contains(limit));
        limit.ok_or_else(|| malformed(format!("limit: expected a number from 1 to {MAX_ROWS}")))
    }

    /// The position in a list whose rows are numbered.
    pub fn after_number(&self) -> ApiResult<u64> {
        self.after
            .as_deref()
            .map_or(Ok(0), str::parse)
            .map_err(|_| malformed("after: expected the number of a row"))
    }
}

impl ApiRequest {
    /// Answers with the requested page of a complete list.
    pub fn page<T: Serialize>(&self, rows: Vec<T>, key: fn(&T) -> &str, view: &ViewAge) -> ApiResult {
        let params: PageParams = self.params()?;
        let is_long = rows.len() > DEFAULT_ROWS as usize;
        let cut = move || {
            let start = match &params.after {
                None => 0,
                Some(after) => {
                    let gone = || {
                        HttpErrorKind::TooOld
                            .because(format!("the list has no row {after:?}: start again without `after`"))
                    };
                    rows.iter().position(|row| key(row) == after).ok_or_else(gone)? + 1
                }
            };
            let end = rows.len().min(start + params.limit()? as usize);
            Ok(self.linked(
                self.show(&&rows[start..end], view)?,
                (end < rows.len()).then(|| key(&rows[end - 1])),
            ))
        };
        if is_long { block_in_place(cut) } else { cut() }
    }

    /// Adds the link to the page after this position, which must be fit for a query. Only a key needs escaping.
    ///
    /// The link has only a query, so it stays right behind a proxy that adds a prefix to the path.
    pub fn linked(&self, response: Response, after: Option<impl Display>) -> Response {
        let Some(after) = after else { return response };
        let given = self.uri.query().unwrap_or_default().split('&');
        let is_position = |pair: &str| pair.starts_with("after=") || pair.starts_with("skip_gaps=");
        let kept: String = given
            .filter(|pair| !pair.is_empty() && !is_position(pair))
            .flat_map(|pair| [pair, "&"])
            .collect();
        ([(LINK, format!("<?{kept}after={after}>; rel=\"next\""))], response).into_response()
    }
}
