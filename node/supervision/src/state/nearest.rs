//! Finds the path that a user probably meant.

use pando_protocol::ids::Path;

use crate::state::cluster::Cluster;

/// The existing path that a user may have meant by `path`: a member with the same name elsewhere, or a sibling whose
/// name differs by a typo. It is `None` if no path is similar.
pub fn nearest(cluster: &Cluster, path: &Path) -> Option<Path> {
    let (above, name) = split(path);
    let common = |known: &Path| {
        known
            .as_str()
            .bytes()
            .zip(path.as_str().bytes())
            .take_while(|(a, b)| a == b)
            .count()
    };
    let distance = |known: &Path| match split(known) {
        (_, other) if other == name => Some(0),
        (other_above, other) if other_above == above => {
            (1..=allowed(name)).find(|slips| is_within_slips(name.as_bytes(), other.as_bytes(), *slips))
        }
        _ => None,
    };
    let alike = cluster
        .members
        .keys()
        .filter_map(|known| Some((distance(known)?, known)));
    alike
        .min_by_key(|(distance, known)| (*distance, std::cmp::Reverse(common(known))))
        .map(|(_, known)| known.clone())
}

fn split(path: &Path) -> (&str, &str) {
    path.as_str().rsplit_once('/').unwrap_or(("", path.as_str()))
}

/// The number of typos to tolerate. A short name gets only one, because two would turn it into a different word.
fn allowed(name: &str) -> usize {
    if name.len() < 5 { 1 } else { 2 }
}

/// Whether at most `slips` letters are wrong, missing, extra or swapped with their neighbour.
fn is_within_slips(one: &[u8], other: &[u8], slips: usize) -> bool {
    let same = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let one = &one[same..];
    let other = &other[same..];
    if one.is_empty() || other.is_empty() || slips == 0 {
        return one.len().max(other.len()) <= slips;
    }
    let after = |ours: usize, theirs: usize| is_within_slips(&one[ours..], &other[theirs..], slips - 1);
    let is_exchange = one.get(1) == other.first() && one.first() == other.get(1);
    after(1, 1) || after(1, 0) || after(0, 1) || (is_exchange && after(2, 2))
}
