//! Tests of runs with `on_disconnect = "continue"` or `stop_after` on a node that is cut off.

use pando_node_guard::messages::RunId;
use pando_protocol::spec::{Backoff, Restart, Shutdown};

use super::*;

fn with(number: u64, path: &str, edit: impl FnOnce(&mut ProcessSpec)) -> Wanted {
    let mut run = Wanted {
        path: path.parse().unwrap(),
        ..wanted(number)
    };
    edit(Arc::make_mut(&mut run.spec));
    run
}

fn continuing(number: u64, path: &str) -> Wanted {
    with(number, path, |spec| {
        spec.on_disconnect = OnDisconnect::Continue;
        spec.local_restarts = Some(Box::new((
            Restart::Permanent,
            Backoff {
                jitter: 0,
                ..Backoff::default()
            },
        )));
    })
}

fn patient(grace: Duration) -> Wanted {
    with(1, "/t/a", |spec| {
        spec.on_disconnect = OnDisconnect::StopAfter(LEASE * 15);
        spec.shutdown = Shutdown::Grace(grace);
    })
}

fn exit_of(run: &Wanted) -> ChildEvent {
    let ChildEvent::Exited { exit, started, age, .. } = exited(0) else {
        unreachable!()
    };
    let path = run.path.clone();
    let incarnation = run.incarnation;
    ChildEvent::Exited {
        path,
        incarnation,
        exit,
        started,
        age,
        may_be_service_stop: false,
    }
}

fn checked(run: &Wanted, failure: Option<&str>) -> ChildEvent {
    let path = run.path.clone();
    let incarnation = run.incarnation;
    ChildEvent::Observed(Observation::Checked {
        path,
        incarnation,
        failure: failure.map(Into::into),
    })
}

impl World {
    async fn start_all(&mut self, runs: &[Wanted]) {
        self.grant(FIRST).await;
        self.desire(FIRST, 5, runs.to_vec(), vec![]).await;
        self.pass(BEAT).await;
        self.applied(FIRST, 1).await;
        self.pass(BEAT).await;
        assert_eq!(self.orders().len(), runs.len());
    }

    async fn lose_lease(&mut self) {
        self.answers = false;
        self.pass(LEASE).await;
        self.happens(gone(FIRST)).await;
    }

    /// Grants [`SECOND`], and returns what is reported under it.
    async fn reconnect(&mut self) -> Vec<Observation> {
        self.answers = true;
        self.pass(BEAT).await;
        self.grant(SECOND).await;
        let observed = |message| {
            if let RunnerMessage::Observe { observation, .. } = message {
                Some(observation)
            } else {
                None
            }
        };
        self.pass(BEAT / 2).await.into_iter().filter_map(observed).collect()
    }
}

#[test]
fn a_crash_loop_during_an_outage_backs_off_and_is_reported_in_bounded_space() {
    simulate(Guard::Works, async |world| {
        world.start_all(&[continuing(1, "/t/a")]).await;
        // The cluster never confirms this exit.
        world.happens(exited(1)).await;
        world.lose_lease().await;
        assert_eq!(world.orders(), [Order::EndSession(FIRST), Order::Start(1)]);
        for delay in [100, 200, 400, 800].into_iter().chain([1_000; 95]) {
            world.happens(started(1)).await;
            world.happens(exited(1)).await;
            world.pass(Duration::from_millis(delay - 5)).await;
            assert_eq!(world.orders(), []);
            world.pass(Duration::from_millis(10)).await;
            assert_eq!(world.orders(), [Order::Start(1)]);
        }
        let reports = world.reconnect().await;
        let count = |report: &Observation| {
            if let Observation::Restarted(restart) = report {
                restart.count
            } else {
                0
            }
        };
        assert_eq!((reports.len(), reports.iter().map(count).sum::<u32>()), (17, 100));
    });
}

#[test]
fn unhealthy_workers_of_a_pool_take_turns_during_an_outage() {
    simulate(Guard::Works, async |world| {
        let pool = [continuing(1, "/t/p/0"), continuing(2, "/t/p/1")];
        world.start_all(&pool).await;
        world.happens(checked(&pool[0], Some("got HTTP 500"))).await;
        world.happens(checked(&pool[1], Some("got HTTP 500"))).await;
        world.lose_lease().await;
        assert_eq!(world.orders(), [Order::EndSession(FIRST), Order::Stop(1)]);
        world.happens(exit_of(&pool[0])).await;
        world.pass(BEAT).await;
        assert_eq!(world.orders(), [Order::Start(1)]);
        world.happens(checked(&pool[0], None)).await;
        world.pass(BEAT).await;
        assert_eq!(world.orders(), [Order::Stop(2)]);
        let is_its_restart =
            |report: &Observation| matches!(report, Observation::Restarted(it) if it.failure.is_some());
        assert!(world.reconnect().await.iter().any(is_its_restart));
    });
}

#[test]
fn a_replaced_copy_blocks_its_path_ports_and_slots_until_it_has_ended() {
    simulate(Guard::Works, async |world| {
        let mut copy = continuing(1, "/t/a");
        let spec = Arc::make_mut(&mut copy.spec);
        spec.port = Some(8_000);
        spec.slots = 4;
        world.start_all(std::slice::from_ref(&copy)).await;
        world.lose_lease().await;
        world.reconnect().await;
        world.orders();
        let others = vec![
            with(2, "/t/a", |_| {}),
            with(3, "/t/port", |spec| spec.port = Some(8_000)),
            with(4, "/t/large", |spec| spec.slots = 5),
            with(5, "/t/small", |_| {}),
        ];
        world.desire(SECOND, 9, others, vec![]).await;
        world.applied(SECOND, 1).await;
        world.pass(LEASE).await;
        assert_eq!(world.orders(), [Order::Start(5), Order::Stop(1)]);
        world.happens(exit_of(&copy)).await;
        world.pass(BEAT).await;
        assert_eq!(world.orders(), [2, 3, 4].map(Order::Start));
    });
}

#[test]
fn stop_after_moves_to_a_new_session_only_once_the_leader_lists_the_run_under_that_session() {
    simulate(Guard::Works, async |world| {
        world.start_all(&[patient(BEAT)]).await;
        world.lose_lease().await;
        world.reconnect().await;
        world.desire(SECOND, 8, vec![], vec![]).await;
        world.pass(LEASE).await;
        assert_eq!(world.orders(), [Order::EndSession(FIRST)]);
        world.desire(SECOND, 9, vec![patient(BEAT)], vec![]).await;
        world.applied(SECOND, 1).await;
        world.desire(SECOND, 10, vec![patient(LEASE)], vec![]).await;
        world.pass(BEAT).await;
        assert_eq!(
            world.orders(),
            [
                Order::Limit(1, SECOND, BEAT),
                Order::Limit(1, SECOND, LEASE),
                Order::Adapt(1)
            ]
        );
    });
}

#[test]
fn a_stop_by_the_guard_is_reported_before_the_exit() {
    simulate(Guard::Works, async |world| {
        world.start_all(&[patient(BEAT)]).await;
        world.lose_lease().await;
        let run = RunId {
            incarnation: Incarnation(1),
            probe: 0,
        };
        world.happens(ChildEvent::Guard(FromGuard::Overdue { run })).await;
        world.happens(exited(1)).await;
        let reports = world.reconnect().await;
        assert!(
            matches!(
                reports[..],
                [_, Observation::Stopping { .. }, Observation::Exited { .. }]
            ),
            "{reports:?}"
        );
        assert_eq!(world.orders(), [Order::EndSession(FIRST)]);
    });
}
