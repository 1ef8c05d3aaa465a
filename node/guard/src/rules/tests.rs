//! Tests of the guard's rules, without real processes.

use pando_protocol::ids::Incarnation;

use super::*;

const SESSION: SessionId = SessionId(3);

fn at(milliseconds: u64) -> BootTime {
    BootTime::after_boot(Duration::from_millis(milliseconds))
}

fn run(number: u64) -> RunId {
    RunId {
        incarnation: Incarnation(number),
        probe: 0,
    }
}

fn order(number: u64, session: SessionId) -> StartOrder {
    StartOrder {
        run: run(number),
        session,
        command: vec!["true".into()],
        environment: Vec::new(),
        folder: b"/".to_vec(),
        make_folder: false,
        confinement: Box::default(),
        outlives: Outlives::Never,
        not_before: None,
    }
}

fn start(number: u64, session: SessionId) -> GuardInput {
    GuardInput::Node(ToGuard::Start(order(number, session)))
}

fn renew(session: SessionId, kill_at: u64) -> GuardInput {
    let renewal = Renewal {
        sent: at(kill_at.saturating_sub(1850)),
        beat: Duration::from_millis(200),
        kill_at: at(kill_at),
    };
    GuardInput::Node(ToGuard::Renew { session, renewal })
}

fn ended(number: u64, how: EndedHow, killed: bool) -> FromGuard {
    FromGuard::Ended {
        run: run(number),
        ending: RunEnding::without_details(how, killed),
    }
}

fn final_report(number: u64) -> GuardInput {
    let ending = RunEnding::without_details(EndedHow::Code(0), false);
    GuardInput::Reaper(run(number), FromReaper::Ended(ending))
}

/// A guard with run 1 under [`SESSION`]. Without a renewal, it kills that run at 1000 ms.
fn guarded() -> GuardRules {
    let mut rules = GuardRules::default();
    rules.step(at(0), renew(SESSION, 1000));
    assert_eq!(
        rules.step(at(0), start(1, SESSION)),
        [GuardAction::Fork(order(1, SESSION))]
    );
    rules
}

fn refused(number: u64) -> [GuardAction; 2] {
    [
        GuardAction::Refuse(run(number)),
        GuardAction::NotifyNode(FromGuard::NotStarted { run: run(number) }),
    ]
}

#[test]
fn a_run_starts_only_under_the_newest_session() {
    let mut rules = GuardRules::default();
    assert_eq!(rules.step(at(0), start(1, SESSION)), refused(1));
    rules.step(at(0), renew(SESSION, 1000));
    rules.step(at(0), renew(SessionId(4), 1000));
    assert_eq!(rules.step(at(0), start(2, SESSION)), refused(2));
    assert_eq!(
        rules.step(at(0), start(3, SessionId(4))),
        [GuardAction::Fork(order(3, SessionId(4)))]
    );
    assert_eq!(
        rules.step(at(0), start(3, SessionId(4))),
        refused(3),
        "a run starts once"
    );
}

#[test]
fn a_run_whose_reaper_comes_too_late_is_reported_once_and_forgotten() {
    let mut rules = guarded();
    let actions = rules.step(at(1), GuardInput::Reaper(run(1), FromReaper::TooLate));
    assert_eq!(actions, [GuardAction::NotifyNode(FromGuard::TooLate { run: run(1) })]);
    assert_eq!(rules.step(at(2), GuardInput::ReaperGone(run(1))), []);
}

#[test]
fn a_renewal_that_comes_at_the_kill_time_is_too_late() {
    let mut rules = guarded();
    let actions = rules.step(at(1000), renew(SESSION, 9000));
    assert_eq!(
        actions,
        [
            GuardAction::NotifyNode(FromGuard::Fenced { session: SESSION }),
            GuardAction::Order(run(1), ToReaper::Kill)
        ]
    );
    assert_eq!(rules.step(at(1000), start(2, SESSION)), refused(2));
    let actions = rules.step(at(1001), final_report(1));
    assert_eq!(
        actions,
        [
            GuardAction::NotifyNode(ended(1, EndedHow::Code(0), false)),
            GuardAction::NotifyNode(FromGuard::Gone { session: SESSION })
        ]
    );
    assert_eq!(
        rules.step(at(1002), renew(SESSION, 9000)),
        [],
        "what is over stays over"
    );
    assert_eq!(rules.step(at(1002), start(2, SESSION)), refused(2));
}

