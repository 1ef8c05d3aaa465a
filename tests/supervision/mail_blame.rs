//! Who pays for a crash: a message, one of several, the worker's budget, or nobody.

use std::time::Duration;

use pando_protocol::mail::{DeathKind, NewMessage, Settlement, Word};
use pando_protocol::message::Change;
use pando_protocol::session::Observation;
use pando_protocol::spec::{Attempts, ExitAction, ExitMatch, ExitRule, Intensity};
use pando_supervision::EventKind;
use pando_supervision::mail::Payer;
use pando_supervision::probes::looks;
use pando_tests::mail::sim::{Wanted, at};
use pando_tests::mail::story::Story;
use pando_tests::rules::specs::{budget, path};

/// One worker that says what it starts, and these many messages in its hands.
fn one_worker(messages: usize) -> Story {
    let mut story = Story::new(&["n1"], 1, |mailbox| mailbox.max_attempts = Attempts::Limited(1));
    story.send(messages);
    story
}

#[test]
fn of_several_started_messages_the_one_that_kills_alone_pays() {
    let mut story = one_worker(3);
    story.crash(0, &[1, 2]);
    story.until_ready(0);
    assert_eq!(story.holds(0), [1], "a suspect is handed out alone");
    story.done(1);
    assert_eq!(story.holds(0), [2]);
    story.crash(0, &[2]);
    story.until_ready(0);
    story.all_done();
    assert_eq!((story.dead(), story.row().done, story.paid(0)), (vec![2], 2, 0));
}

#[test]
fn where_no_suspect_did_it_the_budget_of_the_worker_pays_late() {
    let mut story = one_worker(2);
    story.crash(0, &[1, 2]);
    assert_eq!(story.paid(0), 0, "nobody yet");
    story.until_ready(0);
    story.done(1);
    assert_eq!(story.paid(0), 0);
    story.done(2);
    assert_eq!((story.paid(0), story.dead().len(), story.row().done), (1, 0, 2));
}

#[test]
fn a_worker_that_crashes_with_nothing_started_pays_itself() {
    let mut story = one_worker(3);
    story.crash(0, &[]);
    assert_eq!((story.paid(0), story.row().charged, story.row().waiting), (1, 0, 3));
}

#[test]
fn a_bad_deploy_leaves_every_message_and_spends_the_budget_and_the_fix_charges_nobody() {
    let wanted = Wanted { intensity: budget(5, 60), ..Wanted::default() };
    let mut story = Story::with(&["n1"], 1, wanted, |mailbox| {
        mailbox.max_attempts = Attempts::Limited(1);
        mailbox.prefetch = 1;
    });
    story.send(100);
    for _ in 0..11 {
        story.until_ready(0);
        let number = story.holds(0)[0];
        story.crash(0, &[number]);
    }
    let row = story.row();
    assert_eq!((row.dead, row.charged, row.waiting + row.in_flight), (0, 0, 100), "{row:?}");
    let worker = &row.workers[0];
    assert!(worker.sick && worker.streak == 5, "{worker:?}");
    let escalated = story.sim.cluster.events.values().any(|event| event.kind == EventKind::Escalated);
    assert!(escalated, "five probes were paid by the budget, and the sixth crash spent it");
    story.set(|wanted| wanted.version = 2);
    story.until_ready(0);
    story.all_done();
    assert_eq!((story.row().done, story.row().dead, story.row().charged), (100, 0, 0));
}

/// The worker crashes on whatever it gets, so many times.
fn crashes_on_all(story: &mut Story, index: u32, times: usize) {
    for _ in 0..times {
        story.until_ready(index);
        let number = story.holds(index)[0];
        story.crash(index, &[number]);
    }
}

#[test]
fn a_bad_deploy_leaves_a_short_backlog_where_it_is() {
    let mut story = one_worker(8);
    crashes_on_all(&mut story, 0, 20);
    story.until_ready(0);
    let row = story.row();
    assert_eq!((row.dead, row.charged, row.workers[0].sick), (0, 0, true), "{row:?}");
    assert!(row.blocked.is_some_and(|why| why.contains("a spec that mends it")));
    story.set(|wanted| wanted.version = 2);
    story.until_ready(0);
    story.all_done();
    assert_eq!((story.row().done, story.row().dead, story.row().charged), (8, 0, 0));
}

