//! Finds the paths of one subtree in a sorted collection without visiting the other paths.

use std::cmp::Ordering;
use std::sync::LazyLock;

use equivalent::{Comparable, Equivalent};
use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::{ChildId, Path, TreeName, compare_texts};

/// The child name that sorts before all others. A scan of the paths below `/a` begins at the child with this name. It
/// cannot begin at `/a` itself, because the unrelated `/a-b` sorts between `/a` and `/a/b`.
static LEAST_NAME: LazyLock<ChildId> = LazyLock::new(|| "-".parse().unwrap_or_else(|_| unreachable!("a legal name")));

/// The paths of `set` at and below `top`.
pub(crate) fn within<'a>(set: &'a OrdSet<Path>, top: &'a Path) -> impl Iterator<Item = &'a Path> {
    let below = (!set.is_empty())
        .then(|| set.range(top.child(&LEAST_NAME)..))
        .into_iter()
        .flatten();
    set.contains(top)
        .then_some(top)
        .into_iter()
        .chain(below.take_while(|path| path.is_within(top)))
}

/// The entries of `map` at and below `top`.
pub(crate) fn entries_within<'a, V>(
    map: &'a OrdMap<Path, V>,
    top: &'a Path,
) -> impl Iterator<Item = (&'a Path, &'a V)> {
    let below = (!map.is_empty())
        .then(|| map.range(top.child(&LEAST_NAME)..))
        .into_iter()
        .flatten();
    map.get_key_value(top)
        .into_iter()
        .chain(below.take_while(|(path, _)| path.is_within(top)))
}

/// `path` itself, then each supervisor above it.
pub(crate) fn upwards(path: &Path) -> impl Iterator<Item = Path> + use<> {
    std::iter::successors(Some(path.clone()), Path::parent)
}

/// The name of the direct child of `top` that leads to `path`. For `/a/b/c` and the top `/a`, that is `b`.
pub(crate) fn name_below<'a>(path: &'a Path, top: &Path) -> Option<&'a str> {
    path.as_str()
        .strip_prefix(top.as_str())?
        .strip_prefix('/')?
        .split('/')
        .next()
}

/// A borrowed lookup key for maps whose keys are paths or names. It avoids allocating an owned key for each lookup.
pub(crate) struct ByText<'a>(pub &'a str);

macro_rules! found_by_text {
    ($($key:ty),*) => {$(
        impl Equivalent<$key> for ByText<'_> {
            fn equivalent(&self, key: &$key) -> bool {
                self.0 == key.as_str()
            }
        }
        impl Comparable<$key> for ByText<'_> {
            fn compare(&self, key: &$key) -> Ordering {
                compare_texts(self.0, key.as_str())
            }
        }
    )*};
}
found_by_text!(Path, ChildId, TreeName);
