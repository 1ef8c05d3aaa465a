//! Builds samples of keys, state and follow-ups.

use std::time::Duration;

use pando_protocol::golden::Golden;
use pando_protocol::keyed::{Effects, FollowUp, KeyRow, KeySummary, Sending, StateChange};
use pando_protocol::mail::{DeathKind, NewMessage, WorkerResult};
use pando_protocol::message::{Change, Found, Query};
use pando_protocol::schedule::SendTime;
use pando_protocol::session::LeaderMessage;
use pando_supervision::mail::{Chore, Content, MessageLabel, State};
use pando_supervision::parts::Part;
use pando_supervision::state::event_facts::EventFacts;

use super::{node, path};

pub fn compare(golden: &mut Golden) {
    let time = Duration::from_millis(1_500);
    let message = || NewMessage::of("hello").with_key("alice").expiring_after(time);
    let mut sending = Sending::new(path(), vec![message()]);
    (sending.asks, sending.when, sending.child) = (Some(node()), Some(SendTime::At(300)), Some((node(), path())));
    let delete = |keys| Change::DeleteStates { from: path(), keys };
    let changes = [
        Change::SendWith(Box::new(sending)),
        Change::send(path(), vec![message()], None),
        delete(None),
        delete(Some(vec!["alice".into()])),
    ];
    golden.values("KeyChanges", &changes);

    let mut row = KeyRow::default();
    (row.key, row.bytes, row.state, row.messages) = ("alice".into(), Some(2), "text".into(), 3);
    (row.state_base64, row.held_by) = (Some("AP8=".into()), Some("#7".into()));
    let mut summary = KeySummary::default();
    (summary.states, summary.state_bytes, summary.behind, summary.held) = (1, 2, 3, 4);
    let list = Query::Keys {
        of: path(),
        after: "a".into(),
        limit: 300,
        whole: true,
    };
    let found = Found::Keys {
        keys: vec![row, KeyRow::default()],
        summary,
    };
    golden.values(
        "KeyQueries",
        &[(
            list,
            Query::Key {
                of: path(),
                key: "alice".into(),
            },
            found,
        )],
    );

    let mut follow_up = FollowUp::new(path(), message());
    follow_up.delay = time;
    let done = |reply, state| {
        let mut effects = Effects::default();
        (effects.reply, effects.state, effects.follow_ups) = (reply, state, vec![follow_up.clone()]);
        WorkerResult::DoneWith(Box::new(effects))
    };
    let words = [
        done(None, StateChange::Keep),
        done(Some("reply".into()), StateChange::Replace("state".into())),
        done(None, StateChange::Delete),
        WorkerResult::RetryAfter {
            error: "text".into(),
            after: time,
        },
    ];
    golden.values("KeyResults", &words);

    let part = Part::KeyState(path(), "alice".into(), "state".into());
    golden.values(
        "KeyVariants",
        &[(
            part,
            State::Behind(300),
            Chore::DeleteStates,
            DeathKind::Expired,
            LeaderMessage::Rules(7),
        )],
    );
    let label = MessageLabel {
        key: Some("alice".into()),
        expires: Some(time),
        ..MessageLabel::default()
    };
    golden.values("KeyedContent", &[Content::new("hello".into(), label, time, 2)]);
    golden.values(
        "KeyFacts",
        &[Some("alice".into()), None].map(|first| EventFacts::StatesDeleted { count: 2, first }),
    );
}