#[test]
fn a_bad_deploy_leaves_messages_that_come_one_at_a_time() {
    let mut story = Story::new(&["n1"], 1, |_| {});
    for _ in 0..12 {
        story.send(1);
        for _ in 0..12 {
            if let Some(number) = story.holds(0).first().copied() {
                story.crash(0, &[number]);
            }
            story.advance(Duration::from_millis(100));
        }
    }
    let row = story.row();
    assert_eq!((row.dead, row.waiting + row.in_flight, row.workers[0].sick), (0, 12, true), "{row:?}");
    let sick = story.sim.cluster.events.values().find(|event| event.kind == EventKind::WorkerSick).expect("it is told");
    assert!(sick.text.contains("4 that were dead letters for it are back"), "{}", sick.text);
    story.set(|wanted| wanted.version = 2);
    story.until_ready(0);
    story.all_done();
    assert_eq!((story.row().done, story.row().dead), (12, 0));
}

#[test]
fn what_a_broken_worker_crashed_on_waits_for_a_peer_that_is_busy() {
    let mut story = Story::new(&["n1"], 2, |mailbox| mailbox.prefetch = 1);
    story.send(5);
    let busy = story.holds(1)[0];
    for _ in 0..4 {
        story.until_ready(0);
        let number = story.holds(0)[0];
        story.crash(0, &[number]);
    }
    story.until_ready(0);
    assert_eq!((story.holds(0), story.holds(1), story.row().waiting), (vec![], vec![busy], 4));
    story.all_done();
    assert_eq!((story.row().done, story.row().dead, story.row().charged), (5, 0, 0));
}

#[test]
fn few_messages_that_crash_whoever_works_on_them_are_dead_after_all_their_attempts_though_nothing_else_is_there() {
    let mut story = Story::new(&["n1"], 1, |_| {});
    story.send(4);
    crashes_on_all(&mut story, 0, 12);
    assert_eq!((story.dead(), story.row().charged, story.paid(0)), (vec![1, 2, 3, 4], 12, 0));
}

#[test]
fn nobody_pays_for_the_crashes_of_a_worker_that_is_replaced_before_it_succeeds() {
    let mut story = one_worker(9);
    crashes_on_all(&mut story, 0, 4);
    story.set(|wanted| wanted.version = 2);
    story.until_ready(0);
    story.all_done();
    assert_eq!((story.row().done, story.row().dead, story.row().charged), (9, 0, 0));
}

#[test]
fn where_a_rule_of_on_exit_says_what_follows_no_message_pays() {
    for (action, is_paid) in [(ExitAction::Stop, false), (ExitAction::Escalate, true)] {
        let on_exit = vec![ExitRule { when: ExitMatch::Code(1), action }];
        let mut story = Story::with(&["n1"], 1, Wanted { on_exit, ..Wanted::default() }, |_| {});
        story.send(2);
        story.crash(0, &[1]);
        let history = story.sim.cluster.member(&path("/w/p/0")).expect("it is there").history.clone();
        assert_eq!(history.last().map(|entry| entry.charged), Some(is_paid), "{history:?}");
        assert_eq!((story.row().charged, story.attempts(1)[0].payer), (0, Payer::Nobody));
        assert!(story.mailbox().streaks.is_empty(), "and none is in doubt for it");
    }
}

#[test]
fn nobody_pays_where_what_a_sick_worker_needs_is_there_again() {
    let mut story = one_worker(5);
    crashes_on_all(&mut story, 0, 6);
    story.until_ready(0);
    story.all_done();
    assert_eq!((story.row().done, story.row().dead, story.row().charged), (5, 0, 0));
}

