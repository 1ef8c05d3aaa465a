//! Reads the flags of a node together with its `PANDO_NODE_*` variables.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io::Write;

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command, Parser};

/// Parses the command line and the environment, or exits with a usage error. Calls `warn` for each ignored variable.
pub fn parse<T: Parser>(words: &[OsString], warn: impl Fn(String)) -> T {
    let mut command = T::command().mut_args(|flag| match flag.get_env() {
        // The flag is `--label`, so people also name the variable in the singular.
        Some(name) if name == "PANDO_NODE_LABELS" && !is_set(name) && is_set(LABEL.as_ref()) => flag.env(LABEL),
        // Compose files pass empty variables for values that were not given.
        Some(name) if env::var_os(name).is_some() && !is_set(name) => flag.env(None),
        _ => flag,
    });
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("PANDO_NODE_")) {
        if is_set(&name) && !command.get_arguments().any(|flag| flag.get_env() == Some(&name)) {
            warn(format!("{} is ignored: `pando-node run --help` lists the variables of a node", name.display()));
        }
    }
    let parsed = command.try_get_matches_from_mut(words).and_then(|matches| T::from_arg_matches(&matches));
    parsed.unwrap_or_else(|error| exit(&with_variables(error, &command, words)))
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
    env::var_os(variable).is_some_and(|value| !value.to_string_lossy().trim().is_empty())
}

/// Adds the variable to each flag that the error names, unless the flag was given on the command line.
fn with_variables(mut error: clap::Error, command: &Command, words: &[OsString]) -> clap::Error {
    let name = |usage: &String| {
        let long = usage.split(' ').next().unwrap_or_default();
        let is_given = words.iter().any(|word| word.to_string_lossy().split('=').next() == Some(long));
        let flag = command.get_arguments().find(|flag| flag.get_long() == long.strip_prefix("--"));
        match flag.and_then(Arg::get_env).filter(|_| !is_given) {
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
    T::command().get_arguments().fold(message, |message, flag| match flag.get_long().zip(flag.get_env()) {
        Some((long, variable)) if is_set(variable) => {
            message.replacen(&format!("--{long} "), &format!("--{long} ({}) ", variable.display()), 1)
        }
        _ => message,
    })
}
