//! Records the position of each key in a spec file.
//! Mistakes from [`TreeSpec::check`](crate::spec::TreeSpec::check) can then point to it.

use std::collections::{BTreeMap, BTreeSet};

use super::document::{KeyValue, TextSpan};
use super::mistake::RawMistake;
use pando_protocol::ids::Path;
use pando_protocol::spec::{Backoff, SpecMistake};

/// The position of a key together with its value, and that of the value alone.
#[derive(Debug)]
struct KeySpans {
    entry: TextSpan,
    value: TextSpan,
}

/// The positions of all keys of all members.
#[derive(Debug, Default)]
pub(super) struct Places {
    members: BTreeMap<Path, TextSpan>,
    keys: BTreeMap<(Path, String), KeySpans>,
    unread_children: BTreeSet<Path>,
    /// The backoff of each child that sets the key `backoff`, with the defaults filled in.
    backoffs: BTreeMap<Path, Backoff>,
}

impl Places {
    /// Records where a member is in the file. `span` is the position of its name, or of its table if it has no name.
    pub fn member(&mut self, at: &Path, span: TextSpan) {
        self.members.insert(at.clone(), span);
    }

    /// Records where a key of the member `at` is in the file. A nested key has dots, as in `backoff.base`.
    pub fn key(&mut self, at: &Path, key: String, entry: &KeyValue) {
        let span = entry.key_span.start..entry.element.span.end.max(entry.key_span.end);
        self.keys.insert(
            (at.clone(), key),
            KeySpans {
                entry: span,
                value: entry.element.span.clone(),
            },
        );
    }

    /// Records where an environment variable is in the file. Errors about it will point to its name, not its value.
    pub fn variable(&mut self, at: &Path, entry: &KeyValue) {
        let span = entry.key_span.start..entry.element.span.end.max(entry.key_span.end);
        let place = KeySpans {
            entry: span,
            value: entry.key_span.clone(),
        };
        self.keys.insert((at.clone(), format!("env.{}", entry.key)), place);
    }

    /// Records that some children of a supervisor could not be read. Validation errors about its list of children are
    /// then dropped, because they may only be a result of that.
    pub fn unread_children(&mut self, at: &Path) {
        self.unread_children.insert(at.clone());
    }

    /// Records the backoff of a child, so that an error about its `base` and `cap` can show a default that the file
    /// does not contain.
    pub fn backoff(&mut self, at: &Path, backoff: Backoff) {
        self.backoffs.insert(at.clone(), backoff);
    }

    /// Gives each validation error in `mistakes` its position in the file.
    ///
    /// `findings` are the errors that the parser reported earlier, for values that it could not read. The parser put
    /// defaults in place of those values, and validation may object to such a default. Those follow-on errors are
    /// dropped.
    pub fn locate(&self, mistakes: Vec<SpecMistake>, findings: &[RawMistake]) -> Vec<RawMistake> {
        let unreadable = self.unreadable(findings);
        mistakes
            .into_iter()
            .filter(|mistake| !unreadable.explains(mistake))
            .map(|mistake| RawMistake::new(self.of(&mistake), self.message_of(&mistake)))
            .collect()
    }

    fn of(&self, mistake: &SpecMistake) -> TextSpan {
        self.written(&mistake.at, &mistake.key)
            .or_else(|| self.conflict_with_default(mistake))
            .or_else(|| self.written(&mistake.at, top(&mistake.key)))
            .or_else(|| self.members.get(&mistake.at).cloned())
            .unwrap_or(0..0)
    }

    /// Whether the file has this key for the member at `at`.
    pub fn is_written(&self, at: &Path, key: &str) -> bool {
        self.written(at, key).is_some()
    }

    fn written(&self, at: &Path, key: &str) -> Option<TextSpan> {
        self.keys
            .get(&(at.clone(), key.to_owned()))
            .map(|place| place.value.clone())
    }