#[test]
fn a_message_that_crashed_a_worker_which_is_well_says_nothing_of_others_later() {
    let mut story = Story::new(&["n1"], 1, |mailbox| {
        mailbox.prefetch = 1;
        mailbox.retry_delay = Duration::from_secs(60);
    });
    story.send(20);
    for number in (1..=20).step_by(2) {
        story.until_ready(0);
        story.crash(0, &[number]);
        story.until_ready(0);
        story.done(number + 1);
    }
    assert_eq!((story.row().delayed, story.row().charged), (10, 10));
    for _ in 0..20 {
        while story.holds(0).is_empty() {
            story.advance(Duration::from_secs(10));
        }
        let number = story.holds(0)[0];
        story.crash(0, &[number]);
    }
    assert_eq!((story.dead().len(), story.row().charged, story.paid(0)), (10, 30, 0), "exactly three each");
}

/// Two workers with a prefetch of 100, of which the first is quick and holds messages ahead of it.
fn one_is_quick() -> Story {
    let mut story = Story::new(&["n1"], 2, |mailbox| mailbox.prefetch = 100);
    story.send(600);
    for _ in 0..60 {
        story.done(story.holds(0)[0]);
        story.advance(Duration::from_millis(1));
    }
    assert!((110..=140).contains(&story.holds(0).len()), "{:?}", story.holds(0));
    assert_eq!(story.holds(1).len(), 100);
    story
}

#[test]
fn a_quick_worker_leaves_the_queue_to_one_that_crashed() {
    let mut story = one_is_quick();
    let (quick, number) = (story.holds(0), story.holds(1)[0]);
    story.crash(1, &[number]);
    story.done(quick[0]);
    assert_eq!(story.holds(0), quick[1..], "nothing more is handed ahead while that is unexplained");
    story.until_ready(1);
    story.done(story.holds(1)[1]);
    assert_eq!(story.charged(number), 1, "it is well, so the message did it");
    story.done(quick[1]);
    assert!(story.holds(0).len() > quick.len() - 2, "and the quick one goes on: {:?}", story.holds(0));
}

#[test]
fn a_quick_worker_that_gets_stuck_gets_nothing_more_ahead_and_one_that_may_hold_less_gets_less() {
    let mut stuck = one_is_quick();
    for number in stuck.holds(0).into_iter().take(5) {
        stuck.say(number, Word::Returned);
    }
    let held = stuck.holds(0).len();
    assert!(held > 110, "others came in their place");
    let mut lowered = stuck.clone();

    stuck.change(Change::Pause(at())).expect("it is paused");
    stuck.done(stuck.holds(0)[0]);
    stuck.advance(Duration::from_millis(200));
    stuck.change(Change::Resume(at())).expect("it goes on");
    assert_eq!(stuck.holds(0).len(), held - 1, "it has settled nothing for a while");

    lowered.set(|wanted| wanted.mailbox.prefetch = 50);
    for number in lowered.holds(0) {
        lowered.done(number);
        lowered.advance(Duration::from_millis(1));
    }
    assert!((51..90).contains(&lowered.holds(0).len()), "50, and what it does meanwhile: {:?}", lowered.holds(0));
}

#[test]
fn what_was_handed_ahead_to_a_worker_that_became_slow_goes_to_others_and_nothing_more_comes_ahead() {
    let mut story = one_is_quick();
    let ahead = story.holds(0).split_off(100);
    for number in story.holds(1) {
        story.done(number);
    }
    for number in &ahead {
        story.say(*number, Word::Untouched);
    }
    assert_eq!(story.holds(0).len(), 100, "its prefetch is its own");
    story.done(story.holds(1)[0]);
    assert_eq!(story.holder(ahead[0]), Some(1), "whoever is free gets them");
    story.all_done();
    assert_eq!((story.row().done, story.row().charged, story.dead().len()), (600, 0, 0));
}

