//! The values of the keys `update`, `after` and `when_spent`.

use std::collections::BTreeSet;

use super::super::document::{Element, ElementValue};
use super::super::keys::{self, MemberKeys};
use super::super::values::SpecReader;
use crate::types::ids::Path;
use crate::types::spec::{MAX_EXTRA, UpdatePolicy};

impl SpecReader<'_> {
    pub fn update(&mut self, element: &Element) -> Option<UpdatePolicy> {
        let expected = "a table such as { at_once = 1, healthy_for = \"10s\" }, or {} for the defaults";
        self.subtable(element, "update", keys::UPDATE, expected)
            .map(|(policy, _)| policy)
    }

    pub fn dependencies(&mut self, element: &Element) -> Option<BTreeSet<Path>> {
        let items = match element.value {
            ElementValue::Text(_) => std::slice::from_ref(element),
            _ => self.array(element, "an array of paths such as [\"/db/postgres\"]")?,
        };
        Some(items.iter().filter_map(|item| self.dependency(item)).collect())
    }

    /// Reads the path of a dependency. A name without a slash means a sibling. A path may omit its leading slash.
    fn dependency(&mut self, element: &Element) -> Option<Path> {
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

    /// Records the keys `update`, `after` and `when_spent` of the current member in the tree's policies, by its path.
    pub fn collect_policies(&mut self, member: &MemberKeys) {
        let at = || self.at.clone();
        self.policies.update.extend(member.update.map(|policy| (at(), policy)));
        self.policies
            .after
            .extend((!member.after.is_empty()).then(|| (at(), member.after.clone())));
        self.policies
            .when_spent
            .extend(member.when_spent.map(|policy| (at(), policy)));
    }
}
