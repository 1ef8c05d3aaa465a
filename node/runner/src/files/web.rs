//! Requests a URL, and chooses the proxy again for each redirect.

use std::io;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use pando_protocol::spec::CheckHeaders;
use tokio::time::Instant;
use ureq::http::{Response, Uri};
use ureq::tls::{RootCerts, TlsConfig};
use ureq::typestate::WithoutBody;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{Buffers, ConnectionDetails, Connector, DefaultConnector, NextTimeout, Transport};
use ureq::{Agent, Body, Error, Proxy, RequestBuilder};

use super::proxies::{Variables, proxy_for};

/// A server may be silent for this long, before its answer or within it.
pub const SILENCE_LIMIT: Duration = Duration::from_secs(15);
/// The time limit for a whole download.
pub const DOWNLOAD_LIMIT: Duration = Duration::from_secs(10 * 60);
const MAX_REDIRECTS: usize = 10;

/// Requests a URL and returns its body. This blocks. The headers may hold a token, so they are not sent to another
/// server after a redirect.
pub fn get(url: &str, headers: &CheckHeaders, variables: Variables<'_>) -> Result<Body, Error> {
    let mut url = url.to_owned();
    let end = Instant::now() + DOWNLOAD_LIMIT;
    let mut first_server = None;
    let none = CheckHeaders::new();
    for _ in 0..=MAX_REDIRECTS {
        let uri: Uri = url
            .parse()
            .map_err(|_| unusable("its URL, or one to which it redirects, is not valid"))?;
        let server = (uri.scheme().cloned(), uri.host().map(str::to_owned), uri.port_u16());
        let headers = if *first_server.get_or_insert_with(|| server.clone()) == server {
            headers
        } else {
            &none
        };
        let response = request(&uri, headers, proxy_for(&uri, variables).map_err(unusable)?, end)?;
        if !response.status().is_redirection() {
            return Ok(response.into_body());
        }
        let location = response
            .headers()
            .get("location")
            .ok_or(Error::StatusCode(response.status().as_u16()))?;
        url = joined(&uri, &String::from_utf8_lossy(location.as_bytes()));
    }
    Err(Error::TooManyRedirects)
}

/// An error that a retry would not fix.
fn unusable(why: impl Into<String>) -> Error {
    Error::Io(io::Error::new(io::ErrorKind::InvalidData, why.into()))
}

fn request(uri: &Uri, headers: &CheckHeaders, proxy: Option<Proxy>, end: Instant) -> Result<Response<Body>, Error> {
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::PlatformVerifier)
        .unversioned_rustls_crypto_provider(pando_client::tls::provider().into());
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .user_agent("pando")
        .max_redirects(0)
        .timeout_resolve(Some(SILENCE_LIMIT))
        .timeout_connect(Some(SILENCE_LIMIT))
        .timeout_recv_response(Some(SILENCE_LIMIT))
        .timeout_per_read(Some(SILENCE_LIMIT))
        .timeout_global(Some(end.saturating_duration_since(Instant::now())));
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    let (login, host) = authority
        .rsplit_once('@')
        .map_or((None, authority), |(login, host)| (Some(login), host));
    let login = if headers.contains_key("authorization") {
        None
    } else {
        login.map(|login| ("authorization", basic(login)))
    };
    let with_headers = |request: RequestBuilder<WithoutBody>| {
        let all = headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.clone()))
            .chain(login.clone());
        all.fold(request, |request, (name, value)| request.header(name, value))
    };
    let proxy = match proxy {
        Some(proxy) if uri.scheme_str() == Some("http") => proxy,
        tunnel => return with_headers(config.proxy(tunnel).build().new_agent().get(uri)).call(),
    };
    // Send a plain HTTP request directly to the proxy, with the full URL in its request line. The proxy support of
    // `ureq` would ask for a CONNECT tunnel, which many proxies allow only to port 443.
    let connector = DefaultConnector::new().chain(WholeUrl(format!("http://{host}")));
    let agent = Agent::with_parts(config.proxy(None).build(), connector, DefaultResolver::default());
    let scheme = proxy.uri().scheme_str().unwrap_or("http");
    let query = query_of(uri);
    let mut request = agent.get(format!(
        "{scheme}://{}:{}{}{query}",
        proxy.host(),
        proxy.port(),
        uri.path()
    ));
    if let Some(user) = proxy.username() {
        let secret = BASE64_STANDARD.encode(format!("{user}:{}", proxy.password().unwrap_or_default()));
        request = request.header("proxy-authorization", format!("Basic {secret}"));
    }
    with_headers(request).header("host", host).call()
}