#[test]
fn an_outdated_renewal_does_not_shorten_the_lease() {
    let mut rules = guarded();
    let renewed = FromGuard::Renewed {
        session: SESSION,
        kill_at: at(1000),
    };
    assert_eq!(
        rules.step(at(1), renew(SESSION, 500)),
        [GuardAction::NotifyNode(renewed)]
    );
    assert_eq!(rules.next_deadline(), Some(at(1000)));
    assert_eq!(rules.step(at(999), GuardInput::Tick), []);
}

#[test]
fn a_reaper_that_ignores_a_kill_order_is_killed_and_its_run_is_reported_as_killed() {
    let mut rules = guarded();
    let kill = GuardInput::Node(ToGuard::Kill { run: run(1) });
    assert_eq!(rules.step(at(10), kill), [GuardAction::Order(run(1), ToReaper::Kill)]);
    let deadline = at(10).plus(REAPER_KILL_TIMEOUT);
    assert_eq!(rules.next_deadline(), Some(deadline));
    assert_eq!(
        rules.step(deadline, GuardInput::Tick),
        [GuardAction::KillReaper(run(1))]
    );
    assert_eq!(
        rules.step(deadline, GuardInput::ReaperGone(run(1))),
        [GuardAction::EndOrphans]
    );
    let actions = rules.step(deadline, GuardInput::OrphansGone);
    assert_eq!(
        actions,
        [GuardAction::NotifyNode(ended(1, EndedHow::Signal(Signal::KILL), true))]
    );
}

#[test]
fn a_stop_ends_after_its_grace_also_where_the_program_never_began_to_run() {
    let stop = || {
        GuardInput::Node(ToGuard::Stop {
            run: run(1),
            signal: Signal::TERM,
            grace: Some(Duration::from_millis(50)),
        })
    };
    let mut hangs = guarded();
    hangs.step(at(10), stop());
    assert_eq!(hangs.next_deadline(), Some(at(60)));
    assert_eq!(
        hangs.step(at(60), GuardInput::Tick),
        [GuardAction::Order(run(1), ToReaper::Kill)]
    );
    let mut runs = guarded();
    runs.step(at(10), stop());
    runs.step(at(11), GuardInput::Reaper(run(1), FromReaper::Started { pid: 7 }));
    assert_eq!(
        runs.step(at(60), GuardInput::Tick),
        [],
        "its reaper has heard of it and counts"
    );
}

#[test]
fn a_reaper_that_is_gone_without_a_final_report_is_lost_once_its_orphans_are_gone() {
    let mut rules = guarded();
    assert_eq!(
        rules.step(at(10), GuardInput::ReaperGone(run(1))),
        [GuardAction::EndOrphans]
    );
    let actions = rules.step(at(11), GuardInput::OrphansGone);
    assert_eq!(
        actions,
        [GuardAction::NotifyNode(ended(1, EndedHow::ReaperLost, false))]
    );
    let mut rules = guarded();
    rules.step(at(10), final_report(1));
    assert_eq!(
        rules.step(at(10), GuardInput::ReaperGone(run(1))),
        [],
        "after its last word it may go"
    );
}

#[test]
fn the_death_of_the_node_is_reported_when_the_last_run_is_gone() {
    let mut rules = guarded();
    assert_eq!(
        rules.step(at(10), GuardInput::NodeGone),
        [GuardAction::Order(run(1), ToReaper::Kill)]
    );
    let actions = rules.step(at(11), final_report(1));
    assert_eq!(actions.last(), Some(&GuardAction::End(vec![SESSION])));
    assert_eq!(rules.step(at(12), GuardInput::Tick), [], "once");
}

#[test]
fn a_node_that_left_or_ended_its_session_gets_no_obituary() {
    let mut rules = guarded();
    rules.step(at(10), GuardInput::Node(ToGuard::Leave));
    assert_eq!(rules.step(at(10), start(2, SESSION)), refused(2));
    rules.step(at(11), GuardInput::NodeGone);
    assert_eq!(
        rules.step(at(12), final_report(1)).last(),
        Some(&GuardAction::End(vec![]))
    );

    let mut rules = guarded();
    let over = GuardInput::Node(ToGuard::EndSession { session: SESSION });
    assert_eq!(rules.step(at(10), over), [GuardAction::Order(run(1), ToReaper::Kill)]);
    rules.step(at(11), final_report(1));
    assert_eq!(rules.step(at(12), GuardInput::NodeGone), [GuardAction::End(vec![])]);
}

