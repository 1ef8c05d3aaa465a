//! Tests who is charged if a worker or a node dies while it holds messages. Sick workers are in `mail_failures`.

use std::time::Duration;

use pando_protocol::mail::{DeathKind, NewMessage, REDELIVERED, Settlement, WorkerResult};
use pando_protocol::message::Change;
use pando_protocol::session::Observation;
use pando_protocol::spec::{Attempts, ExitAction, ExitMatch, ExitRule, Intensity};
use pando_protocol::view::Verdict;
use pando_rules_harness::mail::sim::{PoolSettings, at};
use pando_rules_harness::mail::story::Story;
use pando_rules_harness::rules::specs::{budget, ms, path};
use pando_supervision::instrumentation::visits;
use pando_supervision::mail::{Payer, deliveries};
use pando_supervision::{EventKind, report};

const SECOND: Duration = Duration::from_secs(1);

/// One worker that says what it starts, and these many messages in its hands.
fn one_worker(messages: usize) -> Story {
    let mut story = Story::new(&["n1"], 1, |mailbox| mailbox.max_attempts = Attempts::Limited(1));
    story.send(messages);
    story
}

#[test]
fn of_several_started_messages_only_the_one_that_crashes_the_worker_alone_is_charged() {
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

/// The worker crashes on whatever it gets, so many times.
fn crashes_on_all(story: &mut Story, index: u32, times: usize) {
    for _ in 0..times {
        story.until_ready(index);
        let number = story.holds(index)[0];
        story.crash(index, &[number]);
    }
}

#[test]
fn poison_messages_use_up_their_attempts_even_without_other_messages() {
    let mut story = Story::new(&["n1"], 1, |_| {});
    story.send(4);
    crashes_on_all(&mut story, 0, 12);
    assert_eq!(
        (story.dead(), story.row().charged, story.paid(0)),
        (vec![1, 2, 3, 4], 12, 0)
    );
}

#[test]
fn an_exit_that_matches_an_on_exit_rule_charges_no_message() {
    for (action, is_paid) in [(ExitAction::Stop, false), (ExitAction::Escalate, true)] {
        let on_exit = vec![ExitRule {
            when: ExitMatch::Code(1),
            action,
        }];
        let mut story = Story::with(
            &["n1"],
            1,
            PoolSettings {
                on_exit,
                ..PoolSettings::default()
            },
            |_| {},
        );
        story.send(2);
        story.crash(0, &[1]);
        let history = story
            .sim
            .cluster
            .member(&path("/w/p/0"))
            .expect("it is there")
            .history
            .clone();
        assert_eq!(history.last().map(|entry| entry.charged), Some(is_paid), "{history:?}");
        assert_eq!((story.row().charged, story.attempts(1)[0].payer), (0, Payer::Nobody));
        assert_eq!(story.row().workers[0].streak, 0);
    }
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
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn the_buffer_of_a_fast_worker_shrinks_if_it_gets_stuck_or_its_prefetch_is_lowered() {
    let mut stuck = one_is_quick();
    for number in stuck.holds(0).into_iter().take(5) {
        stuck.say(number, WorkerResult::Returned);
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
    assert!(
        (51..90).contains(&lowered.holds(0).len()),
        "50, and what it does meanwhile: {:?}",
        lowered.holds(0)
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn the_buffered_messages_of_a_worker_that_becomes_slow_go_to_other_workers() {
    let mut story = one_is_quick();
    let ahead = story.holds(0).split_off(100);
    for number in story.holds(1) {
        story.done(number);
    }
    for number in &ahead {
        story.say(*number, WorkerResult::Untouched);
    }
    assert_eq!(story.holds(0).len(), 100, "its prefetch is its own");
    story.done(story.holds(1)[0]);
    assert_eq!(story.holder(ahead[0]), Some(1), "whoever is free gets them");
    story.all_done();
    assert_eq!((story.row().done, story.row().charged, story.dead().len()), (600, 0, 0));
}

#[test]
fn one_broken_worker_beside_busy_peers_makes_dead_letters_only_until_it_is_sick() {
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
    assert_eq!((story.row().dead, story.row().enqueued), (5, 180));
    assert!(story.row().workers[0].sick);
}

#[test]
fn a_message_that_kills_its_nodes_becomes_a_dead_letter_after_a_trial() {
    let mut story = Story::new(&["n1", "n2", "n3"], 1, |mailbox| mailbox.prefetch = 2);
    story.send(2);
    for expected in [vec![1, 2], vec![1]] {
        story.until_ready(0);
        assert_eq!((story.holds(0), story.dead()), (expected, vec![]), "it costs two nodes");
        let node = story.node_of(0);
        story.lose(&node);
        story.join(&node);
        story.advance(SECOND);
    }
    story.advance(SECOND * 2);
    story.until_ready(0);
    assert_eq!(
        (story.dead(), story.mailbox().dead[&1].kind),
        (vec![1], DeathKind::NodeLosses)
    );
    assert_eq!(
        (story.holds(0), story.row().charged),
        (vec![2], 0),
        "its neighbour is tried alone too"
    );
    story.send(1);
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
    let held: Vec<u64> = (0..4)
        .filter(|index| story.node_of(*index) == node)
        .flat_map(|index| story.holds(index))
        .collect();
    story.lose(&node);
    story.join(&node);
    story.advance(SECOND);
    (0..4).for_each(|index| story.until_ready(index));
    // All of them may run on the other node by now: the first of the accused gets a node as soon as there is an empty one.
    for _ in 0..20 {
        let others: Vec<u64> = (0..4)
            .flat_map(|index| story.holds(index))
            .filter(|number| !held.contains(number))
            .collect();
        let tried = story.mailbox().risky.clone();
        assert!(tried.len() <= 1 || others.is_empty(), "{tried:?} beside {others:?}");
        let next = others.first().or(tried.keys().next()).copied();
        next.into_iter().for_each(|number| story.done(number));
    }
    assert_eq!((story.row().done, story.dead()), (20, vec![]));
}

#[test]
fn two_mailboxes_never_run_trials_on_one_node_at_the_same_time() {
    let mut story = Story::new(&["n1"], 1, |_| {});
    let mut other = story.sim.spec();
    other.name = "v".parse().expect("a name");
    story.change(Change::Apply(other)).expect("it is applied");
    story.until_ready(0);
    story.send(1);
    let message = Change::Send {
        to: path("/v/p"),
        messages: vec![NewMessage::of("Good")],
        asks: None,
    };
    story.change(message).expect("it is taken in");
    let node = story.node_of(0);
    story.lose(&node);
    story.join(&node);
    story.advance(Duration::from_secs(5));
    let tried = |story: &Story, at: &str| story.sim.cluster.mailbox(&path(at)).expect("it is there").risky.len();
    assert_eq!(
        (tried(&story, "/v/p"), tried(&story, "/w/p")),
        (1, 0),
        "the first of them"
    );
    let hands = story.sim.machines[&node]
        .workers
        .values()
        .flat_map(|worker| worker.holds.keys().copied());
    let settled = hands
        .map(|hand| Settlement {
            hand,
            word: WorkerResult::Done { reply: None },
        })
        .collect();
    story
        .sim
        .machines
        .get_mut(&node)
        .expect("it is known")
        .runner
        .say(Observation::Settled(settled));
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
        story.advance(SECOND);
        story.until_ready(0);
    }
    assert_eq!((story.row().charged, story.row().dead), (0, 0));
    story.all_done();
    assert_eq!(story.row().done, 3);
}

#[test]
fn a_failure_charges_an_attempt_and_a_rejection_makes_a_dead_letter_at_once() {
    let mut story = one_worker(2);
    let run = story.sim.cluster.run(&path("/w/p/0")).expect("it runs").incarnation;
    story.say(
        1,
        WorkerResult::Rejected {
            error: "no such thing".into(),
        },
    );
    story.say(
        2,
        WorkerResult::Failed {
            error: "not today".into(),
        },
    );
    assert_eq!(story.dead(), [1, 2]);
    assert_eq!(
        (story.mailbox().dead[&1].kind, story.charged(1)),
        (DeathKind::Rejected, 0)
    );
    assert_eq!(
        (story.mailbox().dead[&2].kind, story.charged(2)),
        (DeathKind::Attempts, 1)
    );
    assert_eq!(
        (story.mailbox().counters.unpaid, story.mailbox().counters.charged),
        (1, 1)
    );
    assert_eq!(
        story.sim.cluster.run(&path("/w/p/0")).expect("it runs").incarnation,
        run
    );
}

#[test]
fn a_crash_that_is_charged_to_a_message_does_not_spend_the_budget_of_the_pool() {
    let wanted = PoolSettings {
        intensity: Intensity::Limited {
            max_restarts: 1,
            within: Duration::from_secs(600),
        },
        ..PoolSettings::default()
    };
    let mut story = Story::with(&["n1"], 1, wanted, |mailbox| {
        mailbox.max_attempts = Attempts::Limited(9);
    });
    story.send(2);
    for _ in 0..8 {
        story.until_ready(0);
        let number = story.holds(0)[0];
        story.crash(0, &[number]);
    }
    story.until_ready(0);
    assert_eq!(
        (
            story.paid(0),
            story
                .sim
                .cluster
                .events
                .values()
                .any(|event| event.kind == EventKind::Escalated)
        ),
        (0, false)
    );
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
    assert!(story.row().suspects as usize >= holds.len() / 2, "{:?}", story.row());
    let before = visits();
    story.send(1);
    visits() - before
}

#[test]
fn a_delivery_costs_as_much_beside_thousands_of_suspects_as_beside_ten() {
    let (few, many) = (looks_beside(10), looks_beside(5_000));
    assert!(
        many <= few + 4,
        "{few} looks beside ten suspects, {many} beside five thousand"
    );
}

#[test]
fn node_losses_make_a_message_a_dead_letter_only_after_a_trial() {
    for (most, lost) in [(1, 2), (2, 2), (3, 3)] {
        let mut story = Story::new(&["n1", "n2"], 1, |mailbox| mailbox.max_node_losses = most);
        story.send(1);
        for _ in 0..lost {
            story.until_ready(0);
            assert_eq!(story.holds(0), [1]);
            let node = story.node_of(0);
            story.lose(&node);
            story.join(&node);
            story.advance(SECOND);
        }
        assert_eq!(story.dead(), [0; 0], "the verdict waits for further losses");
        story.advance(SECOND * 2);
        assert_eq!(story.dead(), [1]);
    }
}

#[test]
fn a_trial_is_repeated_and_makes_no_dead_letter_if_another_node_is_lost_at_the_same_time() {
    for (is_trial_lost_first, lease) in [(true, 2), (false, 2), (true, 20), (false, 20)] {
        let mut story = Story::new(&["n1", "n2", "n3"], 1, |mailbox| mailbox.max_node_losses = 1);
        story
            .sim
            .step(pando_supervision::Command::NoteLease(SECOND * lease))
            .unwrap();
        story.send(1);
        let first = story.node_of(0);
        story.lose(&first);
        story.join(&first);
        story.advance(SECOND * 5);
        story.until_ready(0);
        assert_eq!(story.holds(0), [1]);
        let mut lost = [story.node_of(0), first];
        lost.rotate_left(usize::from(!is_trial_lost_first));
        for node in lost {
            story.lose(&node);
            story.advance(SECOND * lease);
        }
        story.advance(SECOND * 15 * lease);
        story.until_ready(0);
        assert_eq!((story.dead(), story.holds(0)), (vec![], vec![1]));
    }
}

#[test]
fn several_nodes_that_die_in_one_outage_do_not_make_a_message_a_dead_letter() {
    for (most, until_next_report) in [(1, ms(100)), (2, ms(100)), (2, SECOND * 30), (3, SECOND * 30)] {
        let mut story = Story::new(&["n1", "n2", "n3"], 3, |mailbox| mailbox.max_node_losses = most);
        story.send(1);
        let nodes = [0, 1, 2].map(|index| story.node_of(index));
        nodes
            .iter()
            .for_each(|node| story.sim.lose(node, None).expect("it holds"));
        for node in &nodes {
            story.join(node);
            story.advance(until_next_report);
        }
        story.advance(SECOND * 2);
        assert_eq!((story.dead(), story.attempts(1).len()), (vec![], 1));
        story.done(1);
    }
}

/// A pool whose workers each start 32 messages at once.
fn concurrent(workers: u32) -> Story {
    Story::new(&["n1"], workers, |mailbox| mailbox.prefetch = 32)
}

#[test]
fn the_search_for_a_poison_message_halves_the_suspects_on_one_worker_while_the_others_keep_their_speed() {
    let mut story = concurrent(3);
    story.send(600);
    let poison = story.holds(0)[20];
    let mut rounds = Vec::new();
    while story.charged(poison) == 0 {
        story.until_ready(0);
        let round = story.holds(0);
        rounds.push(round.len());
        match round.contains(&poison) {
            true => story.crash(0, &round),
            false => round.into_iter().for_each(|number| story.done(number)),
        }
        for other in [1, 2]
            .into_iter()
            .filter(|_| story.charged(poison) == 0)
            .collect::<Vec<_>>()
        {
            story.done(story.holds(other)[0]);
            assert!(story.holds(other).len() >= 32, "{other} gets new messages");
        }
    }
    assert_eq!(rounds, [32, 16, 16, 8, 4, 4, 2, 1]);
    assert_eq!(
        (story.row().charged, story.paid(0), story.row().workers[0].sick),
        (1, 0, false)
    );
}

#[test]
fn a_message_that_crashed_its_worker_is_retried_alone() {
    let mut story = concurrent(1);
    story.send(40);
    story.crash(0, &[1]);
    story.until_ready(0);
    story.holds(0).into_iter().for_each(|number| story.done(number));
    assert_eq!(story.holds(0), [1]);
}

#[test]
fn a_message_that_kills_its_worker_before_it_is_started_becomes_a_dead_letter() {
    let mut story = Story::with(
        &["n1"],
        1,
        PoolSettings {
            intensity: budget(0, 60),
            ..PoolSettings::default()
        },
        |_| {},
    );
    story.send(4);
    let mut crashes = 0;
    while story.row().done + story.row().dead < 4 {
        match story.holds(0).first() {
            Some(1) => {
                story.crash(0, &[]);
                story.until_ready(0);
                story.advance(ms(990));
                assert_eq!(story.holds(0), [0; 0], "the next run gets nothing for a second");
                crashes += 1;
            }
            Some(number) => story.done(*number),
            None => story.advance(ms(10)),
        }
    }
    assert_eq!((story.dead(), story.charged(1), story.paid(0)), (vec![1], 3, 0));
    assert_eq!(crashes, 2 + 3, "two rounds of the search, and three attempts");
}

#[test]
fn a_worker_that_keeps_crashing_before_it_starts_a_message_is_charged_instead_of_the_message() {
    let mut story = one_worker(1);
    for paid in 0..4 {
        story.until_ready(0);
        story.crash(0, &[]);
        assert_eq!(story.paid(0), paid);
    }
    story.until_ready(0);
    story.advance(SECOND);
    assert_eq!(
        (story.row().charged, story.row().suspects, story.attempts(1)[0].payer),
        (0, 0, Payer::Worker)
    );
    story.done(1);
}

#[test]
fn a_normal_exit_of_a_worker_is_uncharged_only_after_it_has_handled_a_message() {
    let mut story = one_worker(9);
    for number in 1..=8 {
        story.until_ready(0);
        story.done(number);
        story.exit(0, &[], 0);
    }
    story.until_ready(0);
    story.done(9);
    let row = &report::tree(&story.sim.cluster, Some(&story.worker(0)))[0];
    assert_eq!(
        (story.paid(0), story.row().charged, row.restarts, row.verdict),
        (0, 0, 8, Verdict::Healthy)
    );
    for paid in [0, 1] {
        story.until_ready(0);
        story.exit(0, &[], 0);
        assert_eq!(story.paid(0), paid);
    }
}

#[test]
fn pando_tree_counts_a_restart_whose_crash_was_charged_to_a_message() {
    let mut story = one_worker(1);
    story.crash(0, &[1]);
    story.until_ready(0);
    let rows = report::tree(&story.sim.cluster, None);
    assert_eq!(
        (rows[0].verdict, rows[2].restarts, rows[2].restart_rate, story.paid(0)),
        (Verdict::Churning, 1, 1, 0)
    );
}

#[test]
fn a_handler_sees_that_a_message_may_have_run_before_a_deploy() {
    let mut story = one_worker(1);
    let seen = |story: &Story| {
        let run = story.sim.cluster.run(&story.worker(0)).expect("it runs");
        let hand = deliveries(&story.sim.cluster, &run.node, run.session, 0, 1 << 20).remove(0);
        (hand.attempt, hand.headers.contains_key(REDELIVERED))
    };
    assert_eq!(seen(&story), (1, false));
    story.set(|wanted| wanted.version = 2);
    story.until_ready(0);
    assert_eq!(seen(&story), (1, true));
}

#[test]
fn the_redelivery_mark_does_not_replace_a_header_of_the_sender() {
    let mut load = pando_rules_harness::rules::sizes::running(pando_rules_harness::rules::sizes::workers(1), 1);
    load.step(load.worker_ready("/t/p/0"));
    let mut send = |name: &str| {
        let message = NewMessage {
            headers: [(name.into(), "mine".into())].into(),
            ..NewMessage::of("x")
        };
        let (to, messages) = ("/t/p".parse().expect("a path"), vec![message]);
        load.attempt(load.write(Change::Send {
            to,
            messages,
            asks: None,
        }))
    };
    assert!(
        send(REDELIVERED)
            .expect_err("it is reserved")
            .to_string()
            .contains("choose another name")
    );
    send("pando-redelivered").expect("it is accepted");
    let run = load.run("/t/p/0");
    let hand = deliveries(&load.cluster, &run.node, run.session, 0, 1 << 20).remove(0);
    assert_eq!(hand.headers, [("pando-redelivered".into(), "mine".into())].into());
}
