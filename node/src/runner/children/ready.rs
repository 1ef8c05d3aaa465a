//! Finds out when a run is ready: by a probe, or by `READY=1` on its notify socket.

use std::future::pending;
use std::time::Duration;

use pando_protocol::spec::Ready;
use tokio::time::{Instant, sleep, sleep_until};

use super::network_check;
use super::notify::{MAX_EXTENSION, NoticeWatch};
use super::probe::Prober;
use crate::runner::messages::RunReport;

/// How long one probe may run, in intervals, and at least: one that hangs must not use up the whole limit.
const PROBE_INTERVALS: u32 = 10;
const LEAST_PROBE_LIMIT: Duration = Duration::from_secs(1);

/// Reports that the run is ready, or that its time is up.
pub async fn await_readiness(ready: Ready, prober: Prober, notices: NoticeWatch) {
    let (Ready::Exec { within, .. } | Ready::Network { within, .. } | Ready::Notify { within }) = ready else { return };
    let mut failure = None;
    let late = tokio::select! {
        biased;
        () = until_ready(&ready, &prober, notices.clone(), &mut failure) => None,
        allowed = until_too_late(within, &notices) => Some(allowed),
    };
    prober.report(late.map_or(RunReport::Ready, |allowed| RunReport::Unready(allowed, failure)));
}

async fn until_ready(ready: &Ready, prober: &Prober, mut notices: NoticeWatch, failure: &mut Option<String>) {
    let limit = |interval: &Duration| interval.saturating_mul(PROBE_INTERVALS).max(LEAST_PROBE_LIMIT);
    match ready {
        Ready::Started => pending().await,
        Ready::Notify { .. } => {
            while !notices.now().is_ready {
                notices.changed().await;
            }
        }
        Ready::Exec { command, interval, .. } => {
            while prober.exec(command, limit(interval)).await.is_err() {
                sleep(*interval).await;
            }
        }
        Ready::Network { check, interval, .. } => {
            *failure = Some("got no answer".into());
            while let Err(why) = network_check::run(check, &prober.ports, limit(interval)).await {
                *failure = Some(why);
                sleep(*interval).await;
            }
        }
    }
}

/// Returns the time that the run has had, including what it asked for.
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
