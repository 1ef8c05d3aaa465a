//! Defines the names and numbers that identify nodes, trees, children, runs and clients.

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;
use std::sync::Arc;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The most bytes in one name.
pub const MAX_NAME: usize = 63;
/// The most names in a path, which counts the tree, its supervisors and the child.
pub const MAX_DEPTH: usize = 16;

/// Why a text is not a valid name or path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadName {
    /// The text is not 1 to 63 characters of `a-z`, `0-9` and `-`.
    #[error("{0:?} is not a name: a name is 1 to {MAX_NAME} characters of a-z, 0-9 and -")]
    Name(String),
    /// The text does not begin with `/`, or ends with it.
    #[error("{0:?} is not a path: a path looks like /tree/supervisor/child")]
    Path(String),
    /// The path has more than [`MAX_DEPTH`] names.
    #[error("{0:?} has {1} levels: at most {MAX_DEPTH} are allowed")]
    TooDeep(String, usize),
}

fn is_name(text: &[u8]) -> bool {
    let fits = (1..=MAX_NAME).contains(&text.len());
    fits && text
        .iter()
        .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || *b == b'-')
}

fn check_name(text: &str) -> Result<(), BadName> {
    if is_name(text.as_bytes()) {
        Ok(())
    } else {
        Err(BadName::Name(text.chars().take(80).collect()))
    }
}

/// Orders two names or paths exactly as `str` does.
#[inline]
pub fn compare_texts(one: &str, other: &str) -> Ordering {
    // Use our own comparison only in optimized builds. In a debug build, the standard library's is faster.
    if cfg!(debug_assertions) {
        one.cmp(other)
    } else {
        compare_by_words(one, other)
    }
}

/// Compares two strings, eight bytes at a time. For strings as short as paths, this is faster than a call of `memcmp`.
/// That matters because the state machine spends most of its time looking up paths in maps.
#[inline(always)]
fn compare_by_words(one: &str, other: &str) -> Ordering {
    let mut one = one.as_bytes();
    let mut other = other.as_bytes();
    while let (Some((left, one_rest)), Some((right, other_rest))) = (one.split_first_chunk(), other.split_first_chunk())
    {
        let left = u64::from_be_bytes(*left);
        let right = u64::from_be_bytes(*right);
        if left != right {
            return left.cmp(&right);
        }
        one = one_rest;
        other = other_rest;
    }
    while let ([left, one_rest @ ..], [right, other_rest @ ..]) = (one, other) {
        if *left != *right {
            return left.cmp(right);
        }
        one = one_rest;
        other = other_rest;
    }
    one.len().cmp(&other.len())
}

/// Implements ordering and serde for a name or path type, so that it behaves like its string. Deserializing it
/// allocates only once.
macro_rules! written_as_text {
    ($type:ident) => {
        impl Ord for $type {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                compare_texts(&self.0, &other.0)
            }
        }

        impl PartialOrd for $type {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }
        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str(Text(PhantomData))
            }
        }
    };
}

/// A serde visitor that parses a string into a name or path.
struct Text<T>(PhantomData<T>);

impl<T: FromStr<Err = BadName>> Visitor<'_> for Text<T> {
    type Value = T;
    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }
    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }
}

