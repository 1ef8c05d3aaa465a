//! Reads a table by its list of keys, and explains the keys that are not in the list.

use super::document::{Entry, Node, shortened};
use super::keys::{Key, MEMBER, MemberKeys, MemberKind};
use super::mistake::Finding;
use super::spelling::nearest;
use super::values::{Fields, Reader};

impl Reader<'_> {
    /// Reads the keys of the current member.
    pub fn member(&mut self, fields: Fields<'_>, kind: MemberKind) -> MemberKeys {
        let mut member = MemberKeys::default();
        for entry in fields.entries() {
            let Some(key) = kind.keys().find(|key| key.name == entry.key) else {
                self.findings.push(not_a_key_of(kind, entry));
                continue;
            };
            self.places.key(&self.at, entry.key.clone(), entry);
            (key.read)(self, &entry.node, &mut member);
        }
        member
    }

    /// Reads the table that the current member has under the key `name`.
    pub fn subtable<'n, T: Default>(
        &mut self,
        node: &'n Node,
        name: &str,
        keys: &[Key<T>],
        expected: &str,
    ) -> Option<(T, Fields<'n>)> {
        let fields = self.table(node, expected)?;
        let mut values = T::default();
        for entry in fields.entries() {
            match keys.iter().find(|key| key.name == entry.key) {
                Some(key) => {
                    self.places.key(&self.at, format!("{name}.{}", entry.key), entry);
                    (key.read)(self, &entry.node, &mut values);
                }
                None => self.findings.push(unknown(entry, keys.iter().map(|key| key.name))),
            }
        }
        Some((values, fields))
    }
}

/// Whether one of a child's keys is a misspelling of `missing`.
pub(super) fn is_misspelled(fields: Fields<'_>, missing: &str) -> bool {
    let names = MemberKind::Undecided.keys().map(|key| key.name);
    fields.entries().iter().any(|entry| nearest(&entry.key, names.clone()).as_deref() == Some(missing))
}

fn not_a_key_of(kind: MemberKind, entry: &Entry) -> Finding {
    let finding = unknown(entry, kind.keys().map(|key| key.name));
    let Some((owners, key)) = MEMBER.iter().find(|(_, key)| key.name == entry.key) else { return finding };
    let owners: Vec<&str> = owners.iter().copied().map(describe).collect();
    let what = format!("{:?} is not a key of {}: only of {}", key.name, describe(kind), owners.join(" and "));
    let nearest = match key.name {
        "id" => Some("name".into()),
        "name" => Some("id".into()),
        _ => None,
    };
    Finding { what, nearest, ..finding }
}

fn unknown(entry: &Entry, allowed: impl Iterator<Item = &'static str> + Clone) -> Finding {
    Finding {
        nearest: nearest(&entry.key, allowed.clone()),
        expected: Some(format!("one of {}", allowed.collect::<Vec<_>>().join(", "))),
        ..Finding::new(entry.key_span.clone(), format!("unknown key {:?}", shortened(&entry.key)))
    }
}

fn describe(kind: MemberKind) -> &'static str {
    match kind {
        MemberKind::Root => "the root",
        MemberKind::Supervisor => "a supervisor",
        MemberKind::Process => "a process",
        MemberKind::Undecided => "a child",
    }
}
