//! Exports the metrics of jobs.

use pando_protocol::job::JobRow;
use pando_supervision::{Cluster, report};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

use super::OfPath;

pub(super) fn of_jobs(registry: &mut Registry, cluster: &Cluster) {
    let jobs = report::jobs(cluster, None);
    let label = |job: &JobRow| OfPath {
        path: job.path.to_string(),
    };
    let gauge = |value: &dyn Fn(&JobRow) -> u64| {
        let family = Family::<OfPath, Gauge>::default();
        for job in &jobs {
            family
                .get_or_create(&label(job))
                .set(i64::try_from(value(job)).unwrap_or(i64::MAX));
        }
        family
    };
    let is_wanted = |job: &JobRow| !job.paused && !pando_supervision::check::is_held_or_removed(cluster, &job.path);
    let expected_since = |job: &JobRow| {
        let state = cluster.process(&job.path).and_then(|process| process.job.as_ref());
        if !is_wanted(job) {
            return 0;
        }
        state.map_or(0, |state| state.last_times[0] / 1_000)
    };
    registry.register_with_unit(
        "job_last_success",
        "When the last successful run of a job ended, in Unix time; 0 if it has never succeeded",
        Unit::Seconds,
        gauge(&|job| job.last_success.unwrap_or(0) / 1_000),
    );
    registry.register_with_unit(
        "job_expected_since",
        "The last but one time of a job's schedule, in Unix time: a run should have succeeded since then. It is 0 for a \
         job that is paused, stopped or has no schedule",
        Unit::Seconds,
        gauge(&expected_since),
    );
    registry.register(
        "job_failed",
        "1 from a failed run of a job until a run succeeds, or while its schedule cannot be planned",
        gauge(&|job| u64::from(report::has_job_failed(cluster, &job.path))),
    );
    let skipped = Family::<OfPath, Counter>::default();
    jobs.iter()
        .for_each(|job| _ = skipped.get_or_create(&label(job)).inc_by(job.skipped));
    registry.register(
        "job_skipped",
        "Times that a cron job has skipped, for example because it was still running",
        skipped,
    );
}