#[test]
fn an_obituary_also_lists_a_session_that_was_already_fenced() {
    let mut rules = guarded();
    rules.step(at(1000), GuardInput::Tick);
    rules.step(at(1001), final_report(1));
    assert_eq!(
        rules.step(at(1002), GuardInput::NodeGone),
        [GuardAction::End(vec![SESSION])]
    );
}

/// A guard with two runs under [`SESSION`], which expires at 1000 ms. Only run 2 survives a disconnect.
fn with_survivor() -> GuardRules {
    let mut rules = guarded();
    let order = surviving(2);
    assert_eq!(
        rules.step(at(0), GuardInput::Node(ToGuard::Start(order.clone()))),
        [GuardAction::Fork(order)]
    );
    rules
}

fn surviving(number: u64) -> StartOrder {
    StartOrder {
        outlives: Outlives::Always,
        ..order(number, SESSION)
    }
}

#[test]
fn a_run_with_on_disconnect_keep_outlives_its_session_until_it_is_stopped_explicitly() {
    for by_order in [false, true] {
        let mut rules = with_survivor();
        let (now, event) = if by_order {
            (10, GuardInput::Node(ToGuard::EndSession { session: SESSION }))
        } else {
            (1000, GuardInput::Tick)
        };
        let actions = rules.step(at(now), event);
        assert_eq!(actions.last(), Some(&GuardAction::Order(run(1), ToReaper::Kill)));
        assert!(
            !actions.contains(&GuardAction::Order(run(2), ToReaper::Kill)),
            "{actions:?}"
        );
        let gone = GuardAction::NotifyNode(FromGuard::Gone { session: SESSION });
        assert_eq!(
            rules.step(at(now), final_report(1)).last(),
            Some(&gone),
            "nothing else is left"
        );
        assert_eq!(
            rules.step(at(now), start(3, SESSION)),
            refused(3),
            "what is over stays over"
        );
        let stop = ToGuard::Stop {
            run: run(2),
            signal: Signal::TERM,
            grace: None,
        };
        let ordered = GuardAction::Order(
            run(2),
            ToReaper::Stop {
                signal: Signal::TERM,
                grace: None,
            },
        );
        assert_eq!(rules.step(at(60_000), GuardInput::Node(stop)), [ordered]);
        let ended = GuardAction::NotifyNode(ended(2, EndedHow::Code(0), false));
        assert_eq!(rules.step(at(60_001), final_report(2)), [ended]);
    }
}

#[test]
fn a_probe_of_a_surviving_run_starts_after_its_session_while_the_child_runs() {
    let mut rules = with_survivor();
    rules.step(at(1000), GuardInput::Tick);
    let probe = |number, probe| StartOrder {
        run: RunId { probe, ..run(number) },
        ..surviving(number)
    };
    let starts = |rules: &mut GuardRules, order: StartOrder| {
        rules
            .step(at(1010), GuardInput::Node(ToGuard::Start(order.clone())))
            .contains(&GuardAction::Fork(order))
    };
    assert!(starts(&mut rules, probe(2, 1)));
    assert!(!starts(&mut rules, probe(1, 1)), "run 1 is not kept");
    rules.step(at(1010), final_report(2));
    assert!(!starts(&mut rules, probe(2, 2)), "nothing is there to be probed");
}

#[test]
fn the_death_of_the_node_kills_surviving_runs_and_names_every_session_they_may_belong_to() {
    let mut rules = with_survivor();
    rules.step(at(1000), GuardInput::Tick);
    rules.step(at(1001), final_report(1));
    rules.step(at(1002), renew(SessionId(5), 3000));
    rules.step(
        at(1003),
        GuardInput::Node(ToGuard::EndSession { session: SessionId(5) }),
    );
    assert_eq!(
        rules.step(at(2000), GuardInput::NodeGone),
        [GuardAction::Order(run(2), ToReaper::Kill)]
    );
    let end = GuardAction::End(vec![SessionId(5), SESSION]);
    assert_eq!(
        rules.step(at(2001), final_report(2)).last(),
        Some(&end),
        "the newest first"
    );
}

const LIMIT: StopLimit = StopLimit {
    after: Duration::from_secs(30),
    signal: Signal::TERM,
    grace: Duration::from_secs(5),
};
const NEXT: SessionId = SessionId(4);

fn limited(limit: StopLimit) -> StartOrder {
    StartOrder {
        outlives: Outlives::Until(limit),
        ..order(1, SESSION)
    }
}

/// A guard whose run 1 has `limit` as its `stop_after` setting. The lease of 2 s was last renewed at 1000 ms.
fn with_limit(limit: StopLimit) -> GuardRules {
    let mut rules = GuardRules::default();
    rules.step(at(1000), renew(SESSION, 2850));
    rules.step(at(1000), GuardInput::Node(ToGuard::Start(limited(limit))));
    rules
}

