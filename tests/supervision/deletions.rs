//! Tests each command and limit that deletes something, with one item on each side of each of its conditions.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::mail::{Letters, NewMessage, WorkerResult};
use pando_protocol::message::{Change, MailChanged};
use pando_protocol::rejection::Rejection;
use pando_protocol::schedule::SendTime;
use pando_rules_harness::invariants;
use pando_rules_harness::mail::sim::at;
use pando_rules_harness::mail::story::Story;
use pando_rules_harness::rules::specs::{ms, path, written};
use pando_supervision::mail::{Content, Mailbox, report};

use crate::results::{failed, rejected};

mod dead_letters;
mod limits;
mod members;
mod messages;

const HOUR: Duration = Duration::from_secs(3_600);
const IN_A_DAY: Option<SendTime> = Some(SendTime::After(Duration::from_secs(86_400)));
/// Mailboxes whose paths begin like `/w/p`, in the same tree and in another one.
const NEIGHBOURS: [&str; 2] = ["/w/p2", "/w2/p"];

fn message(id: &str, key: Option<&str>) -> NewMessage {
    let message = NewMessage {
        id: Some(id.into()),
        ..NewMessage::of(id)
    };
    key.into_iter().fold(message, NewMessage::with_key)
}

/// Sends a message to the pool, and returns its number.
fn send(story: &mut Story, id: &str, key: Option<&str>) -> u64 {
    story.change(Change::send(at(), vec![message(id, key)], None)).unwrap();
    story.mailbox().named
}

fn set_states(of: Path, keys: &[&str]) -> Change {
    let states = keys.iter().map(|key| ((*key).into(), "7".into())).collect();
    Change::SetStates { of, states }
}

fn strings(words: &str) -> Vec<String> {
    words.split_whitespace().map(String::from).collect()
}

fn set(words: &str) -> BTreeSet<String> {
    strings(words).into_iter().collect()
}

/// Adds the [`NEIGHBOURS`]. Each gets a waiting message, a scheduled one, a dead letter and a state, under ids and keys
/// that the pool uses too.
fn add_neighbours(story: &mut Story) {
    let mut spec = story.sim.spec();
    let mut other = spec.clone();
    other.name = "w2".parse().unwrap();
    let mut sibling = spec.root.children[0].clone();
    sibling.id = "p2".parse().unwrap();
    spec.root.children.push(sibling);
    for spec in [spec, other] {
        story.change(Change::Apply(spec)).unwrap();
    }
    for to in NEIGHBOURS.map(path) {
        let expiring = message("dead", Some("k")).expiring_after(ms(1));
        for change in [
            Change::Pause(to.clone()),
            Change::send(to.clone(), vec![expiring, message("fresh", Some("fresh"))], None),
            Change::send(to.clone(), vec![message("soon", None)], IN_A_DAY),
            set_states(to, &["idle"]),
        ] {
            story.change(change).unwrap();
        }
    }
    story.advance(ms(10));
    for neighbour in NEIGHBOURS {
        assert_eq!(items(story, neighbour), set(OF_A_NEIGHBOUR));
    }
}

const OF_A_NEIGHBOUR: &str = "fresh letter:dead scheduled:soon state:idle";

/// Names all that a mailbox stores. A message that waits or runs has only its id as its name.
fn items(story: &Story, of: &str) -> BTreeSet<String> {
    story.sim.cluster.mailbox(&path(of)).map(items_of).unwrap_or_default()
}

fn items_of(mailbox: &Mailbox) -> BTreeSet<String> {
    let name = |kind: &str, content: &Content| format!("{kind}{}", content.id().map_or("?", |id| id));
    let mut items = BTreeSet::from_iter(mailbox.messages.values().map(|one| name("", &one.content)));
    items.extend(mailbox.dead.values().map(|one| name("letter:", &one.content)));
    items.extend(
        mailbox
            .scheduled
            .messages
            .values()
            .map(|one| name("scheduled:", &one.1)),
    );
    items.extend(mailbox.results.all().values().map(|one| name("result:", &one.content)));
    items.extend(mailbox.keys.states().map(|(key, _)| format!("state:{key}")));
    items
}

/// Applies a change to a copy of the story. Returns the items that have left the pool's mailbox, or `None` if the
/// change is refused. The neighbours must lose nothing, and the answer must count what is gone.
#[track_caller]
fn taken_by(story: &Story, change: Change) -> Option<BTreeSet<String>> {
    let mut after = story.clone();
    let outcome = after.change(change);
    assert_eq!(invariants::check(&after.sim.cluster), Ok(()));
    for neighbour in NEIGHBOURS {
        assert_eq!(items(&after, neighbour), items(story, neighbour), "{neighbour}");
    }
    let gone = &items(story, "/w/p") - &items(&after, "/w/p");
    match outcome {
        Ok(Some(MailChanged::Moved(count))) => assert_eq!(count, gone.len() as u64, "{gone:?}"),
        Ok(_) => {}
        Err(_) => assert_eq!(gone, set(""), "a refusal deletes nothing"),
    }
    outcome.ok().map(|_| gone)
}

/// Every subset of the selectors.
fn combinations(selectors: &str) -> impl Iterator<Item = BTreeSet<String>> {
    let all = strings(selectors);
    (0..1 << all.len()).map(move |bits: usize| {
        let chosen = all.iter().enumerate().filter(|(bit, _)| (bits >> bit) & 1 == 1);
        chosen.map(|(_, name)| name.clone()).collect()
    })
}