    /// The position of `backoff.base`, if the error is about `backoff.cap`. If the file leaves the cap at its default,
    /// there is no cap to point to, so the error points to the base that conflicts with it.
    fn conflict_with_default(&self, mistake: &SpecMistake) -> Option<TextSpan> {
        if mistake.key == "backoff.cap" {
            self.written(&mistake.at, "backoff.base")
        } else {
            None
        }
    }

    /// The text of a validation error. If the backoff's cap is below its base and the file omits one of the two, the
    /// text says that this one is a default.
    fn message_of(&self, mistake: &SpecMistake) -> String {
        let SpecMistake { at, key, what } = mistake;
        match self
            .backoffs
            .get(at)
            .filter(|backoff| key == "backoff.cap" && backoff.cap < backoff.base)
        {
            Some(backoff) if !self.is_written(at, "backoff.cap") => backoff.cap_below_base("the default cap", "base"),
            Some(backoff) if !self.is_written(at, "backoff.base") => backoff.cap_below_base("cap", "the default base"),
            _ => what.clone(),
        }
    }

    fn unreadable(&self, findings: &[RawMistake]) -> UnreadableKeys {
        let (below, top): (Vec<_>, Vec<_>) = self
            .keys
            .iter()
            // A key counts as unreadable if a parse error lies within its text. Leave out the key `children`, because
            // its text spans all descendants, and any error in one of them would count for it too.
            .filter(|((_, key), _)| key != "children")
            .partition(|((_, key), _)| key.contains('.'));
        let below = Layer::of(below);
        let top = Layer::of(top);
        let mut keys: BTreeSet<(Path, String)> = findings
            .iter()
            .filter_map(|finding| below.around(finding).or(top.around(finding)))
            .cloned()
            .collect();
        keys.extend(
            self.unread_children
                .iter()
                .map(|at| (at.clone(), "children".to_owned())),
        );
        UnreadableKeys { keys }
    }
}

/// The positions of the spec keys of one nesting level, sorted for a binary search. They do not overlap.
struct Layer<'p>(Vec<(&'p TextSpan, &'p (Path, String))>);

impl<'p> Layer<'p> {
    fn of(keys: Vec<(&'p (Path, String), &'p KeySpans)>) -> Self {
        let mut layer: Vec<_> = keys.into_iter().map(|(key, place)| (&place.entry, key)).collect();
        layer.sort_by_key(|(span, _)| span.start);
        Self(layer)
    }

    fn around(&self, finding: &RawMistake) -> Option<&'p (Path, String)> {
        let at = finding.span.start;
        let (span, key) = self.0[..self.0.partition_point(|(span, _)| span.start <= at)].last()?;
        (at < span.end).then_some(*key)
    }
}

/// The spec keys whose values could not be read, each with the path of its member. An invalid `base` in the table
/// `backoff` is recorded as `backoff.base`. An error in that table but outside its known keys is recorded as `backoff`.
struct UnreadableKeys {
    keys: BTreeSet<(Path, String)>,
}

impl UnreadableKeys {
    fn explains(&self, mistake: &SpecMistake) -> bool {
        let SpecMistake { at, key, what: _ } = mistake;
        let is_unreadable = |path: &Path, key: &str| self.keys.contains(&(path.clone(), key.into()));
        let follows = match key.as_str() {
            // An error about the restart budget (`intensity`) depends on the backoff of every child. So treat it as a
            // follow-on error if any key of this member or of a descendant could not be read.
            "intensity" => self.keys.iter().any(|(path, _)| path.is_within(at)),
            "significant" => {
                is_unreadable(at, "restart")
                    || at
                        .parent()
                        .is_some_and(|parent| is_unreadable(&parent, "auto_shutdown"))
            }
            "ready.http" | "ready.tcp" | "alive.http" | "alive.tcp" | "service" | "service.to" => {
                is_unreadable(at, "port") || is_unreadable(at, "ports")
            }
            "backoff.cap" => is_unreadable(at, "backoff.base"),
            _ => false,
        };
        follows || is_unreadable(at, key) || is_unreadable(at, top(key))
    }
}

fn top(key: &str) -> &str {
    key.split_once('.').map_or(key, |(top, _)| top)
}
