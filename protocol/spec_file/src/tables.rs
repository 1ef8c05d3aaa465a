//! Reads a table of a spec file, given the list of its allowed keys. Any other key gets an error with advice.

use super::document::{Element, KeyValue, shortened};
use super::foreign_keys::{advice_for, our_word_for};
use super::keys::{MEMBER, MemberKeys, MemberKind, SpecKey, is_member_key};
use super::mistake::RawMistake;
use super::values::{SpecReader, TableEntries};
use super::walk::jobs::is_job_key;
use super::walk::shared::SharedProgram;
use pando_protocol::spelling::nearest;

impl SpecReader<'_> {
    /// Reads the keys of the current member.
    pub fn member(&mut self, fields: TableEntries<'_>, kind: MemberKind) -> MemberKeys {
        let mut member = MemberKeys {
            supervises: matches!(kind, MemberKind::Root | MemberKind::Supervisor),
            ..MemberKeys::default()
        };
        let zone_above = self.zone.clone();
        if member.supervises {
            self.pass_zone_on(fields);
        }
        for entry in fields.entries().iter().filter(|entry| entry.key != "children") {
            self.member_key(entry, kind, &mut member);
        }
        self.inherit_program(fields, &mut member);
        if let Some(children) = fields.entry("children") {
            let shared_above = self.shared.replace(SharedProgram::of(&member));
            self.member_key(children, kind, &mut member);
            self.shared = shared_above;
        }
        self.zone = zone_above;
        self.collect_policies(&member);
        member
    }

    fn member_key(&mut self, entry: &KeyValue, kind: MemberKind, member: &mut MemberKeys) {
        let Some(key) = kind.keys().find(|key| key.name == entry.key) else {
            self.findings.push(not_a_key_of(kind, entry));
            return;
        };
        self.places.key(&self.at, entry.key.clone(), entry);
        (key.read)(self, &entry.element, member);
    }

    /// Reads the table that the current member has under the key `name`.
    pub fn subtable<'n, T: Default>(
        &mut self,
        element: &'n Element,
        name: &str,
        keys: &[SpecKey<T>],
        expected: &str,
    ) -> Option<(T, TableEntries<'n>)> {
        self.subtable_over(T::default(), element, name, keys, expected)
    }

    /// Reads such a table into `values`, which has the defaults of its keys.
    pub fn subtable_over<'n, T>(
        &mut self,
        mut values: T,
        element: &'n Element,
        name: &str,
        keys: &[SpecKey<T>],
        expected: &str,
    ) -> Option<(T, TableEntries<'n>)> {
        let fields = self.table(element, expected)?;
        let is_inline = !self
            .text
            .get(element.span.clone())
            .is_some_and(|source| source.starts_with('['));
        for entry in fields.entries() {
            match keys.iter().find(|key| key.name == entry.key) {
                Some(key) => {
                    self.places.key(&self.at, format!("{name}.{}", entry.key), entry);
                    (key.read)(self, &entry.element, &mut values);
                }
                None if is_member_key(&entry.key) && !(is_job_key(&entry.key) && is_inline) => {
                    self.misplaced(entry, name, element);
                }
                None => self.findings.push(unknown(entry, keys.iter().map(|key| key.name))),
            }
        }
        Some((values, fields))
    }

    /// Reports a key that belongs to the member itself, but was written inside its nested table `name`.
    pub fn misplaced(&mut self, entry: &KeyValue, name: &str, table: &Element) {
        let advice = match self
            .text
            .get(table.span.clone())
            .filter(|source| source.starts_with('['))
        {
            Some(header) => format!("it stands below {}, so move it above that line", shortened(header)),
            None => format!("move it out of {name}"),
        };
        self.refuse(
            &entry.key_span,
            format!("{:?} does not belong to {name}: {advice}", entry.key),
        );
    }
}

/// Whether one of a child's keys is a misspelling of `missing`.
pub(super) fn is_misspelled(fields: TableEntries<'_>, missing: &str) -> bool {
    let names = MemberKind::Undecided.keys().map(|key| key.name);
    fields
        .entries()
        .iter()
        .any(|entry| nearest(&entry.key, names.clone()).as_deref() == Some(missing))
}

fn not_a_key_of(kind: MemberKind, entry: &KeyValue) -> RawMistake {
    if entry.key == "schedule" {
        let what = "\"schedule\" is a key of a mailbox: write mailbox = { schedule = [...] }, or use the key cron to \
                    run this command at fixed times";
        return RawMistake::new(entry.key_span.clone(), what);
    }
    let finding = unknown(entry, kind.keys().map(|key| key.name));
    let Some((owners, key)) = MEMBER.iter().find(|(_, key)| key.name == entry.key) else {
        return finding;
    };
    let owners: Vec<&str> = owners.iter().copied().map(describe).collect();
    let what = format!(
        "{:?} is not a key of {}: only of {}",
        key.name,
        describe(kind),
        owners.join(" and ")
    );
    let nearest = match key.name {
        "id" => Some("name".into()),
        "name" => Some("id".into()),
        _ => None,
    };
    RawMistake {
        what,
        nearest,
        ..finding
    }
}

fn unknown(entry: &KeyValue, allowed: impl Iterator<Item = &'static str> + Clone) -> RawMistake {
    if let Some(advice) = advice_for(&entry.key) {
        return RawMistake::new(entry.key_span.clone(), format!("unknown key {:?}: {advice}", entry.key));
    }
    RawMistake {
        nearest: our_word_for(&entry.key, allowed.clone()).or_else(|| nearest(&entry.key, allowed.clone())),
        expected: Some(format!("one of {}", allowed.collect::<Vec<_>>().join(", "))),
        ..RawMistake::new(
            entry.key_span.clone(),
            format!("unknown key {:?}", shortened(&entry.key)),
        )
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
