//! Finds out when a run is ready.
//! Depending on its spec, the node repeats a command or a network check until that succeeds, or waits for `READY=1` on
//! the run's `sd_notify` socket.

use std::future::pending;
use std::time::Duration;

use pando_protocol::live::RecheckResult;
use pando_protocol::spec::{Ready, ReadyOptions, Recheck};
use tokio::time::{Instant, sleep, sleep_until};

use super::network_check;
use super::notify::{MAX_EXTENSION, NoticeWatch};
use super::probe::{CheckResult, Prober};
use crate::messages::RunReport;

/// By default, a single readiness check times out after this many check intervals, but no sooner than
/// `LEAST_PROBE_LIMIT`. Without a timeout, one hanging check would use up the run's whole time to become ready.
const PROBE_INTERVALS: u32 = 10;
const LEAST_PROBE_LIMIT: Duration = Duration::from_secs(1);
/// A changed check gets at least this many tries, with this pause between them.
const LEAST_TRIES: u32 = 3;
const TRY_PAUSE: Duration = Duration::from_secs(1);

/// Waits until the run is ready or its readiness timeout expires, and reports which of the two happened.
pub async fn await_readiness(ready: Ready, options: ReadyOptions, prober: Prober, notices: NoticeWatch) {
    let (Ready::Exec { within, .. } | Ready::Network { within, .. } | Ready::Notify { within }) = ready else {
        return;
    };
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

/// Repeats the readiness check of a run that is already ready, if its spec asks for that. Sends a report whenever the
/// run becomes unready or ready again. This future runs until it is dropped.
pub async fn recheck_readiness(
    ready: Ready,
    options: ReadyOptions,
    prober: Prober,
    notices: NoticeWatch,
    is_failing: bool,
) {
    let Some(recheck) = options.recheck else { return };
    if prober.ready_outcome.result() == RecheckResult::Pending {
        try_new_check(&ready, &options, recheck, &prober, &notices).await;
    }
    let mut failed = if is_failing { recheck.failures } else { 0 };
    loop {
        sleep(recheck.every).await;
        let result = probe(&ready, &options, &prober).await;
        let was_unready = failed >= recheck.failures;
        failed = if result.is_ok() { 0 } else { failed.saturating_add(1) };
        if failed >= recheck.failures {
            prober.ready_outcome.set_result(result.clone());
        }
        if was_unready != (failed >= recheck.failures) {
            prober.report(RunReport::Rechecked(result.err()));
        }
    }
}

/// Gets the first result of a changed check for the wait of a deploy. These tries do not make the run unready.
async fn try_new_check(
    ready: &Ready,
    options: &ReadyOptions,
    recheck: Recheck,
    prober: &Prober,
    notices: &NoticeWatch,
) {
    let mut failed = 0;
    while let Err(why) = probe(ready, options, prober).await {
        // The same deploy may have changed a file that the check needs.
        failed = if notices.shown().reloading { 0 } else { failed + 1 };
        if failed >= recheck.failures.max(LEAST_TRIES) {
            prober.ready_outcome.set_result(Err(why));
            return;
        }
        sleep(TRY_PAUSE).await;
    }
}

async fn probe(ready: &Ready, options: &ReadyOptions, prober: &Prober) -> CheckResult {
    let limit = |interval: &Duration| {
        options
            .timeout
            .unwrap_or_else(|| interval.saturating_mul(PROBE_INTERVALS).max(LEAST_PROBE_LIMIT))
    };
    let result = match ready {
        Ready::Started | Ready::Notify { .. } => Ok(()),
        Ready::Exec { command, interval, .. } => prober.exec(command, limit(interval)).await,
        Ready::Network { check, interval, .. } => {
            network_check::run(
                check,
                &options.headers,
                options.accept_4xx,
                &prober.ports,
                limit(interval),
                |status| prober.ready_outcome.set_status(Some(status)),
            )
            .await
        }
    };
    if result.is_ok() {
        prober.ready_outcome.set_result(Ok(()));
    }
    result
}

/// Waits until the run's time to become ready is over. Returns that time, including the extensions that the run
/// requested.
async fn until_too_late(within: Duration, notices: &NoticeWatch) -> Duration {
    let began = Instant::now();
    let mut end = began + within;
    loop {
        sleep_until(end).await;
        match notices
            .now()
            .extended_until
            .map(|until| until.min(began + within + MAX_EXTENSION))
        {
            Some(until) if until > end => end = until,
            _ => return end - began,
        }
    }
}