#[test]
fn a_sick_worker_gets_one_new_message_from_the_far_end_and_its_success_lets_those_before_go_free_once() {
    let mut story = Story::new(&["n1"], 1, |mailbox| {
        mailbox.max_attempts = Attempts::Limited(1);
        mailbox.suspect_after = 2;
    });
    story.send(10);
    story.crash(0, &[1]);
    story.until_ready(0);
    assert_eq!(story.charged(1), 0, "its charge is undecided");
    story.crash(0, &[2]);
    story.until_ready(0);
    assert_eq!(story.holds(0), [10]);
    story.crash(0, &[10]);
    assert_eq!(story.attempts(10)[0].payer, Payer::Worker);
    story.until_ready(0);
    assert_eq!((story.holds(0), story.paid(0), story.charged(10)), (vec![9], 1, 0));
    story.done(9);
    assert_eq!((story.dead(), story.holds(0)[0]), (vec![], 1));
    story.crash(0, &[1]);
    assert_eq!((story.dead(), story.paid(0)), (vec![1], 1), "again, and now the worker is known to be well");
    story.until_ready(0);
    story.all_done();
    assert_eq!((story.row().done, story.row().dead), (9, 1));
}

#[test]
fn one_broken_worker_among_healthy_peers_empties_nothing() {
    let mut story = Story::new(&["n1"], 3, |mailbox| {
        mailbox.max_attempts = Attempts::Limited(2);
        mailbox.prefetch = 1;
    });
    for _ in 0..30 {
        story.send(6);
        story.until_ready(0);
        if let Some(number) = story.holds(0).first().copied() {
            story.crash(0, &[number]);
        }
        for peer in [1, 2, 1, 2, 1, 2, 1, 2] {
            if let Some(number) = story.holds(peer).first().copied() {
                story.done(number);
            }
        }
    }
    assert_eq!((story.row().dead, story.row().enqueued), (0, 180));
}

#[test]
fn a_message_that_ends_every_node_it_is_on_is_set_aside_by_the_loss_that_finds_it_alone() {
    let mut story = Story::new(&["n1", "n2", "n3"], 1, |mailbox| mailbox.prefetch = 2);
    story.send(3);
    for expected in [vec![1, 2], vec![1]] {
        story.until_ready(0);
        assert_eq!((story.holds(0), story.dead()), (expected, vec![]), "it costs two nodes");
        let node = story.node_of(0);
        story.lose(&node);
        story.join(&node);
    }
    story.until_ready(0);
    assert_eq!((story.dead(), story.mailbox().dead[&1].kind), (vec![1], DeathKind::NodeLosses));
    assert_eq!((story.holds(0), story.row().charged), (vec![2], 0), "its neighbour is tried alone too");
    story.done(2);
    assert_eq!(story.holds(0), [3]);
    story.done(3);
}

#[test]
fn while_a_message_is_tried_alone_on_a_node_the_others_flow_on_the_other_nodes() {
    let mut story = Story::new(&["n1", "n2"], 4, |mailbox| {
        mailbox.prefetch = 1;
        mailbox.max_node_losses = 1;
    });
    story.send(20);
    let node = story.node_of(0);
    let held: Vec<u64> =
        (0..4).filter(|index| story.node_of(*index) == node).flat_map(|index| story.holds(index)).collect();
    story.lose(&node);
    story.join(&node);
    (0..4).for_each(|index| story.until_ready(index));
    // All of them may run on the other node by now: the first of the accused gets a node as soon as there is an empty one.
    for _ in 0..20 {
        let others: Vec<u64> =
            (0..4).flat_map(|index| story.holds(index)).filter(|number| !held.contains(number)).collect();
        let tried = story.mailbox().risky.clone();
        assert!(tried.len() <= 1 || others.is_empty(), "{tried:?} beside {others:?}");
        let next = others.first().or(tried.keys().next()).copied();
        next.into_iter().for_each(|number| story.done(number));
    }
    assert_eq!((story.row().done, story.dead()), (20, vec![]));
}

