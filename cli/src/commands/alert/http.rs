//! Sends one HTTP request for a call or a ping. A URL is often a password, so errors name only its host.

use std::env;
use std::io::Read;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use pando_client::web;
use pando_protocol::safe_text::one_line;
use reqwest::blocking::Response;
use reqwest::header::HeaderMap;
use tokio::sync::oneshot;

use super::CALL_LIMIT;
use super::formats::shorten;
use super::receiver::CallError;
use crate::human;

/// A longer `Retry-After` counts as this, so that a wrong header cannot silence the alerts for days.
const LONGEST_RETRY_AFTER: Duration = Duration::from_secs(3_600);
/// This much of a refusal is read, and the second number is quoted. Services name the reason at its start.
const READ_BYTES: u64 = 4_096;
const QUOTED_BYTES: usize = 120;
/// Shorter parts of a URL are usually words, such as `api`.
const SHORTEST_TOKEN: usize = 8;

/// The address of a webhook or of a monitor.
#[derive(Clone)]
pub struct Url(reqwest::Url);

/// The content of a POST request.
pub struct Post {
    pub headers: Vec<(&'static str, &'static str)>,
    pub body: String,
}

impl Url {
    /// Reads the value of a flag, which is a URL or `env:NAME`.
    pub fn read(flag: &str, value: &str) -> anyhow::Result<Self> {
        let Some(name) = value.strip_prefix("env:") else {
            return Self::parse(value).with_context(|| format!("{flag} has no valid URL"));
        };
        let Ok(text) = env::var(name) else {
            bail!("{flag} names the variable {name:?}, which is not set: put the URL into it");
        };
        Self::parse(&text).with_context(|| format!("{flag} names the variable {name:?}, which has no valid URL"))
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let advice = "write it as https://HOST/PATH or http://HOST/PATH, without spaces";
        let text = text.trim();
        // The library would repair these mistakes, and so might call another URL than was meant.
        let is_whole = !text.contains(char::is_whitespace) && !text.contains(":///");
        match reqwest::Url::parse(text) {
            Ok(url) if is_whole && matches!(url.scheme(), "http" | "https") => Ok(Self(url)),
            _ => bail!(advice),
        }
    }

    pub fn host(&self) -> &str {
        self.0.host_str().unwrap_or_default()
    }

    pub fn path(&self) -> &str {
        self.0.path()
    }

    /// The form of a Discord webhook's URL that takes Discord's own format, and answers only once the message is saved.
    /// Without `wait`, Discord reports a success for a message that it then drops.
    pub fn for_discord(&self) -> Self {
        let pairs = self.0.query().unwrap_or_default().split('&');
        let mut query = Vec::from_iter(pairs.filter(|pair| !pair.is_empty() && !pair.starts_with("wait=")));
        query.push("wait=true");
        let mut url = self.0.clone();
        url.set_path(self.path().strip_suffix("/slack").unwrap_or(self.path()));
        url.set_query(Some(&query.join("&")));
        Self(url)
    }

    /// Removes the path and the query from an answer, because some servers repeat them in an error. A server may
    /// escape the signs between their parts, so each part that could be a token is removed on its own too.
    fn hide_in(&self, text: &str) -> String {
        let whole = [self.path(), self.0.query().unwrap_or_default()];
        let parts = whole.into_iter().flat_map(|text| text.split(['/', '&', '=']));
        let parts = parts.filter(|part| part.len() >= SHORTEST_TOKEN);
        let secrets = whole.into_iter().filter(|secret| secret.len() > 1).chain(parts);
        secrets.fold(text.into(), |text, secret| text.replace(secret, "…"))
    }
}

/// Pings a monitor. Succeeds only with a status from 200 to 299, and if the monitor knows the check.
pub async fn get(url: &Url) -> Result<(), CallError> {
    request(url.clone(), None).await
}

/// Succeeds only with a status from 200 to 299.
pub async fn post(url: &Url, post: Post) -> Result<(), CallError> {
    request(url.clone(), Some(post)).await
}

/// The request blocks. It has a thread of its own, because the end of the program would wait for one of Tokio's.
async fn request(url: Url, post: Option<Post>) -> Result<(), CallError> {
    let (reply, outcome) = oneshot::channel();
    let work = move || _ = reply.send(send(&url, post));
    std::thread::Builder::new()
        .spawn(work)
        .context("cannot start a thread")?;
    outcome.await.context("the request has no result")?
}

/// Follows no redirect. That would turn the POST into a GET, whose success says nothing about the notice.
fn send(url: &Url, post: Option<Post>) -> Result<(), CallError> {
    let unreached = |why: &str| anyhow!("the request to {} fails: {}", url.host(), url.hide_in(why));
    let client = web::client_for(&url.0, CALL_LIMIT, &web::own_variable).map_err(|why| unreached(&why))?;
    let is_ping = post.is_none();
    let request = match post {
        None => client.get(url.0.clone()),
        Some(Post { headers, body }) => {
            let request = client.post(url.0.clone()).body(body);
            headers
                .into_iter()
                .fold(request, |request, (name, value)| request.header(name, value))
        }
    };
    match request.timeout(CALL_LIMIT).send() {
        Ok(response) if response.status().is_success() && is_ping => confirm_ping(url, response),
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(response) => Err(refusal(url, response)),
        Err(error) if error.is_timeout() => {
            Err(unreached(&format!("it gives no answer within {}", human::duration(CALL_LIMIT))).into())
        }
        Err(error) => Err(unreached(&web::reason(error)).into()),
    }
}

