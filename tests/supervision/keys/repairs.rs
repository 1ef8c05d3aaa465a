//! Tests setting and deleting the state of keys, also in a full mailbox.

use super::*;

fn set(actors: &mut Actors, keys: &[&str], state: &str) -> Result<(), Rejection> {
    let states = keys.iter().map(|key| (key.to_string(), state.into())).collect();
    actors.attempt(Change::SetStates {
        of: path(WORKER),
        states,
    })
}

#[test]
fn state_set_changes_nothing_if_one_key_has_a_running_message_or_its_state_does_not_fit() {
    let mut actors = Actors::new("mailbox.max_bytes = '100KiB'");
    actors.send(&["b1"]);
    assert!(
        set(&mut actors, &["a", "b"], "7")
            .unwrap_err()
            .to_string()
            .contains("nothing was set")
    );
    assert!(matches!(
        set(&mut actors, &["a", "c"], &"x".repeat(MAX_STATE)),
        Err(Rejection::MailboxFull { .. })
    ));
    assert!(set(&mut actors, &["a"], &"x".repeat(MAX_STATE + 1)).is_err());
    assert_eq!(actors.mailbox(WORKER).keys.state_count(), 0);
    actors.say("b1", store("1"));
    set(&mut actors, &["a", "b"], "7").unwrap();
    actors.send(&["b2"]);
    assert_eq!(actors.state_for("b2").unwrap(), b"7");
}

#[test]
fn a_mailbox_that_is_full_of_state_admits_one_waiting_message_for_each_key_that_has_state() {
    let mut actors = Actors::new("mailbox.max_bytes = '100KiB'");
    actors.send(&["a1", "b1"]);
    ["a1", "b1"]
        .iter()
        .for_each(|id| actors.say(id, store(&"x".repeat(60_000))));
    let admitted = ["c1", "a2", "a3", "a4", "b2"].map(|id| {
        actors
            .attempt(Change::send(path(WORKER), vec![message(id)], None))
            .is_ok()
    });
    assert_eq!(admitted, [false, true, true, false, true]);
    actors.say("a2", done_with(StateChange::Delete, &[]));
    actors.send(&["c1"]);
}

#[test]
fn deleting_the_state_of_all_keys_keeps_their_queued_messages() {
    let mut actors = Actors::new("mailbox = {}");
    actors.0.change(Change::Pause(path(WORKER)));
    let count = pando_supervision::mail::CHORE_BATCH + 10;
    let states: Vec<_> = (0..count).map(|number| (format!("k{number}"), "7".into())).collect();
    for states in states.chunks(100) {
        actors.0.change(Change::SetStates {
            of: path(WORKER),
            states: states.to_vec(),
        });
    }
    let messages = ["a", "k1", "k1", "k1x", "z"].map(|key| NewMessage::of(vec![]).with_key(key));
    actors
        .attempt(Change::send(path(WORKER), messages.into(), None))
        .unwrap();
    // The second round finds a state before the key at which the first has ended.
    for _ in 0..2 {
        actors
            .attempt(Change::SetStates {
                of: path(WORKER),
                states: vec![("b".into(), "7".into())],
            })
            .unwrap();
        actors.delete_states(None).unwrap();
        actors.advance(SECOND);
        let keys = &actors.mailbox(WORKER).keys;
        assert_eq!(
            keys.after("").map(|key| &**key).collect::<Vec<_>>(),
            ["a", "k1", "k1x", "z"]
        );
        assert_eq!((keys.state_count(), keys.behind), (0, 1));
    }
}