fn overdue() -> [GuardAction; 2] {
    let stop = ToReaper::Stop {
        signal: Signal::TERM,
        grace: Some(LIMIT.grace),
    };
    [
        GuardAction::NotifyNode(FromGuard::Overdue { run: run(1) }),
        GuardAction::Order(run(1), stop),
    ]
}

fn adopt() -> GuardInput {
    GuardInput::Node(ToGuard::Limit {
        run: run(1),
        session: NEXT,
        limit: LIMIT,
    })
}

#[test]
fn stop_after_counts_from_the_last_lease_renewal_and_nothing_postpones_the_kill_once_it_has_passed() {
    let mut rules = with_limit(LIMIT);
    let gone = [
        FromGuard::Fenced { session: SESSION },
        FromGuard::Gone { session: SESSION },
    ];
    assert_eq!(
        rules.step(at(2850), GuardInput::Tick),
        gone.map(GuardAction::NotifyNode)
    );
    assert_eq!(rules.next_deadline(), Some(at(31_000)));
    assert_eq!(
        rules.step(at(32_000), GuardInput::Tick),
        overdue(),
        "the guard wakes up late"
    );
    rules.step(at(33_000), renew(NEXT, 90_000));
    rules.step(at(33_000), adopt());
    rules.step(
        at(33_000),
        GuardInput::Node(ToGuard::Extend {
            run: run(1),
            time: Duration::from_secs(60),
        }),
    );
    rules.step(
        at(33_000),
        GuardInput::Node(ToGuard::Stop {
            run: run(1),
            signal: Signal::TERM,
            grace: None,
        }),
    );
    assert_eq!(rules.next_deadline(), Some(at(36_000)));
    assert_eq!(
        rules.step(at(36_000), GuardInput::Tick),
        [GuardAction::Order(run(1), ToReaper::Kill)]
    );
    rules.step(at(36_001), final_report(1));
    assert!(rules.deadlines.is_empty() && rules.sessions.len() == 1 && rules.surviving_runs == 0);
}

#[test]
fn a_new_session_extends_the_stop_after_deadline_of_a_run_only_after_adopting_the_run() {
    for is_adopted in [false, true] {
        let mut rules = with_limit(LIMIT);
        rules.step(at(20_000), renew(NEXT, 21_850));
        if is_adopted {
            rules.step(at(20_000), adopt());
        }
        rules.step(at(21_000), renew(NEXT, 22_850));
        rules.step(at(22_850), GuardInput::Tick);
        assert_eq!(
            rules.next_deadline(),
            Some(at(if is_adopted { 51_000 } else { 31_000 }))
        );
    }
}

#[test]
fn stop_after_may_be_shorter_than_the_lease_but_lasts_at_least_two_beats() {
    for (after, due) in [(1_000, 2_000), (1, 1_400)] {
        let mut rules = with_limit(StopLimit {
            after: Duration::from_millis(after),
            ..LIMIT
        });
        assert_eq!(rules.next_deadline(), Some(at(due)));
        assert_eq!(rules.step(at(due), GuardInput::Tick), overdue());
    }
}

#[test]
fn only_a_run_with_on_disconnect_continue_may_start_without_a_session() {
    let mut rules = with_limit(LIMIT);
    rules.step(at(3000), final_report(1));
    assert_eq!(
        rules.step(at(3000), GuardInput::Node(ToGuard::Start(limited(LIMIT)))),
        refused(1)
    );
    let again = StartOrder {
        outlives: Outlives::AndRestarts,
        ..order(2, SESSION)
    };
    for _ in 0..2 {
        let actions = rules.step(at(3000), GuardInput::Node(ToGuard::Start(again.clone())));
        assert_eq!(actions, [GuardAction::Fork(again.clone())]);
        rules.step(at(3000), final_report(2));
    }
}

#[test]
fn each_renewal_moves_the_stop_after_deadline_but_the_length_of_the_lease_does_not() {
    let mut rules = with_limit(LIMIT);
    for sent in [2_000, 3_000] {
        let renewal = Renewal {
            sent: at(sent),
            beat: Duration::from_millis(200),
            kill_at: at(61_850),
        };
        rules.step(
            at(sent),
            GuardInput::Node(ToGuard::Renew {
                session: SESSION,
                renewal,
            }),
        );
        assert_eq!(rules.next_deadline(), Some(at(sent).plus(LIMIT.after)));
    }
}
