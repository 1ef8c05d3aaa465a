//! Finds out when a run is ready: by a probe, or by `READY=1` on its notify socket.

use std::future::pending;
use std::time::Duration;

use pando_protocol::spec::{Ready, ReadyOptions};
use tokio::time::{Instant, sleep, sleep_until};

use super::network_check;
use super::notify::{MAX_EXTENSION, NoticeWatch};
use super::probe::{CheckResult, Prober};
use crate::messages::RunReport;

/// The default timeout of one probe, as a number of intervals and as a minimum. A probe that hangs must not use up the
/// run's whole time to become ready.
const PROBE_INTERVALS: u32 = 10;
const LEAST_PROBE_LIMIT: Duration = Duration::from_secs(1);

/// Reports that the run is ready, or that its time is up.
pub async fn await_readiness(ready: Ready, options: ReadyOptions, prober: Prober, notices: NoticeWatch) {
    let (Ready::Exec { within, .. } | Ready::Network { within, .. } | Ready::Notify { within }) = ready else { return };
    let mut failure = None;
    let late = tokio::select! {
        biased;
        () = until_ready(&ready, &options, &prober, notices.clone(), &mut failure) => None,
        allowed = until_too_late(within, &notices) => Some(allowed),
    };
    prober.report(late.map_or(RunReport::Ready, |allowed| RunReport::Unready(allowed, failure)));
}

async fn until_ready(
    ready: &Ready,
    options: &ReadyOptions,
    prober: &Prober,
    mut notices: NoticeWatch,
    failure: &mut Option<String>,
) {
    match ready {
        Ready::Started => pending().await,
        Ready::Notify { .. } => {
            while !notices.now().is_ready {
                notices.changed().await;
            }
        }
        Ready::Exec { interval, .. } => {
            while probe(ready, options, prober).await.is_err() {
                sleep(*interval).await;
            }
        }
        Ready::Network { interval, .. } => {
            *failure = Some("got no answer".into());
            while let Err(why) = probe(ready, options, prober).await {
                *failure = Some(why);
                sleep(*interval).await;
            }
        }
    }
}

/// Repeats the check of a ready run if its spec says so, and reports each change. Runs until it is dropped.
pub async fn recheck_readiness(ready: Ready, options: ReadyOptions, prober: Prober) {
    let Some(recheck) = options.recheck else { return };
    let mut failed = 0_u32;
    loop {
        sleep(recheck.every).await;
        let result = probe(&ready, &options, &prober).await;
        let was_unready = failed >= recheck.failures;
        failed = if result.is_ok() { 0 } else { failed.saturating_add(1) };
        if was_unready != (failed >= recheck.failures) {
            prober.report(RunReport::Rechecked(result.err()));
        }
    }
}

async fn probe(ready: &Ready, options: &ReadyOptions, prober: &Prober) -> CheckResult {
    let limit = |interval: &Duration| {
        options.timeout.unwrap_or_else(|| interval.saturating_mul(PROBE_INTERVALS).max(LEAST_PROBE_LIMIT))
    };
    match ready {
        Ready::Started | Ready::Notify { .. } => Ok(()),
        Ready::Exec { command, interval, .. } => prober.exec(command, limit(interval)).await,
        Ready::Network { check, interval, .. } => {
            network_check::run(check, &options.headers, &prober.ports, limit(interval)).await
        }
    }
}

/// Waits until the run's time to become ready is over. Returns that time, including the extensions that the run
/// requested.
async fn until_too_late(within: Duration, notices: &NoticeWatch) -> Duration {
    let began = Instant::now();
    let mut end = began + within;
    loop {
        sleep_until(end).await;
        match notices.now().extended_until.map(|until| until.min(began + within + MAX_EXTENSION)) {
            Some(until) if until > end => end = until,
            _ => return end - began,
        }
    }
}
