//! Requests a URL, and chooses the proxy again for each redirect.

use std::io::{self, Read};
use std::time::Duration;

use pando_client::web::{self, Variables};
use pando_protocol::spec::CheckHeaders;
use reqwest::Url;
use reqwest::blocking::Response;
use reqwest::header::LOCATION;
use tokio::time::Instant;

/// A server may be silent for this long, before its answer or within it.
const SILENCE_LIMIT: Duration = Duration::from_secs(15);
/// The time limit for a whole download.
const DOWNLOAD_LIMIT: Duration = Duration::from_secs(10 * 60);
/// The size of the largest download. The cache can hold two of them, such as the old and the new version of a program.
const MAX_DOWNLOAD: u64 = 2 << 30;
const MAX_REDIRECTS: usize = 10;

/// The body of an answer. Reading fails beyond the limits of a download.
#[derive(Debug)]
pub struct Body {
    response: Response,
    end: Instant,
    bytes: u64,
}

/// Requests a URL and returns its body. This blocks. The headers may hold a token, so they are not sent to another
/// server after a redirect.
///
/// An error has the kind [`io::ErrorKind::InvalidData`] if a retry would not fix it.
pub fn get(url: &str, headers: &CheckHeaders, variables: Variables<'_>) -> io::Result<Body> {
    let invalid = |_| unusable("its URL, or one to which it redirects, is not valid");
    let end = Instant::now() + DOWNLOAD_LIMIT;
    let mut url = Url::parse(url).map_err(invalid)?;
    let first_server = url.origin();
    for _ in 0..=MAX_REDIRECTS {
        let client = web::client_for(&url, SILENCE_LIMIT, variables).map_err(unusable)?;
        let mut request = client.get(url.clone());
        if url.origin() == first_server {
            // These replace the header for a login in the URL.
            request = request.headers(header_map(headers)?);
        }
        let response = request.send().map_err(failure)?;
        let status = response.status();
        match response.headers().get(LOCATION) {
            Some(to) if status.is_redirection() => {
                url = url.join(&String::from_utf8_lossy(to.as_bytes())).map_err(invalid)?;
            }
            _ if status.is_success() => {
                check_size(response.content_length().unwrap_or(0))?;
                return Ok(Body {
                    response,
                    end,
                    bytes: 0,
                });
            }
            _ => {
                let why = format!("the server answered with {}", status.as_u16());
                let may_pass = matches!(status.as_u16(), 408 | 429 | 500..);
                return Err(if may_pass { io::Error::other(why) } else { unusable(why) });
            }
        }
    }
    Err(unusable("it has too many redirects"))
}

impl Read for Body {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if Instant::now() > self.end {
            let minutes = DOWNLOAD_LIMIT.as_secs() / 60;
            return Err(unusable(format!("it takes longer than {minutes} minutes")));
        }
        let read = self.response.read(buffer);
        let length = read.map_err(|error| error.downcast().map_or_else(|other| other, failure))?;
        self.bytes += length as u64;
        check_size(self.bytes)?;
        Ok(length)
    }
}

fn header_map(headers: &CheckHeaders) -> io::Result<reqwest::header::HeaderMap> {
    let pairs = headers
        .iter()
        .map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?)));
    let map = pairs.collect::<Option<_>>();
    map.ok_or_else(|| unusable("one of its headers is not valid"))
}

fn check_size(bytes: u64) -> io::Result<()> {
    if bytes > MAX_DOWNLOAD {
        return Err(unusable(format!("it is larger than {} GiB", MAX_DOWNLOAD >> 30)));
    }
    Ok(())
}

fn failure(error: reqwest::Error) -> io::Error {
    if error.is_timeout() {
        io::Error::other(format!("the server was silent for {SILENCE_LIMIT:?}"))
    } else {
        io::Error::other(web::reason(error))
    }
}

/// An error that a retry would not fix.
fn unusable(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    /// Starts a server that gives one of these answers on each connection. Returns its address, and a thread that
    /// returns the heads of the requests.
    fn serve(answers: Vec<String>) -> (String, std::thread::JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let answer = move |answer: String| {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream)
                .lines()
                .map(Result::unwrap)
                .take_while(|line| !line.is_empty());
            let head = lines.collect::<Vec<_>>().join("\n");
            write!(stream, "HTTP/1.1 {answer}\r\nContent-Length: 2\r\n\r\nok").unwrap();
            head
        };
        (
            address,
            std::thread::spawn(move || answers.into_iter().map(answer).collect()),
        )
    }

    #[test]
    fn an_http_url_is_sent_to_the_proxy_without_a_tunnel_and_the_proxy_is_chosen_again_for_each_redirect() {
        let (direct, at_server) = serve(vec!["200 OK".into()]);
        let redirects =
            ["../b?x=1".into(), format!("http://{direct}/c")].map(|to| format!("302 Found\r\nLocation: {to}"));
        let (proxy, at_proxy) = serve(redirects.into());
        let variables = |name: &str| (name == "http_proxy").then(|| format!("http://pro:x%40y@{proxy}"));
        let body = get("http://me:pw@files.test:8080/dir/a", &CheckHeaders::new(), &variables);
        assert_eq!(io::read_to_string(body.unwrap()).unwrap(), "ok");
        let at_proxy = at_proxy.join().unwrap();
        let at_server = at_server.join().unwrap();
        for (head, path) in at_proxy.iter().zip(["dir/a", "b?x=1"]) {
            assert!(
                head.starts_with(&format!("GET http://files.test:8080/{path} HTTP/1.1\n")),
                "{head}"
            );
            for line in [
                "host: files.test:8080",
                "proxy-authorization: Basic cHJvOnhAeQ==",
                "authorization: Basic bWU6cHc=",
            ] {
                assert!(head.lines().any(|sent| sent == line), "{head}");
            }
        }
        assert!(
            at_server[0].starts_with("GET /c ") && !at_server[0].contains("authorization"),
            "{at_server:?}"
        );
    }

    #[test]
    fn headers_replace_the_login_of_a_url_and_do_not_follow_a_redirect_to_another_server() {
        let (other, at_other) = serve(vec!["200 OK".into()]);
        let (first, at_first) = serve(vec![format!("302 Found\r\nLocation: http://{other}/b")]);
        let headers = [("authorization", "Bearer secret"), ("x-token", "secret")];
        let headers = CheckHeaders::from_iter(headers.map(|(name, value)| (name.into(), value.into())));
        get(&format!("http://me:pw@{first}/a"), &headers, &|_| None).unwrap();
        let head = at_first.join().unwrap().remove(0);
        assert!(head.matches("secret").count() == 2 && !head.contains("Basic"), "{head}");
        assert!(!at_other.join().unwrap()[0].contains("secret"));
    }

    #[test]
    fn an_https_url_gets_a_tunnel() {
        let (proxy, at_proxy) = serve(vec!["403 Forbidden".into()]);
        get("https://files.test/a", &CheckHeaders::new(), &|name| {
            (name == "HTTPS_PROXY").then(|| proxy.clone())
        })
        .unwrap_err();
        assert!(at_proxy.join().unwrap()[0].starts_with("CONNECT files.test:443 "));
    }
}
