//! Knows which commands change a cluster. They all name their cluster, and treat `--wait` and `--timeout` alike.

use std::time::Duration;

use anyhow::anyhow;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command};

use crate::connection::SHORTEST_CALL;
use crate::context::{self, Target};
use crate::exit::Failure;
use crate::waiting::WaitFlags;
use crate::{human, sender, stderr};

/// What a command does to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// It begins work that goes on after it has returned. It has [`WaitFlags`] to wait for that.
    Begins,
    /// It waits for its work even without `--wait`, under its own `--timeout`.
    Awaits,
    /// Its change is complete when the cluster answers.
    Completes,
    /// It sends messages. In a child, they may go through the child's node.
    Sends,
    /// It runs a task to its end.
    Runs,
}

/// The effect of the command with these words. It is `None` if the command changes no cluster.
fn effect_of(words: &[&str]) -> Option<Effect> {
    match words {
        ["apply" | "revert" | "delete" | "spawn" | "despawn"]
        | ["start" | "stop" | "restart" | "scale" | "kill" | "quarantine"]
        | ["job", "run"]
        | ["mailbox", "pause"]
        | ["cluster", "members", "add"]
        | ["cluster", "snapshot", "restore"] => Some(Effect::Begins),
        ["reload" | "rebalance" | "rehome"] | ["node", "drain" | "upgrade"] => Some(Effect::Awaits),
        ["job", "pause" | "resume"]
        | ["mailbox", "resume" | "retry" | "purge"]
        | ["dead-letters", "redrive" | "purge"]
        | ["schedule" | "message", "cancel"]
        | ["state", "set" | "delete"]
        | ["node", "undrain" | "remove" | "disk"]
        | ["cluster", "transfer"]
        | ["cluster", "members", "promote" | "remove"]
        | ["token", "create" | "revoke"]
        | ["certs", "renew" | "revoke"] => Some(Effect::Completes),
        ["send" | "ask"] => Some(Effect::Sends),
        ["run" | "exec"] => Some(Effect::Runs),
        _ => None,
    }
}

/// Gives `--wait` and `--timeout` to the changes below `command` that always wait. `words` lead to `command`.
pub fn add_wait_flags(mut command: Command, words: &[&str]) -> Command {
    if matches!(effect_of(words), Some(Effect::Awaits | Effect::Completes)) {
        for flag in WaitFlags::augment_args(Command::new("change")).get_arguments() {
            let help = if flag.get_id() == "wait" {
                "Wait until the change is made (the default)"
            } else {
                "Give up after this time; the change may still be made"
            };
            if command.get_arguments().all(|own| own.get_id() != flag.get_id()) {
                let position = command.get_arguments().count();
                command = command.arg(flag.clone().help(help).display_order(position));
            }
        }
    }
    command.mut_subcommands(|below| {
        let name = below.get_name().to_owned();
        add_wait_flags(below, &[words, &[name.as_str()]].concat())
    })
}

/// What a command line asks of the behavior that all changes share.
#[derive(Debug)]
pub struct RequestedChange {
    effect: Effect,
    /// Whether its flags keep the command from changing the cluster.
    is_harmless: bool,
    /// Whether the command goes through the node of a child, if it runs in one.
    works_in_child: bool,
    waits: bool,
    timeout: Option<Duration>,
}

impl RequestedChange {
    /// The result is `None` for a command that never changes a cluster.
    pub fn of(mut matches: &ArgMatches) -> Option<Self> {
        let mut words = Vec::new();
        while let Some((word, below)) = matches.subcommand() {
            words.push(word);
            matches = below;
        }
        let effect = effect_of(&words)?;
        let has = |flag: &str| {
            matches.ids().any(|id| id == flag) && matches.value_source(flag) == Some(ValueSource::CommandLine)
        };
        let is_harmless = match words[..] {
            ["node", "disk"] => !has("prune"),
            ["certs", "renew"] => !has("nodes"),
            _ => has("dry_run") || has("list"),
        };
        let waits = if effect == Effect::Begins {
            has("wait")
        } else {
            !has("no_wait")
        };
        let timeout = if has("timeout") {
            matches.get_one("timeout").copied()
        } else {
            None
        };
        Some(Self {
            effect,
            is_harmless,
            works_in_child: effect == Effect::Sends || words == ["message", "cancel"],
            waits,
            timeout,
        })
    }

    /// Names the cluster, and then runs the command.
    pub async fn run(self, target: &Target, command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
        let uses_context = !self.works_in_child || !sender::uses_own_node(target);
        if uses_context
            && !self.is_harmless
            && let Some(cluster) = context::label(target)
        {
            stderr::eprint_message(format_args!("pando: using {cluster}"));
        }
        let Some(limit) = self.timeout else {
            return command.await;
        };
        if !self.waits {
            // Existing scripts pass it, so it can be no error.
            stderr::eprint_message("pando: warning: --timeout has no effect without --wait");
        }
        if self.effect != Effect::Completes {
            return command.await;
        }
        match tokio::time::timeout(limit.max(SHORTEST_CALL), command).await {
            Ok(result) => result,
            Err(_) => Err(Failure::unreached(anyhow!(
                "the cluster has not confirmed the change within {}, but may have made all or part of it: `pando \
                 events` shows what happened",
                human::duration(limit)
            ))),
        }
    }
}
