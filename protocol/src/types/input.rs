//! Provides checks for text that people type or save: addresses, paths and encodings.
//! Nodes and the command line share them.

use std::borrow::Cow;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use crate::types::ids::{BadName, Path};
use crate::types::signal::Signal;

/// Checks the `host:port` at which a node is reached, without resolving the host. The error says what to write instead.
pub fn address(text: &str) -> Result<String, String> {
    let text = text.trim();
    let refuse = |why: &str| Err(format!("{text:?} {why}"));
    if let Some((scheme, _)) = text.split_once("://") {
        return refuse(&format!(
            "is a URL: write only host:port, without {}://",
            scheme.escape_debug()
        ));
    }
    if text.contains(|c: char| c.is_whitespace() || c == ';') {
        return refuse("contains a blank or a semicolon: write host:port, and separate several addresses with commas");
    }
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        let brackets = if ip.is_ipv6() {
            " (an IPv6 address stands in brackets, and the port follows)"
        } else {
            ""
        };
        return refuse(&format!("has no port: write {}{brackets}", SocketAddr::new(ip, 7400)));
    }
    let Some((host, port)) = text.rsplit_once(':') else {
        return refuse("is not host:port: it has no port, such as :7400");
    };
    if !matches!(port.parse::<u16>(), Ok(1..)) {
        return refuse("is not host:port: expected a port from 1 to 65535, such as 7400");
    }
    match text.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_unspecified() || address.ip().is_multicast() => {
            refuse("names no single machine, so nobody can connect to it: write the node's own IP address or host name")
        }
        Err(_) if !is_host_name(host) => {
            refuse("has no valid host: write an address such as 10.0.0.1:7400, [::1]:7400 or n1.example.com:7400")
        }
        _ => Ok(text.to_owned()),
    }
}

fn is_host_name(host: &str) -> bool {
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    let is_mistyped_ip = host.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    !is_mistyped_ip && host.strip_suffix('.').unwrap_or(host).split('.').all(is_label)
}

/// Reads a path. The leading slash may be left out.
pub fn path(text: &str) -> Result<Path, String> {
    let slashed = if text.starts_with('/') {
        text.to_owned()
    } else {
        format!("/{text}")
    };
    let trimmed = slashed
        .strip_suffix('/')
        .filter(|rest| !rest.is_empty())
        .unwrap_or(&slashed);
    trimmed.parse().map_err(|error: BadName| error.to_string())
}

/// Reads the name or number of a signal.
pub fn signal(text: &str) -> Result<Signal, String> {
    Signal::named(text).ok_or_else(|| {
        let names: Vec<&str> = Signal::names().collect();
        format!(
            "{text:?} is not a signal: expected a number from 1 to 64 or one of {}",
            names.join(", ")
        )
    })
}

/// Parses the path of a local folder that need not exist yet. A [misleading](misleading_path) path, such as an
/// unexpanded `~/data`, is refused unless it exists under that literal name.
pub fn folder(text: OsString) -> Result<PathBuf, String> {
    let path = PathBuf::from(&text);
    let text = text.to_string_lossy();
    match misleading_path(&text) {
        _ if text.is_empty() => Err("expected the path of a folder".into()),
        Some(why) if !path.exists() => Err(format!("{text:?}: {why}")),
        _ => Ok(path),
    }
}

/// Returns an explanation if a path uses syntax that Pando does not interpret, such as `~`, `$HOME` or `C:\`.
pub fn misleading_path(path: &str) -> Option<&'static str> {
    PathMistake::of(path).map(|mistake| mistake.message)
}

/// Why a path is [misleading](misleading_path).
pub struct PathMistake {
    /// The description of the problem without any advice, for error messages that add their own.
    pub problem: &'static str,
    /// The problem, followed by the usual advice.
    pub message: &'static str,
}

impl PathMistake {
    /// Finds the mistake of a path, if it has one.
    pub fn of(path: &str) -> Option<Self> {
        macro_rules! mistake {
            ($problem:literal, $advice:literal) => {
                Some(Self {
                    problem: $problem,
                    message: concat!($problem, ": ", $advice),
                })
            };
        }
        let begins_name = |rest: &str| rest.starts_with(|c: char| c.is_ascii_alphabetic() || "_{(".contains(c));
        if path.starts_with('~') || path.split('$').skip(1).any(begins_name) {
            mistake!("~ and $NAME are not expanded", "write the whole path, from /")
        } else if path.strip_prefix('%').is_some_and(begins_name) || path.contains("%(") || path.contains("{{") {
            mistake!("placeholders are not expanded", "write the whole path, from /")
        } else if matches!(
            path.as_bytes(),
            [_, b':', b'/' | b'\\', ..] | [b'\\', ..] | [b'.', b'\\', ..]
        ) {
            mistake!(
                "this is a Windows path, and nodes run on Linux",
                "write the whole path, from /"
            )
        } else if path.trim() != path || path.starts_with(['"', '\'']) {
            mistake!(
                "the blanks, line ends or quotes around this path would become part of its name",
                "remove them"
            )
        } else {
            None
        }
    }
}

/// Removes the byte order mark that Windows programs put before UTF-8 text.
pub fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// Removes the byte order mark from lines that become messages. Those stay bytes, so UTF-16 is refused.
pub fn message_lines(bytes: &[u8]) -> Result<&[u8], &'static str> {
    match encoding_rs::Encoding::for_bom(bytes) {
        Some((encoding, _)) if encoding != encoding_rs::UTF_8 => Err("the lines are UTF-16: save them as UTF-8"),
        _ => Ok(without_bom(bytes)),
    }
}

/// The error for a line of settings that has a NUL or a CR, which would hide the settings after it.
pub const NOT_A_LINE: &str = "has a NUL or a CR in it: save the file as UTF-8, with LF or CRLF at the end of each line";

/// The first line of a file that has a byte that is not text.
#[derive(Debug, thiserror::Error)]
#[error("line {0} is not UTF-8: save the file as UTF-8 text")]
pub struct NotText(usize);

/// The text of a file in UTF-8, or in the UTF-16 that its byte order mark names.
pub fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if has_errors {
        let before = text.chars().take_while(|c| *c != char::REPLACEMENT_CHARACTER);
        return Err(NotText(before.filter(|c| *c == '\n').count() + 1));
    }
    Ok(text)
}
