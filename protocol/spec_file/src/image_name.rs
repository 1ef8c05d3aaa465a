//! Parses the name of an image in a registry.

use std::net::IpAddr;
use std::str::FromStr;

use super::document::shortened;
use pando_protocol::files::Checksum;

const DOCKER_HUB: &str = "docker.io";
/// Registries refuse a longer name or tag.
const MAX_NAME: usize = 255;
const MAX_TAG: usize = 128;

/// A name such as `postgres:17`, which is completed as Docker does it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageName {
    /// The host of the registry, perhaps with a port.
    pub registry: String,
    /// The path in the registry, such as `library/postgres`.
    pub repository: String,
    /// The tag, if the name has one.
    pub tag: Option<String>,
    /// The digest, if the name has one. It takes precedence over the tag.
    pub digest: Option<Checksum>,
}

impl ImageName {
    /// Whether the name has a tag or a digest. Only then does a plain text in a spec count as a name.
    pub fn has_version(&self) -> bool {
        self.tag.is_some() || self.digest.is_some()
    }

    /// The whole name with either its digest or its tag. It is the same for all spellings of one name.
    pub fn reference(&self) -> String {
        let place = format!("{}/{}", self.registry, self.repository);
        match self.digest {
            Some(digest) => format!("{place}@sha256:{digest}"),
            None => format!("{place}:{}", self.tag.as_deref().unwrap_or("latest")),
        }
    }

    /// Whether the registry is on this machine.
    pub fn is_on_loopback(&self) -> bool {
        let host = without_port(&self.registry).trim_matches(['[', ']']);
        host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
    }
}

impl FromStr for ImageName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refusal = |why: &str| format!("{:?} is not the name of an image: {why}", shortened(text));
        let mut rest = text.strip_prefix("docker://").unwrap_or(text);
        let mut digest = None;
        if let Some((before, after)) = rest.split_once('@') {
            let parsed = after.strip_prefix("sha256:").and_then(|digits| digits.parse().ok());
            digest = Some(parsed.ok_or_else(|| refusal("after @, write sha256: and 64 hexadecimal digits"))?);
            rest = before;
        }
        let mut tag = None;
        if let Some((before, after)) = rest.rsplit_once(':')
            && !after.contains('/')
        {
            if after.len() > MAX_TAG || !is_word(after) {
                return Err(refusal("a tag has 1 to 128 letters, digits, _, . and -"));
            }
            tag = Some(after.to_owned());
            rest = before;
        }
        let (registry, path) = match rest.split_once('/') {
            Some(("index.docker.io", path)) => (DOCKER_HUB, path),
            Some((first, path)) if first.contains(['.', ':']) || first == "localhost" => (first, path),
            _ => (DOCKER_HUB, rest),
        };
        let is_path = path.split('/').all(is_word) && !path.contains(|c: char| c.is_ascii_uppercase());
        if rest.len() > MAX_NAME || !is_path || !is_host(without_port(registry)) {
            return Err(refusal(
                "write it in lower case, such as \"postgres:17\" or \"registry.example.com/shop/web:1.4\"",
            ));
        }
        let repository = if registry == DOCKER_HUB && !path.contains('/') {
            format!("library/{path}")
        } else {
            path.to_owned()
        };
        Ok(Self {
            registry: registry.to_owned(),
            repository,
            tag,
            digest,
        })
    }
}

fn without_port(registry: &str) -> &str {
    match registry.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => registry,
    }
}

fn is_host(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<IpAddr>().is_ok(),
        None => is_word(host),
    }
}

fn is_word(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}
