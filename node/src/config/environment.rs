//! Reads the flags of a node together with its `PANDO_NODE_*` variables.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io::Write;

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command, Parser};

/// Parses the command line and the environment, or exits with a usage error. Calls `warn` for each ignored variable.
pub fn parse<T: Parser>(args: &[OsString], warn: impl Fn(String)) -> T {
    let variables: Vec<_> = env::vars_os().collect();
    ignored_variables::<T>(&variables).into_iter().for_each(warn);
    let mut command = command_for::<T>(&variables);
    let parsed = command
        .try_get_matches_from_mut(args)
        .and_then(|matches| T::from_arg_matches(&matches));
    parsed.unwrap_or_else(|error| exit(&with_variables(error, &command, args)))
}

/// Returns a warning for each `PANDO_NODE_*` variable in `variables` that has a value, but that no flag reads.
pub fn ignored_variables<T: Parser>(variables: &[(OsString, OsString)]) -> Vec<String> {
    let command = command_for::<T>(variables);
    let is_read = |name: &OsStr| command.get_arguments().any(|flag| flag.get_env() == Some(name));
    variables
        .iter()
        .filter(|(name, value)| name.to_string_lossy().starts_with("PANDO_NODE_") && !is_blank(value) && !is_read(name))
        .map(|(name, _)| {
            format!(
                "{} is ignored: `pando-node run --help` lists the variables of a node",
                name.display()
            )
        })
        .collect()
}

/// The flags of `T`, each with the variable that it reads in the environment `variables`.
fn command_for<T: Parser>(variables: &[(OsString, OsString)]) -> Command {
    let value_of = |name: &OsStr| {
        variables
            .iter()
            .find(|(other, _)| other == name)
            .map(|(_, value)| value.as_os_str())
    };
    let has_value = |name: &OsStr| value_of(name).is_some_and(|value| !is_blank(value));
    T::command().mut_args(|flag| match flag.get_env() {
        // The flag is `--label`, so people also name the variable in the singular.
        Some(name) if name == "PANDO_NODE_LABELS" && !has_value(name) && has_value(LABEL.as_ref()) => flag.env(LABEL),
        // Compose files pass empty variables for values that were not given.
        Some(name) if value_of(name).is_some_and(is_blank) => flag.env(None),
        _ => flag,
    })
}

#[expect(clippy::disallowed_methods, reason = "before a node starts")]
fn exit(error: &clap::Error) -> ! {
    let priority = pando_node_guard::journal::priority(tracing::Level::ERROR);
    if priority.is_empty() || !error.use_stderr() {
        error.exit();
    }
    for line in error.to_string().lines().filter(|line| !line.is_empty()) {
        _ = writeln!(std::io::stderr(), "{priority}{line}");
    }
    std::process::exit(error.exit_code())
}

const LABEL: &str = "PANDO_NODE_LABEL";

fn is_set(variable: &OsStr) -> bool {
    env::var_os(variable).is_some_and(|value| !is_blank(&value))
}

fn is_blank(value: &OsStr) -> bool {
    value.to_string_lossy().trim().is_empty()
}

/// Adds the variable to each flag that the error names, unless the flag was given on the command line.
fn with_variables(mut error: clap::Error, command: &Command, args: &[OsString]) -> clap::Error {
    let name = |usage: &String| {
        let long = usage.split(' ').next().unwrap_or_default();
        let is_given = args
            .iter()
            .any(|arg| arg.to_string_lossy().split('=').next() == Some(long));
        let flag = command
            .get_arguments()
            .find(|flag| flag.get_long() == long.strip_prefix("--"));
        let variable = if is_given { None } else { flag.and_then(Arg::get_env) };
        match variable {
            Some(variable) => format!("{} or {usage}", variable.display()),
            None => usage.clone(),
        }
    };
    let named = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(usage)) => ContextValue::String(name(usage)),
        Some(ContextValue::Strings(usages)) => ContextValue::Strings(usages.iter().map(name).collect()),
        _ => return error,
    };
    error.insert(ContextKind::InvalidArg, named);
    error
}

/// Adds the variable to each flag that `message` mentions, if that variable is set.
pub fn name_variables<T: Parser>(message: String) -> String {
    T::command()
        .get_arguments()
        .fold(message, |message, flag| match flag.get_long().zip(flag.get_env()) {
            Some((long, variable)) if is_set(variable) => {
                message.replacen(&format!("--{long} "), &format!("--{long} ({}) ", variable.display()), 1)
            }
            _ => message,
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Arguments;

    fn ignored(variables: &[(&str, &str)]) -> usize {
        let variables: Vec<_> = variables
            .iter()
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        ignored_variables::<Arguments>(&variables).len()
    }

    #[test]
    fn a_nonempty_pando_node_variable_that_no_flag_reads_is_reported_as_ignored() {
        assert_eq!(ignored(&[("PANDO_NODE_SLOT", "5")]), 1);
        assert_eq!(
            ignored(&[("PANDO_NODE_SLOTS", "5"), ("PANDO_NODE_SLOT", " "), ("HOME", "/")]),
            0
        );
        assert_eq!(ignored(&[("PANDO_NODE_LABEL", "a=b"), ("PANDO_NODE_LABELS", "")]), 0);
        assert_eq!(ignored(&[("PANDO_NODE_LABEL", "a=b"), ("PANDO_NODE_LABELS", "c=d")]), 1);
    }
}
