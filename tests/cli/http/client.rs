//! Runs curl, and checks each answer against the OpenAPI document.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::rc::Rc;

use pando_tests::cluster::Cluster;
use serde_json::Value;

use super::document;
use crate::pando;

#[derive(Clone, Default)]
pub struct Curl {
    pub base: String,
    pub flags: Vec<String>,
    /// The documented operations that have succeeded.
    pub succeeded: Rc<RefCell<BTreeSet<String>>>,
}

#[derive(Debug)]
pub struct CurlAnswer {
    pub status: u16,
    /// The path of the request.
    path: String,
    head: String,
    pub text: String,
}

/// A response that is read while it arrives.
pub struct CurlStream(Child, BufReader<ChildStdout>);

impl Curl {
    /// A client with a new token. `words` follow `pando token create`.
    pub fn with_token(cluster: &mut Cluster, node: &str, words: &str) -> Self {
        let secret = pando(cluster, &format!("token create {words}")).with_code(0).stdout;
        Self::default()
            .at(cluster, node)
            .with(&["--oauth2-bearer", secret.trim()])
    }

    pub fn at(&self, cluster: &mut Cluster, node: &str) -> Self {
        Self {
            base: format!("http://{}", cluster.node(node).http().unwrap()),
            ..self.clone()
        }
    }

    pub fn with(&self, flags: &[&str]) -> Self {
        Self {
            flags: self
                .flags
                .iter()
                .cloned()
                .chain(flags.iter().map(ToString::to_string))
                .collect(),
            ..self.clone()
        }
    }

    /// Makes a request such as `GET /v1/tree`.
    pub fn call(&self, line: &str) -> CurlAnswer {
        self.send(line, "")
    }

    #[track_caller]
    pub fn ok(&self, line: &str) -> Value {
        self.call(line).ok()
    }

    /// Makes a request with a body. The status is 0 if no response came.
    pub fn send(&self, line: &str, body: impl AsRef<[u8]>) -> CurlAnswer {
        let flags: &[&str] = if body.as_ref().is_empty() {
            &["-i"]
        } else {
            &["-i", "-H", "Expect:", "--data-binary", "@-"]
        };
        let mut curl = self.with(flags).spawn(line);
        curl.stdin.take().unwrap().write_all(body.as_ref()).unwrap();
        let output = String::from_utf8_lossy(&curl.wait_with_output().unwrap().stdout).into_owned();
        let (head, text) = output.split_once("\r\n\r\n").unwrap_or_default();
        let status = head.split(' ').nth(1).map_or(0, |status| status.parse().unwrap());
        let path = line.split([' ', '?']).nth(1).unwrap().into();
        let answer = CurlAnswer {
            status,
            path,
            head: head.into(),
            text: text.into(),
        };
        if status != 0 && line.contains(" /v1") {
            self.succeeded.borrow_mut().extend(document::check(line, &answer));
        }
        answer
    }

    /// Follows the links of a list, and returns its pages.
    pub fn pages(&self, url: &str) -> Vec<Vec<Value>> {
        let pages = std::iter::successors(Some(self.call(&format!("GET {url}"))), |page| {
            Some(self.call(&page.next()?))
        });
        pages.map(|page| page.ok().as_array().unwrap().clone()).collect()
    }

    pub fn stream(&self, line: &str) -> CurlStream {
        let mut curl = self.spawn(line);
        let output = BufReader::new(curl.stdout.take().unwrap());
        CurlStream(curl, output)
    }

    fn spawn(&self, line: &str) -> Child {
        let (method, url) = line.split_once(' ').unwrap();
        let mut curl = Command::new("curl");
        curl.args(["-q", "-sN", "--noproxy", "*", "--max-time", "90", "-X", method])
            .args(&self.flags);
        curl.arg(self.base.clone() + url)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap()
    }
}

impl CurlAnswer {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// The request for the next page.
    pub fn next(&self) -> Option<String> {
        Some(format!(
            "GET {}?{}",
            self.path,
            self.header("link")?
                .strip_prefix("<?")?
                .strip_suffix(">; rel=\"next\"")?
        ))
    }

    #[track_caller]
    pub fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        serde_json::from_str(&self.text).unwrap()
    }

    /// Checks the type of the problem, and returns its detail.
    #[track_caller]
    pub fn problem(&self, kind: &str) -> String {
        let problem: Value = serde_json::from_str(&self.text).unwrap_or_default();
        assert_eq!(problem["type"], format!("urn:pando:{kind}"), "{self:?}");
        problem["detail"].as_str().unwrap().into()
    }
}

impl CurlStream {
    /// The next line that contains this text.
    #[track_caller]
    pub fn line_with(&mut self, text: &str) -> String {
        (&mut self.1)
            .lines()
            .map(Result::unwrap)
            .find(|line| line.contains(text))
            .expect(text)
    }
}

impl Drop for CurlStream {
    fn drop(&mut self) {
        _ = (self.0.kill(), self.0.wait());
    }
}