macro_rules! name {
    ($type:ident, $what:literal) => {
        #[doc = $what]
        #[derive(Debug, Clone, PartialEq, Eq, Hash)]
        #[cfg_attr(feature = "json", derive(utoipa::ToSchema), schema(value_type = String, pattern = "^[a-z0-9-]{1,63}$"))]
        pub struct $type(Arc<str>);
        written_as_text!($type);

        impl $type {
            /// The name as text.
            #[inline]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }
        impl FromStr for $type {
            type Err = BadName;
            fn from_str(text: &str) -> Result<Self, BadName> {
                check_name(text)?;
                Ok(Self(text.into()))
            }
        }
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

name!(
    NodeName,
    "The configured name of a node: `n1`. It stands in the node's certificate."
);
name!(TreeName, "The name of a tree: `shop`. Its root supervisor is `/shop`.");
name!(TokenName, "The name of a token: `ci`.");
name!(ChildId, "The name of a child under its supervisor: `web`.");

impl ChildId {
    /// The name of a worker of a pool: its index.
    pub fn index(index: u32) -> Self {
        Self(index.to_string().into())
    }
}

/// The position of a supervisor or child in a tree, such as `/shop/ingest/connection`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema), schema(value_type = String, pattern = "^(/[a-z0-9-]{1,63})+$"))]
pub struct Path(Arc<str>);
written_as_text!(Path);

impl Path {
    /// The index of a worker in its pool. It is `None` if the name is not a number.
    pub fn index(&self) -> Option<u32> {
        self.name().parse().ok()
    }

    /// The root supervisor of a tree.
    #[inline]
    pub fn root(tree: &TreeName) -> Self {
        Self(["/", tree.as_str()].concat().into())
    }

    /// The path of the child `id` below this one. This does not check the depth, which is checked when a spec or text
    /// is parsed.
    #[inline]
    pub fn child(&self, id: &ChildId) -> Self {
        Self([&self.0, "/", id.as_str()].concat().into())
    }

    /// The supervisor above; `None` for a root.
    #[inline]
    pub fn parent(&self) -> Option<Self> {
        self.ancestors().next().map(|parent| Self(parent.into()))
    }

    /// The paths of the supervisors above, the nearest first.
    #[inline]
    pub fn ancestors(&self) -> impl Iterator<Item = &str> {
        (1..self.0.len())
            .rev()
            .filter(|at| self.0.as_bytes()[*at] == b'/')
            .map(|cut| &self.0[..cut])
    }

    /// The tree to which the path belongs.
    #[inline]
    pub fn tree(&self) -> TreeName {
        let name = self.0[1..].split('/').next().unwrap_or_default();
        TreeName(name.into())
    }

    /// The last name in the path.
    #[inline]
    pub fn name(&self) -> &str {
        &self.0[self.ancestors().next().map_or(0, str::len) + 1..]
    }

    /// The number of names in the path. It is 1 for a root.
    #[inline]
    pub fn depth(&self) -> usize {
        self.0.bytes().filter(|byte| *byte == b'/').count()
    }

    /// Whether this is `ancestor` or lies below it.
    #[inline]
    pub fn is_within(&self, ancestor: &Path) -> bool {
        self.0
            .strip_prefix(&*ancestor.0)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// The path as text.
    #[inline]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Path {
    type Err = BadName;
    fn from_str(text: &str) -> Result<Self, BadName> {
        let Some(names) = text.strip_prefix('/').filter(|names| !names.is_empty()) else {
            return Err(BadName::Path(text.chars().take(80).collect()));
        };
        let depth = names.bytes().filter(|byte| *byte == b'/').count() + 1;
        if depth > MAX_DEPTH {
            return Err(BadName::TooDeep(text.chars().take(80).collect(), depth));
        }
        // Voters parse a path for each command, so first check the names quickly as bytes. Only if that fails, check
        // them again as strings, to name the invalid one in the error.
        if !names.as_bytes().split(|byte| *byte == b'/').all(is_name) {
            names.split('/').try_for_each(check_name)?;
        }
        Ok(Self(text.into()))
    }
}
impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

macro_rules! number {
    ($type:ident, $prefix:literal, $what:literal) => {
        #[doc = $what]
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
        #[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
        pub struct $type(pub u64);

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

number!(
    Incarnation,
    "",
    "One run of a child, from one counter of the whole cluster: later runs have higher numbers."
);
number!(
    SessionId,
    "s",
    "A runner's standing with the cluster, from one counter of the whole cluster."
);

/// Tells clusters of the same name apart. It is random, and is written as 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = if text.len() == 16 {
            u64::from_str_radix(text, 16).ok()
        } else {
            None
        };
        number
            .map(Self)
            .ok_or_else(|| "a cluster id has 16 hexadecimal digits".to_owned())
    }
}

/// Identifies the client that sends a write, so that the cluster can recognize a retry and apply the write only once.
/// Each client process picks a random id, and the cluster remembers it for ten minutes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClientId(pub u128);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_know_their_parent_tree_and_depth() {
        let path: Path = "/shop/ingest/connection".parse().unwrap();
        assert_eq!(path.parent().unwrap().as_str(), "/shop/ingest");
        assert_eq!(
            (path.tree().as_str(), path.name(), path.depth()),
            ("shop", "connection", 3)
        );
        assert_eq!("/shop".parse::<Path>().unwrap().parent(), None);
    }

    #[test]
    fn a_path_is_not_within_a_sibling_whose_name_is_its_prefix() {
        let shop: Path = "/shop".parse().unwrap();
        assert!("/shop/web".parse::<Path>().unwrap().is_within(&shop));
        assert!(!"/shop2/web".parse::<Path>().unwrap().is_within(&shop));
    }

    #[test]
    fn bad_names_and_paths_are_refused() {
        for bad in [
            "",
            "shop",
            "/",
            "//",
            "/a//b",
            "/A",
            "/a/",
            "/ä",
            &"/a".repeat(17),
            &format!("/{}", "x".repeat(64)),
        ] {
            assert!(bad.parse::<Path>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn paths_are_ordered_like_their_texts() {
        let stems = (0..20).map(|length| "/shop/ingest/connection"[..length].to_owned());
        let texts: Vec<_> = stems
            .flat_map(|stem| ["", "-", "/z", "a", "a-long-z", "z-long-a"].map(|end| format!("{stem}{end}")))
            .collect();
        for (one, other) in texts.iter().flat_map(|one| texts.iter().map(move |other| (one, other))) {
            assert_eq!(compare_by_words(one, other), one.cmp(other), "{one} and {other}");
        }
    }
}
