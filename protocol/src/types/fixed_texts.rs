//! Defines the phrases that Pando searches for in its own messages, and the only code that searches for them.
//!
//! Released types such as [`Cause`] and [`Rejection::WrongState`] cannot gain a field, so some facts exist only as
//! words. Older programs send and expect these words, and the replicated state holds many of them. So they are part of
//! the format, and must not change. Add no text here: a new fact gets an enum, a field or an exit code.

use crate::types::cause::{Cause, CauseClass};
use crate::types::handover::HandoverStage;
use crate::types::ids::Path;
use crate::types::rejection::Rejection;

/// The start of the refusal for a message id that the mailbox does not know.
pub const UNKNOWN_MESSAGE: &str = "knows no message";
/// The start of the refusal for a message that cannot be shown, because a worker has finished it.
pub const FINISHED_MESSAGE: &str = "has finished message";
/// The start of the reason in [`Rejection::forbidden_send`].
const FORBIDDEN_SEND: &str = "may not send to";

impl Rejection {
    /// The refusal of a child that is not allowed to send to the mailbox `to`.
    pub fn forbidden_send(child: Path, to: &Path, why: &str) -> Self {
        Self::WrongState {
            path: child,
            why: format!("{FORBIDDEN_SEND} {to}: {why}"),
        }
    }

    /// Whether this refusal says that a child is not allowed to send to a mailbox. It recognizes the result of
    /// [`Self::forbidden_send`] from a node of any release.
    pub fn is_forbidden_send(&self) -> bool {
        self.is_wrong_state(FORBIDDEN_SEND)
    }

    /// Whether this refusal says that a mailbox does not know a message id.
    pub fn is_unknown_message(&self) -> bool {
        self.is_wrong_state(UNKNOWN_MESSAGE)
    }

    /// Whether this refusal says that a worker has finished the message.
    pub fn is_finished_message(&self) -> bool {
        self.is_wrong_state(FINISHED_MESSAGE)
    }

    fn is_wrong_state(&self, start: &str) -> bool {
        matches!(self, Self::WrongState { why, .. } if why.starts_with(start))
    }
}

/// The start of a cause's message if the run exceeded its memory limit.
pub const OVER_MEMORY: &str = "out of memory";
/// The start of a cause's message if the run was stopped for a restart of its group.
pub const STOPPED_FOR_GROUP: &str = "stopped because its group restarts";
/// The end of a cause's message if the run was stopped before it had a process.
pub const UNSTARTED: &str = "before it started";
/// A part of a cause's message if processes outlived the main process. Their number follows.
pub const KILLED_OTHERS: &str = "; killed ";

impl Cause {
    /// Whether the run exceeded its memory limit. The signal alone does not tell that from an ordinary SIGKILL.
    pub fn is_over_memory(&self) -> bool {
        self.message.starts_with(OVER_MEMORY)
    }

    /// Whether the run was stopped for a restart of its group.
    pub fn is_stop_for_group(&self) -> bool {
        self.class == CauseClass::Stopped && self.message.starts_with(STOPPED_FOR_GROUP)
    }

    /// Whether the run was stopped before it had a process.
    pub fn is_stop_before_start(&self) -> bool {
        self.class == CauseClass::Stopped && self.message.ends_with(UNSTARTED)
    }

    /// Whether processes outlived the main process, and were killed.
    pub fn has_killed_others(&self) -> bool {
        self.message.contains(KILLED_OTHERS)
    }
}

/// A part of a cause's message if the run had a process. The time for which that ran follows.
pub const AFTER_RUN_TIME: &str = " after ";

/// A cause's message up to the time for which the process ran, such as "exit code 1".
pub fn without_run_time(message: &str) -> &str {
    message.split_once(AFTER_RUN_TIME).map_or(message, |(how, _)| how)
}

/// The text of [`HandoverStage::Busy`] if the runner has frozen.
pub const FROZEN: &str = "it starts its new program";