#[test]
fn two_mailboxes_do_not_try_a_message_alone_on_one_node_at_a_time() {
    let mut story = Story::new(&["n1"], 1, |_| {});
    let mut other = story.sim.spec();
    other.name = "v".parse().expect("a name");
    story.change(Change::Apply(other)).expect("it is applied");
    story.until_ready(0);
    story.send(1);
    let message = Change::Send { to: path("/v/p"), messages: vec![NewMessage::of("Good")], asks: None };
    story.change(message).expect("it is taken in");
    let node = story.node_of(0);
    story.lose(&node);
    story.join(&node);
    story.advance(Duration::from_secs(5));
    let tried = |story: &Story, at: &str| story.sim.cluster.mailbox(&path(at)).expect("it is there").risky.len();
    assert_eq!((tried(&story, "/v/p"), tried(&story, "/w/p")), (1, 0), "the first of them");
    let hands = story.sim.machines[&node].workers.values().flat_map(|worker| worker.holds.keys().copied());
    let settled = hands.map(|hand| Settlement { hand, word: Word::Done { reply: None } }).collect();
    story.sim.machines.get_mut(&node).expect("it is known").runner.say(Observation::Settled(settled));
    story.settle();
    assert_eq!(
        (tried(&story, "/v/p"), tried(&story, "/w/p")),
        (0, 1),
        "and then the other, without anything else to wake it"
    );
}

#[test]
fn losses_of_nodes_never_count_as_attempts() {
    let mut story = Story::new(&["n1"], 1, |mailbox| {
        mailbox.max_attempts = Attempts::Limited(1);
        mailbox.max_node_losses = 9;
    });
    story.send(3);
    let node = story.node_of(0);
    for _ in 0..4 {
        story.lose(&node);
        story.join(&node);
        story.until_ready(0);
    }
    assert_eq!((story.row().charged, story.row().dead), (0, 0));
    story.all_done();
    assert_eq!(story.row().done, 3);
}

#[test]
fn failed_charges_and_leaves_the_worker_running_and_rejected_sets_aside_at_once() {
    let mut story = one_worker(2);
    let run = story.sim.cluster.run(&path("/w/p/0")).expect("it runs").incarnation;
    story.say(1, Word::Rejected { error: "no such thing".into() });
    story.say(2, Word::Failed { error: "not today".into() });
    assert_eq!(story.dead(), [1, 2]);
    assert_eq!((story.mailbox().dead[&1].kind, story.charged(1)), (DeathKind::Rejected, 0));
    assert_eq!((story.mailbox().dead[&2].kind, story.charged(2)), (DeathKind::Attempts, 1));
    assert_eq!((story.mailbox().ledger.unpaid, story.mailbox().ledger.charged), (1, 1));
    assert_eq!(story.sim.cluster.run(&path("/w/p/0")).expect("it runs").incarnation, run);
}

#[test]
fn a_crash_charged_to_a_message_leaves_the_budget_of_the_pool_whole() {
    let wanted = Wanted {
        intensity: Intensity::Limited { max_restarts: 1, within: Duration::from_secs(600) },
        ..Wanted::default()
    };
    let mut story = Story::with(&["n1"], 1, wanted, |mailbox| mailbox.max_attempts = Attempts::Limited(9));
    story.send(2);
    for _ in 0..8 {
        story.until_ready(0);
        let number = story.holds(0)[0];
        story.crash(0, &[number]);
    }
    story.until_ready(0);
    assert_eq!(
        (story.paid(0), story.sim.cluster.events.values().any(|event| event.kind == EventKind::Escalated)),
        (0, false)
    );
}

#[test]
fn what_was_accused_is_kept_from_a_worker_in_doubt_while_another_one_is_well() {
    let mut story = Story::new(&["n1"], 2, |mailbox| mailbox.prefetch = 2);
    story.send(4);
    let (first, second) = (story.holds(0), story.holds(1));
    story.crash(0, &first[..1]);
    story.until_ready(0);
    // Its neighbour and nothing else: the accused one waits for the other worker.
    assert_eq!((story.holds(0), story.holds(1)), (vec![first[1]], second.clone()));
    story.done(second[0]);
    assert_eq!(story.holds(1), [first[0], second[1]]);
    story.all_done();
    assert_eq!((story.row().done, story.row().dead), (4, 0));
}

