//! The ways to repair state, also in a full mailbox.

use super::*;

fn set(actors: &mut Actors, keys: &[&str], state: &str) -> Result<(), Rejection> {
    let states = keys.iter().map(|key| (key.to_string(), state.into())).collect();
    actors.attempt(Change::SetStates { of: path(WORKER), states })
}

#[test]
fn no_state_is_set_if_one_key_runs_or_does_not_fit() {
    let mut actors = Actors::new("mailbox.max_bytes = '100KiB'");
    actors.send(&["b1"]);
    assert!(set(&mut actors, &["a", "b"], "7").unwrap_err().to_string().contains("nothing was set"));
    assert!(matches!(set(&mut actors, &["a", "c"], &"x".repeat(MAX_STATE)), Err(Rejection::MailboxFull { .. })));
    assert!(set(&mut actors, &["a"], &"x".repeat(MAX_STATE + 1)).is_err());
    assert!(actors.mailbox(WORKER).keys.states.is_empty());
    actors.say("b1", store("1"));
    set(&mut actors, &["a", "b"], "7").unwrap();
    actors.send(&["b2"]);
    assert_eq!(actors.state_for("b2").unwrap(), b"7");
}

#[test]
fn a_mailbox_that_is_full_of_state_admits_one_waiting_message_for_each_such_key() {
    let mut actors = Actors::new("mailbox.max_bytes = '100KiB'");
    actors.send(&["a1", "b1"]);
    ["a1", "b1"].iter().for_each(|id| actors.say(id, store(&"x".repeat(60_000))));
    let admitted = ["c1", "a2", "a3", "a4", "b2"]
        .map(|id| actors.attempt(Change::send(path(WORKER), vec![message(id)], None)).is_ok());
    assert_eq!(admitted, [false, true, true, false, true]);
    actors.say("a2", done_with(StateChange::Delete, &[]));
    actors.send(&["c1"]);
}