impl HandoverStage {
    /// Whether the node's runner has frozen.
    pub fn is_frozen(&self) -> bool {
        matches!(self, Self::Busy(what) if what == FROZEN)
    }
}

/// The suffix of the text of a `child_exited` event if a dynamic child has ended normally. Such a child may be removed
/// together with its history, so only this suffix tells `pando spawn --wait` how it ended.
pub const NORMAL_END: &str = ", which is a normal end";

/// Whether the text of a `child_exited` event says that a dynamic child has ended normally.
pub fn is_normal_end(event: &str) -> bool {
    event.ends_with(NORMAL_END)
}

/// The cause in the text of an event such as "/a/b ended on n1: exit code 1". It is the whole text if that has no colon.
pub fn cause_in_event(event: &str) -> &str {
    event.split_once(": ").map_or(event, |(_, cause)| cause)
}

/// Returns a test for whether the text of an event names the incarnation with this number.
pub fn names_incarnation(number: u64) -> impl Fn(&str) -> bool {
    let name = format!("incarnation {number}");
    move |event| match event.split_once(&name) {
        Some((_, rest)) => !rest.starts_with(|next: char| next.is_ascii_digit()),
        None => false,
    }
}

/// The end of the sentence that explains a ready run.
pub const AND_IS_READY: &str = " and is ready";

/// The sentence that explains a run, without the remark that it is ready.
pub fn without_readiness(sentence: &str) -> &str {
    sentence.trim_end_matches(AND_IS_READY)
}

/// Why a node sends no signal for a reload.
pub const CANNOT_RELOAD: &str =
    "does not handle SIGHUP, so it was not signalled: set its reload_signal, or use `pando restart`";

/// Whether a node's error says that the child does not handle the signal for a reload.
pub fn is_unhandled_reload(error: &str) -> bool {
    error == CANNOT_RELOAD
}

/// The start of the error that `pando work` reports if its command has exited. The code follows.
pub const COMMAND_EXITED: &str = "exit code ";
/// The start of that error if a signal has ended the command. The signal follows.
pub const COMMAND_SIGNALLED: &str = "signal ";

/// Whether a worker's error begins with the exit status of a command.
pub fn is_command_failure(error: &str) -> bool {
    error.starts_with(COMMAND_EXITED) || error.starts_with(COMMAND_SIGNALLED)
}

/// The start of an error that `pando-node` prints.
pub const NODE_ERROR: &str = "pando-node: ";
/// The start of a warning that `pando-node` prints.
pub const NODE_WARNING: &str = "pando-node: warning: ";

/// An error from `pando-node`, without the name of that program.
pub fn reason_in_node_error(line: &str) -> &str {
    line.trim_start_matches(NODE_ERROR)
}

/// The description of a peer whose certificate comes from another CA.
pub const OTHER_AUTHORITY: &str = "its certificate was made by another CA than ours";
/// The start of the description of a peer that refuses our certificate.
pub const CERTIFICATE_REFUSED: &str = "the other side refuses the certificate shown";

/// Whether the description of a lost connection says that the two sides do not accept each other's certificates. In
/// that case, the node is running, but the client has the wrong identity. `ClientError::Unreachable` holds only texts.
pub fn is_certificate_mismatch(described: &str) -> bool {
    described == OTHER_AUTHORITY || described.starts_with(CERTIFICATE_REFUSED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forbidden_send_keeps_its_released_form() {
        let child: Path = "/shop/web".parse().unwrap();
        let wrong_state = |why: &str| Rejection::WrongState {
            path: child.clone(),
            why: why.into(),
        };
        let released = wrong_state("may not send to /bank/mail: no");
        assert_eq!(
            Rejection::forbidden_send(child.clone(), &"/bank/mail".parse().unwrap(), "no"),
            released
        );
        assert!(released.is_forbidden_send());
        assert!(!wrong_state("is stopped").is_forbidden_send());
    }
}