/// Healthchecks answers the ping of an unknown check with the status 200, and says so only in the body.
fn confirm_ping(url: &Url, response: Response) -> Result<(), CallError> {
    if start_of(response) == "OK (not found)" {
        return Err(anyhow!("{} knows no such check: correct the URL", url.host()).into());
    }
    Ok(())
}

/// The start of the body. The status must do if the body cannot be read.
fn start_of(response: Response) -> String {
    let mut start = Vec::new();
    _ = response.take(READ_BYTES).read_to_end(&mut start);
    String::from_utf8_lossy(&start).trim().into()
}

fn refusal(url: &Url, response: Response) -> CallError {
    let status = response.status();
    let retry_after = retry_after(response.headers(), Timestamp::now());
    let mut why = format!("{} answers {}", url.host(), status.as_str());
    if let Some(reason) = status.canonical_reason() {
        why += &format!(" {reason}");
    }
    if status.is_redirection() {
        why += ", and Pando follows no redirect: use the final URL, which usually begins with https://";
    } else {
        let text = url.hide_in(&start_of(response));
        if !text.is_empty() {
            why += &format!(" ({})", shorten(&one_line(&text), QUOTED_BYTES));
        }
    }
    CallError { why, retry_after }
}

/// Reads `Retry-After`, which has seconds or a date. Older versions of Discord's API count milliseconds there, so
/// Discord's own header decides if its limit is spent.
fn retry_after(headers: &HeaderMap, now: Timestamp) -> Duration {
    let header = |name: &str| Some(headers.get(name)?.to_str().ok()?.trim());
    let seconds = |text: &str| Duration::try_from_secs_f64(text.parse().ok()?).ok();
    let until = |text: &str| {
        let end = DateTimeParser::new().parse_timestamp(text).ok()?;
        Duration::try_from(end.duration_since(now)).ok()
    };
    header("x-ratelimit-reset-after")
        .filter(|_| header("x-ratelimit-remaining") == Some("0"))
        .or_else(|| header("retry-after"))
        .and_then(|text| seconds(text).or_else(|| until(text)))
        .unwrap_or_default()
        .min(LONGEST_RETRY_AFTER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_hidden_although_the_server_escapes_its_path() {
        let url = Url::parse("https://host/api/hook/s3cr3t-t0ken?key=an0ther-0ne").unwrap();
        let shown = url.hide_in(r"no route api\/hook\/s3cr3t-t0ken for an0ther-0ne");
        assert_eq!(shown, r"no route api\/hook\/… for …");
    }

    #[test]
    fn the_wait_of_a_server_is_read_as_seconds_or_as_a_date_and_lasts_at_most_an_hour() {
        let wait = |headers: &[(&str, &str)]| {
            let pairs = headers
                .iter()
                .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            retry_after(&pairs.collect(), "2027-01-04T12:00:00Z".parse().unwrap()).as_millis()
        };
        for (value, millis) in [
            ("30", 30_000),
            ("0.5", 500),
            ("Mon, 04 Jan 2027 12:02:00 GMT", 120_000),
            ("Mon, 04 Jan 2027 11:00:00 GMT", 0),
            ("86400", 3_600_000),
            ("-1", 0),
            ("NaN", 0),
            ("soon", 0),
        ] {
            assert_eq!(wait(&[("retry-after", value)]), millis, "{value}");
        }
        for (remaining, millis) in [("0", 1_500), ("3", 20_000)] {
            let headers = [
                ("retry-after", "20"),
                ("x-ratelimit-reset-after", "1.5"),
                ("x-ratelimit-remaining", remaining),
            ];
            assert_eq!(wait(&headers), millis);
        }
    }

    #[test]
    fn a_wrong_url_is_refused_without_being_quoted() {
        for text in [
            "",
            "example.com/secret",
            "ftp://example.com/secret",
            "https:///secret",
            "https://example.com:port/secret",
            "https://example.com:70000/secret",
            "https://example.com/a secret",
        ] {
            let error = format!("{:#}", Url::read("--webhook", text).err().expect(text));
            assert!(error.contains("no valid URL") && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn the_login_of_a_url_becomes_a_header() {
        let url = Url::parse(" HTTPS://me:p%40ss@[::1]:8443?a=b\r\n").unwrap();
        let client = web::client_for(&"http://localhost".parse().unwrap(), CALL_LIMIT, &|_| None).unwrap();
        let request = client.get(url.0).build().unwrap();
        assert_eq!(request.url().as_str(), "https://[::1]:8443/?a=b");
        assert_eq!(request.headers()["authorization"], "Basic bWU6cEBzcw==");
    }

    #[test]
    fn a_url_of_discord_waits_for_the_message_and_keeps_its_thread() {
        for (end, expected) in [
            ("", "?wait=true"),
            ("/slack", "?wait=true"),
            ("?wait=false&thread_id=7", "?thread_id=7&wait=true"),
        ] {
            let start = "https://discord.com/api/webhooks/1/x";
            let url = Url::parse(&format!("{start}{end}")).unwrap().for_discord();
            assert_eq!(url.0.as_str(), format!("{start}{expected}"));
        }
    }
}
