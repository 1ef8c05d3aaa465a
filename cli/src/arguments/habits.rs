//! Accepts what people type from habit, or points them to the right command.

use clap::Command;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};

use crate::spec_input;

/// Commands of other tools, and what to type instead.
const POINTERS: [(&[&str], &str); 15] = [
    (
        &["ps", "ls", "list", "get"],
        "`pando tree` lists the trees with their children, and `pando node ls` the nodes",
    ),
    (
        &["describe", "inspect", "show"],
        "`pando explain PATH` describes a member, and `pando spec TREE` prints a spec",
    ),
    (
        &["rollback", "undo"],
        "`pando revert TREE` returns to the last good spec",
    ),
    (
        &["backup", "snapshot"],
        "`pando cluster snapshot save FILE` makes a backup",
    ),
    (&["restore"], "`pando cluster snapshot restore FILE` restores a backup"),
    (&["validate", "lint"], "`pando check FILE` checks a spec"),
    (&["plan"], "`pando diff FILE` shows what a spec would change"),
    (&["up", "deploy", "update"], "`pando apply --wait` deploys pando.toml"),
    (&["new", "create"], "`pando init` writes a spec"),
    (
        &["down", "rm", "remove", "destroy"],
        "`pando delete TREE` deletes a tree, and `pando stop PATH` only stops it",
    ),
    (
        &["drain", "cordon"],
        "`pando node drain NODE` moves the children off a node",
    ),
    (
        &["use", "use-context", "config"],
        "`pando context` lists the clusters, and `pando context NAME` selects one",
    ),
    (
        &["health", "problems"],
        "`pando status` shows the health and the problems",
    ),
    (&["env", "config:set", "secret", "secrets"], ENVIRONMENT),
    (
        &["open"],
        "`pando dashboard` opens the dashboard, and `pando where PATH` shows the address of a service",
    ),
];
const ENVIRONMENT: &str = "write the key env or env_file into the spec, and run `pando apply`";
const SCALE: &str = "the number follows the path, as in `pando scale shop/web 3`";

/// Words that a command does not take, and what to do instead.
const WRONG_WORDS: [(&str, &[&str], &str); 6] = [
    (
        "send",
        &["--wait"],
        "`pando ask` waits for the reply, and `pando mailbox wait` until the mailbox is empty",
    ),
    (
        "init",
        &["--force", "-f"],
        "`pando init` never overwrites a file: remove pando.toml first",
    ),
    ("apply", &["--env", "--env-file", "-e"], ENVIRONMENT),
    (
        "dev",
        &["stop", "down", "-d", "--detach"],
        "`pando dev` runs in its terminal, and Ctrl-C stops it there",
    ),
    ("scale", &["--replicas", "--count"], SCALE),
    ("delete", &["-f", "--file"], "name the tree, as in `pando delete shop`"),
];

/// Gives `--output` and `--yes` their short forms, in all commands.
pub fn add_short_flags(command: Command) -> Command {
    let command = command.mut_args(|flag| match flag.get_long() {
        Some("output") => flag.short('o'),
        Some("yes") => flag.short('y'),
        _ => flag,
    });
    command.mut_subcommands(add_short_flags)
}

/// Replaces the guess by spelling with a pointer, if another command does what the user wants.
pub fn point_to_command(mut error: Error, definition: Command) -> Error {
    if let Some(pointer) = pointer_for(&error, definition) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![pointer.into()]));
    }
    // The likeliest word comes last.
    if let Some(ContextValue::Strings(similar)) = error.get(ContextKind::SuggestedSubcommand) {
        let best_first = similar.iter().rev().take(3).cloned().collect();
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(best_first));
    }
    let missing = error
        .get(ContextKind::InvalidArg)
        .map(ToString::to_string)
        .unwrap_or_default();
    if error.kind() == ErrorKind::ValueValidation
        && missing == "<POOL>"
        && let Some(value) = error.get(ContextKind::InvalidValue)
        && value.to_string().contains('=')
    {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![SCALE.into()]));
    }
    if error.kind() == ErrorKind::MissingRequiredArgument
        && (missing.contains("<PATH>") || missing.contains("<TREE>"))
        && let Some(tree) = spec_input::tree_of_this_folder()
    {
        let tip = format!("the tree of this folder is /{tree}");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn pointer_for(error: &Error, definition: Command) -> Option<&'static str> {
    if !matches!(error.kind(), ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument) {
        return None;
    }
    let wrong = error
        .get(ContextKind::InvalidArg)
        .or(error.get(ContextKind::InvalidSubcommand))?
        .to_string();
    if matches!(wrong.as_str(), "-v" | "--verbose") {
        return Some("`pando version` prints the version, and `pando explain PATH` tells more about a member");
    }
    // Only the word at the top level counts: `pando node rm` is not about trees.
    let lenient = definition.allow_external_subcommands(true).ignore_errors(true);
    let matches = lenient.try_get_matches().ok()?;
    let word = matches.subcommand_name()?;
    for (command, words, pointer) in WRONG_WORDS {
        if command == word && words.contains(&wrong.as_str()) {
            return Some(pointer);
        }
    }
    let (_, pointer) = POINTERS.into_iter().find(|(words, _)| words.contains(&word))?;
    Some(pointer)
}
