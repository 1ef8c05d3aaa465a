//! Defines the address of a page. It holds the whole state of a view, so every view can be bookmarked.
//!
//! All pages are in one folder and all links are relative, so a proxy may serve them under any prefix.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::rejection::Rejection;

/// A page with its parameters. An empty parameter counts as missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageAddress {
    page: String,
    parameters: BTreeMap<String, String>,
}

impl PageAddress {
    pub fn parse(page: &str, query: &str) -> Self {
        let mut parameters = BTreeMap::<String, String>::new();
        for (name, value) in form_urlencoded::parse(query.as_bytes()).filter(|(_, value)| !value.is_empty()) {
            let known = parameters.entry(name.to_string()).or_default();
            // Each ticked box of a list of dead letters sends this parameter.
            *known = if name == "number" && !known.is_empty() {
                format!("{known},{value}")
            } else {
                value.into()
            };
        }
        Self {
            page: page.into(),
            parameters,
        }
    }

    pub fn of(page: &str) -> Self {
        Self::parse(page, "")
    }

    /// The page about the member or mailbox at `path`.
    pub fn at(page: &str, path: &Path) -> Self {
        Self::of(page).with("path", path)
    }

    pub fn of_node(node: &NodeName) -> Self {
        Self::of("node").with("node", node)
    }

    pub fn with(mut self, name: &str, value: impl ToString) -> Self {
        self.parameters.insert(name.into(), value.to_string());
        self.parameters.retain(|_, value| !value.is_empty());
        self
    }

    pub fn page(&self) -> &str {
        &self.page
    }

    /// A parameter exactly as it was sent.
    pub fn exact(&self, name: &str) -> &str {
        self.parameters.get(name).map_or("", String::as_str)
    }

    /// A parameter without the spaces that come with pasted text.
    pub fn text(&self, name: &str) -> &str {
        self.exact(name).trim()
    }

    pub fn optional<T: FromStr<Err: fmt::Display>>(&self, name: &str) -> Result<Option<T>, Rejection> {
        let parsed = Some(self.text(name))
            .filter(|text| !text.is_empty())
            .map(str::parse)
            .transpose();
        parsed.map_err(|error| Rejection::BadRequest(format!("the parameter `{name}` is not valid: {error}")))
    }

    pub fn required<T: FromStr<Err: fmt::Display>>(&self, name: &str) -> Result<T, Rejection> {
        self.optional(name)?
            .ok_or_else(|| Rejection::BadRequest(format!("the parameter `{name}` is missing")))
    }

    /// The parameter `key`. Spaces around it belong to it.
    pub fn key(&self) -> Result<&str, Rejection> {
        let key = Some(self.exact("key")).filter(|key| !key.is_empty());
        key.ok_or_else(|| Rejection::BadRequest("the parameter `key` is missing".into()))
    }

    /// The parameter `path`, with or without slashes around it.
    pub fn path(&self) -> Result<Path, Rejection> {
        let text = format!("/{}", self.required::<String>("path")?.trim_matches('/'));
        text.parse::<Path>()
            .map_err(|error| Rejection::BadRequest(error.to_string()))
    }
}

impl fmt::Display for PageAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let page: String = form_urlencoded::byte_serialize(self.page.as_bytes()).collect();
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(&self.parameters)
            .finish();
        write!(
            f,
            "./{page}{}{}",
            if query.is_empty() { "" } else { "?" },
            query.replace("%2F", "/")
        )
    }
}