#[test]
fn where_no_worker_is_well_the_one_in_doubt_gets_what_was_accused() {
    let mut story = Story::new(&["n1"], 1, |mailbox| mailbox.prefetch = 2);
    story.send(3);
    story.crash(0, &[1]);
    story.until_ready(0);
    assert_eq!(story.holds(0), [2, 3], "what is accused of nothing tells more of it");
    story.crash(0, &[2]);
    story.until_ready(0);
    assert_eq!(story.holds(0).len(), 2);
    story.all_done();
    assert_eq!(story.row().done, 3);
}

/// How many looks it takes to choose what is handed out beside so many suspects, where every worker holds something.
fn looks_beside(suspects: usize) -> u64 {
    let mut story = Story::new(&["n1"], 2, |mailbox| mailbox.prefetch = 10_000);
    story.sim.health.prefetch = 10_000;
    story.sim.checks = false; // Each step looks at every message otherwise.
    story.until_ready(1);
    story.send(2 * suspects);
    let holds = story.holds(0);
    story.crash(0, &holds);
    story.until_ready(0);
    assert!(story.row().suspects as usize >= holds.len() - 1, "{:?}", story.row());
    let before = looks();
    story.send(1);
    looks() - before
}

#[test]
fn a_hand_out_costs_as_much_beside_thousands_of_suspects_as_beside_ten() {
    let (few, many) = (looks_beside(10), looks_beside(5_000));
    assert!(many <= few + 4, "{few} looks beside ten suspects, {many} beside five thousand");
}

/// Whether a budget paid for each ending in the history of a worker, and the payer in words.
fn payers(story: &Story, index: u32) -> Vec<(bool, String)> {
    let history = &story.sim.cluster.member(&story.worker(index)).expect("it is there").history;
    history.iter().map(|entry| (entry.charged, entry.payer.clone())).collect()
}

#[test]
fn history_and_ledger_agree_if_the_same_worker_handles_the_message_after_a_crash() {
    let mut story = Story::new(&["n1"], 1, |_| {});
    story.send(1);
    story.crash(0, &[1]);
    assert!(payers(&story, 0)[0].1.starts_with("nobody yet") && story.row().charged == 0);
    story.until_ready(0);
    story.done(1);
    assert_eq!(payers(&story, 0), [(false, "nobody: message #1 of /w/p, which it worked on, pays".into())]);
    assert_eq!((story.row().charged, story.paid(0)), (1, 0));
}

#[test]
fn the_budget_pays_if_another_worker_handles_the_message_and_can_be_spent_that_way() {
    let mut story = Story::with(&["n1"], 2, Wanted { intensity: budget(1, 60), ..Wanted::default() }, |_| {});
    for number in 1..=2 {
        story.until_ready(0);
        story.send(1);
        story.crash(0, &[number]);
        assert_eq!(story.holder(number), Some(1));
        story.done(number);
    }
    let payers = payers(&story, 0);
    assert!(payers[0].0 && payers[0].1.ends_with("because another worker handled #1 of /w/p"), "{payers:?}");
    assert!(payers[1].0 && payers[1].1.contains("which is spent"), "{payers:?}");
    assert!(story.sim.cluster.events.values().any(|event| event.kind == EventKind::Escalated));
    assert_eq!(story.row().charged, 0);
}

#[test]
fn a_crash_on_several_messages_is_one_ending_in_the_history() {
    let mut story = one_worker(2);
    story.crash(0, &[1, 2]);
    story.until_ready(0);
    story.all_done();
    assert!(matches!(payers(&story, 0)[..], [(true, _)]), "{:?}", payers(&story, 0));
}

#[test]
fn a_message_that_is_alone_costs_exactly_max_node_losses_nodes() {
    for most in 1..=3 {
        let mut story = Story::new(&["n1", "n2"], 1, |mailbox| mailbox.max_node_losses = most);
        story.send(1);
        for _ in 0..most {
            story.until_ready(0);
            assert_eq!(story.holds(0), [1]);
            let node = story.node_of(0);
            story.lose(&node);
            story.join(&node);
        }
        assert_eq!(story.dead(), [1]);
    }
}