/// The `Authorization` value for the `user:password` part of a URL, in which characters such as `@` are
/// percent-encoded.
fn basic(login: &str) -> String {
    let mut secret: Vec<u8> = percent_encoding::percent_decode_str(login).collect();
    secret.extend((!login.contains(':')).then_some(b':'));
    format!("Basic {}", BASE64_STANDARD.encode(secret))
}

fn query_of(uri: &Uri) -> String {
    uri.query().map(|query| format!("?{query}")).unwrap_or_default()
}

/// Resolves a `Location` header against the URL of its request (RFC 3986, section 5.2). The password of that URL is
/// kept only if the location names no host.
fn joined(base: &Uri, location: &str) -> String {
    let location = location
        .trim()
        .split('#')
        .next()
        .unwrap_or_default()
        .replace(' ', "%20");
    let (path, query) = location.split_at(location.find('?').unwrap_or(location.len()));
    let scheme = base.scheme_str().unwrap_or_default();
    let authority = base.authority().map_or("", |one| one.as_str());
    let whole = match path {
        _ if path.split('/').next().is_some_and(|first| first.contains(':')) => return location,
        _ if path.starts_with("//") => return format!("{scheme}:{location}"),
        _ if path.starts_with('/') => path.to_owned(),
        "" => base.path().to_owned(),
        _ => format!(
            "{}/{path}",
            base.path().rsplit_once('/').map_or("", |(folder, _)| folder)
        ),
    };
    let mut parts = Vec::new();
    for part in whole.split('/').skip(1) {
        match part {
            "." => {}
            ".." => _ = parts.pop(),
            _ => parts.push(part),
        }
    }
    parts.extend((whole.ends_with("/.") || whole.ends_with("/..")).then_some(""));
    format!("{scheme}://{authority}/{}{query}", parts.join("/"))
}

/// A connector that puts an origin such as `http://host` in front of the path in the request line, as an HTTP proxy
/// expects (RFC 9112, section 3.2.2).
#[derive(Debug)]
struct WholeUrl(String);

#[derive(Debug)]
struct ProxyConnection {
    inner: Box<dyn Transport>,
    /// The `http://host` prefix to insert before the path in the request line, or `None` once that line is sent.
    origin: Option<String>,
}

impl Connector<Box<dyn Transport>> for WholeUrl {
    type Out = ProxyConnection;

    fn connect(
        &self,
        _: &ConnectionDetails<'_>,
        inner: Option<Box<dyn Transport>>,
    ) -> Result<Option<Self::Out>, Error> {
        Ok(inner.map(|inner| ProxyConnection {
            inner,
            origin: Some(self.0.clone()),
        }))
    }
}

impl Transport for ProxyConnection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.inner.buffers()
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        let Some(origin) = self.origin.take() else {
            return self.inner.transmit_output(amount, timeout);
        };
        let output = self.inner.buffers().output();
        let (method, rest) = output[..amount].split_at("GET ".len().min(amount));
        let head = [method, origin.as_bytes(), rest].concat();
        output
            .get_mut(..head.len())
            .ok_or_else(|| unusable("its URL is too long"))?
            .copy_from_slice(&head);
        self.inner.transmit_output(head.len(), timeout)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.inner.await_input(timeout)
    }

    fn is_open(&mut self) -> bool {
        self.inner.is_open()
    }

    fn is_tls(&self) -> bool {
        self.inner.is_tls()
    }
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
        assert_eq!(
            get("http://me:pw@files.test:8080/dir/a", &CheckHeaders::new(), &variables)
                .unwrap()
                .read_to_string()
                .unwrap(),
            "ok"
        );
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
    fn an_https_url_gets_a_tunnel() {
        let (proxy, at_proxy) = serve(vec!["403 Forbidden".into()]);
        get("https://files.test/a", &CheckHeaders::new(), &|name| {
            (name == "HTTPS_PROXY").then(|| proxy.clone())
        })
        .unwrap_err();
        assert!(at_proxy.join().unwrap()[0].starts_with("CONNECT files.test:443 "));
    }

    #[test]
    fn a_location_is_relative_to_its_request() {
        let base = "https://a.test/b/c?q".parse().unwrap();
        for (location, url) in [
            ("http://x.test/y#z", "http://x.test/y"),
            ("//x.test/y", "https://x.test/y"),
            ("/y?to=http://z", "https://a.test/y?to=http://z"),
            ("./my file", "https://a.test/b/my%20file"),
            ("../../y/.", "https://a.test/y/"),
            ("?r", "https://a.test/b/c?r"),
        ] {
            assert_eq!(joined(&base, location), url);
        }
    }
}
