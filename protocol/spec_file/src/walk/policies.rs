//! Parses the spec keys `update`, `after`, `when_spent` and `recover`.

use std::collections::BTreeSet;

use super::super::defaults;
use super::super::document::{Element, ElementValue};
use super::super::keys::{self, MemberKeys, UpdateChoice};
use super::super::values::SpecReader;
use pando_protocol::ids::Path;
use pando_protocol::spec::{MAX_EXTRA, MIN_BACKOFF, Otherwise, Recover, TreePolicies};

impl SpecReader<'_> {
    pub fn update(&mut self, element: &Element) -> Option<UpdateChoice> {
        match element.value {
            ElementValue::Boolean(false) => return Some(UpdateChoice::Off),
            ElementValue::Boolean(true) => return Some(UpdateChoice::Rolling(defaults::update())),
            _ => {}
        }
        let expected = "a table such as { at_once = 1, healthy_for = \"10s\" }, {} for the defaults, or false";
        let (mut policy, fields) = self.subtable_over(defaults::update(), element, "update", keys::UPDATE, expected)?;
        let must_halt = fields.get("otherwise").is_some() && policy.otherwise == Otherwise::Halt;
        if must_halt && fields.get("resume").is_none() {
            policy.resume = false;
        }
        Some(UpdateChoice::Rolling(policy))
    }

    pub fn recover(&mut self, element: &Element) -> Option<Recover> {
        const EXPECTED: &str = "a table such as { base = \"5s\", cap = \"1m\" }, {} for the defaults, or \"never\"";
        match &element.value {
            ElementValue::Boolean(false) => return Some(Recover::Never),
            ElementValue::Boolean(true) => return Some(Recover::After(defaults::recovery())),
            ElementValue::Text(word) if word == "never" => return Some(Recover::Never),
            ElementValue::Text(word) => {
                self.unknown_word(element, word, std::iter::once("never"), EXPECTED);
                return None;
            }
            _ => {}
        }
        let (mut pace, fields) =
            self.subtable_over(defaults::recovery(), element, "recover", keys::RECOVER, EXPECTED)?;
        // A default gives way to the value that is written.
        if fields.get("cap").is_none() {
            pace.cap = pace.cap.max(pace.base);
        }
        if fields.get("base").is_none() {
            pace.base = pace.base.min(pace.cap).max(MIN_BACKOFF);
        }
        Some(Recover::After(pace))
    }

    pub fn dependencies(&mut self, element: &Element) -> Option<BTreeSet<Path>> {
        let items = match element.value {
            ElementValue::Text(_) => std::slice::from_ref(element),
            _ => self.array(element, "an array of paths such as [\"/db/postgres\"]")?,
        };
        Some(items.iter().filter_map(|item| self.dependency(item)).collect())
    }

    /// Reads the path of a dependency. A name without a slash means a sibling. A path may omit its leading slash.
    pub fn dependency(&mut self, element: &Element) -> Option<Path> {
        let text = self.text(element, "a path such as \"/db/postgres\", or the id of a sibling")?;
        let parent = if text.contains('/') { None } else { self.at.parent() };
        let path = match parent {
            Some(parent) => text.parse().map(|id| parent.child(&id)),
            None => format!("/{}", self.in_renamed_tree(text.trim_matches('/'))).parse::<Path>(),
        };
        path.map_err(|error| self.refuse(&element.span, error.to_string())).ok()
    }

    /// If the user renamed the tree and `path` points into it, this replaces the old tree name in `path` with the new
    /// one. `path` has no leading slash.
    fn in_renamed_tree(&self, path: &str) -> String {
        let (tree, below) = path.split_at(path.find('/').unwrap_or(path.len()));
        let is_own = self.written_name.as_ref().is_some_and(|name| name.as_str() == tree);
        if is_own {
            format!("{}{below}", self.at.tree())
        } else {
            path.into()
        }
    }

    /// Reads `update.extra`, the number of additional workers during a rolling update. `true` means 1.
    pub fn extra(&mut self, element: &Element) -> Option<u32> {
        match element.value {
            ElementValue::Boolean(has_one) => Some(has_one.into()),
            _ => self.integer(element, 0..=MAX_EXTRA),
        }
    }

    /// Records the policies of the current member in those of the tree, by its path.
    pub fn collect_policies(&mut self, member: &MemberKeys) {
        let at = || self.at.clone();
        match member.update {
            Some(UpdateChoice::Rolling(policy)) => _ = self.policies.update.insert(at(), policy),
            Some(UpdateChoice::Off) => _ = self.policies.no_update.insert(at()),
            None => {}
        }
        self.policies
            .recover
            .extend(member.recover.map(|policy| (at(), policy)));
        self.policies
            .after
            .extend((!member.after.is_empty()).then(|| (at(), member.after.clone())));
        self.policies
            .when_spent
            .extend(member.when_spent.map(|policy| (at(), policy)));
    }
}

/// Drops each `update = false` and `recover = "never"` that overrides nothing. The spec then equals a stored one in
/// which these keys are not set.
pub(super) fn drop_idle_refusals(policies: &mut TreePolicies) {
    let written = policies.clone();
    policies
        .no_update
        .retain(|at| at.parent().is_some_and(|above| written.update_of(&above).is_some()));
    policies.recover.retain(|at, policy| {
        *policy != Recover::Never || at.parent().is_some_and(|above| written.recovery_of(&above).is_some())
    });
}
