//! Parses the spec keys for resource limits, users, confinement and variables from files.

use std::mem::take;

use super::super::document::{Element, ElementValue};
use super::super::keys::{self, MemberKeys};
use super::super::values::SpecReader;
use pando_protocol::spec::Confine;

impl MemberKeys {
    /// Moves the environment, resource limits, check options and user, which were read into fields of their own, into
    /// `self.process`.
    pub fn with_whole_process(mut self) -> Self {
        fn boxed<T: Default + PartialEq>(value: T) -> Option<Box<T>> {
            (value != T::default()).then(|| Box::new(value))
        }
        [self.process.env, self.process.env_files] = take(&mut self.environment);
        self.process.limits = boxed(self.limits);
        self.process.check_options = boxed(take(&mut self.checks));
        self.process.run_as = boxed(take(&mut self.run_as));
        self
    }
}

impl SpecReader<'_> {
    /// Reads a size such as `256MiB` as bytes. A single letter, as in `256M`, means a power of 1024, as in systemd and
    /// Docker. `256MB` means a power of 1000.
    pub fn memory(&mut self, element: &Element) -> Option<u64> {
        self.quantity(
            element,
            "a size with a unit, such as \"256MiB\" or \"1.5GiB\"",
            |unit| {
                let (prefix, rest) = unit.split_at_checked(1)?;
                let power = ["b", "k", "m", "g", "t"]
                    .into_iter()
                    .zip(0..)
                    .find(|(known, _)| *known == prefix)?
                    .1;
                match rest {
                    "" | "i" | "ib" => Some(1024_f64.powi(power)),
                    "b" => Some(1000_f64.powi(power)),
                    _ => None,
                }
            },
        )
    }

    pub fn millicores(&mut self, element: &Element) -> Option<u32> {
        let expected = "a number of cores such as 0.5 or 2, or a text such as \"50%\" or \"500m\"";
        let millicores = self.quantity(element, expected, |unit| match unit {
            "" => Some(1000.0),
            "%" => Some(10.0),
            "m" => Some(1.0),
            _ => None,
        })?;
        Some(u32::try_from(millicores).unwrap_or(u32::MAX))
    }

    /// Reads a number with a unit, and multiplies it by the factor of that unit. `factor` is called with the unit in
    /// lower case. A result that is too large becomes `u64::MAX`.
    fn quantity(&mut self, element: &Element, expected: &str, factor: fn(&str) -> Option<f64>) -> Option<u64> {
        let text = match &element.value {
            ElementValue::Text(text) => text.trim(),
            _ => self.source(element),
        };
        // Split after the last digit, not at the first letter, because the number may have an exponent, as in `1e-3`.
        let (number, unit) = text.split_at(
            text.rfind(|c: char| c.is_ascii_digit() || c == '.')
                .map_or(0, |at| at + 1),
        );
        let number = number
            .replace('_', "")
            .parse::<f64>()
            .ok()
            .filter(|number| number.is_sign_positive());
        let parts = number.zip(factor(&unit.trim().to_ascii_lowercase()));
        if parts.is_none() {
            self.wrong(element, expected);
        }
        parts.map(|(number, factor)| (number * factor).round() as u64)
    }

    pub fn account(&mut self, element: &Element) -> Option<String> {
        match element.value {
            ElementValue::Integer(id) => Some(id.to_string()),
            _ => self.string(element, "a name such as \"www-data\", or a number"),
        }
    }

    pub fn confine(&mut self, element: &Element) -> Option<Confine> {
        const EXPECTED: &str = "true, false or \"if_possible\"";
        let is_required = match (&element.value, self.variable(element)) {
            (ElementValue::Boolean(is_required), _) => *is_required,
            (_, Some(is_required)) => is_required,
            (ElementValue::Text(word), None) if word == "if_possible" => return Some(Confine::IfPossible),
            (ElementValue::Text(word), None) if word.parse::<bool>().is_err() => {
                self.unknown_word(element, word, std::iter::once("if_possible"), EXPECTED);
                return None;
            }
            _ => {
                self.wrong(element, EXPECTED);
                return None;
            }
        };
        Some(if is_required { Confine::Always } else { Confine::Never })
    }

    /// Reads a umask such as `"027"` or `0o27`. A plain integer such as `27` is refused, because it is unclear whether
    /// its author meant octal or decimal.
    pub fn umask(&mut self, element: &Element) -> Option<u16> {
        let digits = match &element.value {
            ElementValue::Text(text) => Some(text.trim().trim_start_matches("0o")),
            ElementValue::Integer(0) => Some("0"),
            _ => self.source(element).strip_prefix("0o"),
        };
        let umask = digits.and_then(|digits| u16::from_str_radix(digits, 8).ok());
        if umask.is_none() {
            self.wrong(element, "octal digits in quotes, such as \"027\"");
        }
        umask
    }

    pub fn variable_file(&mut self, element: &Element) -> Option<String> {
        const EXPECTED: &str = "a text, or a table such as { file = \"/etc/shop/password\" }";
        let (variable, fields) = self.subtable(element, "a variable", keys::VARIABLE, EXPECTED)?;
        if fields.entries().is_empty() {
            self.refuse(&element.span, format!("the table is empty: expected {EXPECTED}"));
        }
        variable.file
    }

    pub fn source(&self, element: &Element) -> &str {
        self.text.get(element.span.clone()).unwrap_or_default()
    }
}
