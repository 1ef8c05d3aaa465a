//! Tests of runs that survive from one session to the next.

use super::*;

impl World {
    /// Starts a run with `on_disconnect = "keep"` and an ordinary run under the session [`FIRST`], and lets its lease
    /// end.
    async fn survive_one_session(&mut self) {
        self.grant(FIRST).await;
        self.desire(FIRST, 5, vec![surviving(1), wanted(2)], vec![]).await;
        let begun = Observation::Kept {
            sessions: vec![],
            runs: vec![],
        };
        assert_eq!(self.observed().await, (FIRST, 1, begun));
        self.pass(BEAT / 2).await;
        assert_eq!(
            self.orders(),
            [Order::Start(2)],
            "nothing that is kept starts before that is applied"
        );
        self.applied(FIRST, 1).await;
        self.pass(BEAT / 2).await;
        assert_eq!(self.orders(), [Order::Start(1)]);
        self.answers = false;
        self.pass(LEASE).await;
        assert_eq!(self.orders(), [Order::EndSession(FIRST)]);
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test reads the record")]
fn a_session_is_on_disk_before_the_cluster_learns_that_it_was_begun() {
    simulate(Guard::Works, async |world| {
        world.grant(FIRST).await;
        world.desire(FIRST, 5, vec![surviving(1)], vec![]).await;
        world.observed().await;
        let record = std::fs::read_to_string(world.folder.path().join("sessions")).unwrap();
        assert!(record.starts_with("1 "), "{record}");
    });
}

#[test]
fn the_next_session_adopts_a_surviving_run_once_the_other_runs_are_gone() {
    simulate(Guard::Works, async |world| {
        world.survive_one_session().await;
        world.happens(started(1)).await;
        world.answers = true;
        world.pass(LINGER_LIMIT).await;
        assert!(world.handle.presence().has_survivors);
        let request = world.grant(SECOND).await;
        assert_eq!(request.proven_over, [], "what is kept is not over");
        assert_eq!(world.pass(BEAT * 2).await, [], "run 2 may be there still");
        world.happens(exited(2)).await;
        world.happens(gone(FIRST)).await;
        let expected = Observation::Kept {
            sessions: vec![FIRST],
            runs: vec![ending(1)],
        };
        assert_eq!(world.observed().await, (SECOND, 1, expected));
        let expected = Observation::Started {
            path: path(),
            incarnation: Incarnation(1),
            pid: 9,
            is_ready: false,
        };
        assert_eq!(
            world.observed().await,
            (SECOND, 2, expected),
            "what happened meanwhile is told after it"
        );
        // The leader does not list run 1 until the cluster has applied its move to the new session. The node must
        // neither stop it nor start it again meanwhile.
        world.desire(SECOND, 8, vec![], vec![]).await;
        world.pass(BEAT / 2).await;
        world.desire(SECOND, 9, vec![surviving(1)], vec![]).await;
        assert!(world.handle.presence().has_survivors);
        world.applied(SECOND, 2).await;
        assert_eq!(world.pass(LEASE).await, []);
        assert!(!world.handle.presence().has_survivors);
        assert_eq!(world.orders(), []);
        world.desire(SECOND, 10, vec![], vec![1]).await;
        world.pass(BEAT).await;
        assert_eq!(world.orders(), [Order::Stop(1)]);
    });
}

#[test]
fn an_unwanted_surviving_run_is_stopped_once_the_cluster_has_applied_its_adoption() {
    simulate(Guard::Works, async |world| {
        world.survive_one_session().await;
        world.happens(gone(FIRST)).await;
        world.answers = true;
        world.grant(SECOND).await;
        assert_eq!(world.observed().await.1, 1);
        world.desire(SECOND, 9, vec![], vec![]).await;
        world.pass(BEAT / 2).await;
        assert_eq!(world.orders(), []);
        world.applied(SECOND, 1).await;
        world.pass(BEAT / 2).await;
        assert_eq!(world.orders(), [Order::Stop(1)]);
    });
}

#[test]
fn the_exit_of_a_surviving_run_between_two_sessions_is_reported_under_the_next() {
    simulate(Guard::Works, async |world| {
        world.survive_one_session().await;
        world.happens(gone(FIRST)).await;
        world.happens(exited(1)).await;
        world.answers = true;
        world.pass(BEAT).await;
        world.grant(SECOND).await;
        let expected = Observation::Kept {
            sessions: vec![FIRST],
            runs: vec![ending(1)],
        };
        assert_eq!(world.observed().await, (SECOND, 1, expected));
        let (session, number, observation) = world.observed().await;
        assert!(matches!(observation, Observation::Exited { .. }), "{observation:?}");
        assert_eq!((session, number), (SECOND, 2));
        // The cluster has applied the run's move to the new session, but not yet its exit, so the leader still lists
        // it. The node must not start it again.
        world.desire(SECOND, 9, vec![surviving(1)], vec![]).await;
        world.applied(SECOND, 1).await;
        world.pass(BEAT).await;
        assert_eq!(world.orders(), []);
    });
}

#[test]
fn an_adoption_names_every_session_that_the_run_may_belong_to() {
    simulate(Guard::Works, async |world| {
        world.survive_one_session().await;
        world.happens(gone(FIRST)).await;
        world.answers = true;
        world.grant(SECOND).await;
        assert_eq!(world.observed().await.1, 1);
        // The second session loses its lease before the cluster confirms that it took over the run. So the run may
        // belong to either session.
        world.answers = false;
        world.pass(LEASE + BEAT).await;
        world.happens(gone(SECOND)).await;
        world.answers = true;
        let third = SessionId(3);
        assert_eq!(world.grant(third).await.proven_over, []);
        let both = Observation::Kept {
            sessions: vec![FIRST, SECOND],
            runs: vec![ending(1)],
        };
        let messages = world.pass(BEAT / 2).await;
        assert!(
            messages.contains(&RunnerMessage::Observe {
                session: third,
                number: 1,
                observation: both
            }),
            "{messages:?}"
        );
    });
}

#[test]
fn a_shutdown_without_a_session_stops_surviving_runs_with_their_grace_period() {
    simulate(Guard::Works, async |world| {
        world.survive_one_session().await;
        world.happens(gone(FIRST)).await;
        world.pass(BEAT).await;
        world.stop.cancel();
        world.pass(BEAT * 2).await;
        assert_eq!(world.orders(), [Order::Stop(1)]);
        world.happens(exited(1)).await;
        world.ended().await.unwrap();
    });
}

#[test]
fn a_leaving_node_declines_a_session_that_is_granted_while_its_surviving_runs_stop() {
    simulate(Guard::Works, async |world| {
        world.survive_one_session().await;
        world.happens(gone(FIRST)).await;
        world.answers = true;
        let request = world.asked().await;
        world.stop.cancel();
        world.pass(BEAT).await;
        world.granted(&request, SECOND).await;
        let messages = world.pass(BEAT * 2).await;
        let left = RunnerMessage::Observe {
            session: SECOND,
            number: 1,
            observation: Observation::Left,
        };
        assert_eq!(
            messages.iter().filter(|message| **message == left).count(),
            1,
            "{messages:?}"
        );
        world.happens(exited(1)).await;
        world.ended().await.unwrap();
    });
}
