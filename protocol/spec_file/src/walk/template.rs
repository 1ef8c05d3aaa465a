//! Parses the spec keys `count`, `max_children` and `parameters`, which describe pools and templates.

use super::super::document::{Element, ElementValue};
use super::super::keys::MemberKeys;
use super::super::values::{SpecReader, TableEntries};
use pando_protocol::on_demand::{MAX_EVERY_NODE, OnDemand, Parameters};
use pando_protocol::spec::Restart;

impl SpecReader<'_> {
    pub fn parameters(&mut self, element: &Element) -> Option<Box<OnDemand>> {
        let mut parameters = Parameters::new();
        for text in self.texts(
            element,
            "an array of names with optional defaults, such as [\"user\", \"plan=free\"]",
        )? {
            let (name, default) = text
                .split_once('=')
                .map_or((text, None), |(name, value)| (name, Some(value.into())));
            if parameters.insert(name.into(), default).is_some() {
                self.refuse(
                    &element.span,
                    format!("the parameter {name:?} occurs twice: remove one"),
                );
            }
        }
        Some(Box::new(OnDemand::Template(parameters)))
    }

    /// Makes a child with `max_children` a template, from which children are started on demand.
    pub fn complete_template(&mut self, fields: TableEntries<'_>, member: &mut MemberKeys) {
        if fields.get("max_children").is_some() {
            member.count = member.max_children.or(Some(1));
            member
                .process
                .on_demand
                .get_or_insert_with(|| Box::new(OnDemand::Template(Parameters::new())));
            if fields.get("restart").is_none() {
                member.restart = Restart::Transient;
            }
        }
        if let Some(count) = fields.entry("count")
            && member.process.on_demand.is_some()
        {
            let what = "a child is either a pool with count, or a template with max_children and parameters";
            self.refuse(&count.key_span, what);
        }
        if member.process.on_every_node {
            member.process.on_demand = Some(Box::new(OnDemand::Template(Parameters::new())));
        }
    }

    /// Reads `count`, which is a number or `"every_node"`. Spellings such as `"Every-Node"` are accepted too.
    pub fn count(&mut self, element: &Element, member: &mut MemberKeys) {
        let (ElementValue::Text(word), None) = (&element.value, self.number(element)) else {
            member.count = self.integer(element, 0..=u32::MAX);
            return;
        };
        if word.to_ascii_lowercase().replace(['_', '-', ' '], "") == "everynode" {
            member.count = Some(MAX_EVERY_NODE);
            member.process.on_every_node = true;
        } else {
            self.wrong(element, "a number without quotes, or \"every_node\"");
        }
    }
}
