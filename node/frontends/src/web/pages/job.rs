//! Renders the part of a child's page that only jobs have.

use maud::{Html, html};
use pando_protocol::ids::Path;
use pando_protocol::job::{JobAction, JobRow};
use pando_supervision::cluster::Member;
use pando_supervision::report;

use super::PageVisit;
use super::scheduled::moment;
use crate::web::action::PageAction;
use crate::web::widgets::{ago, figure, number};

/// The job at `path`, if that member is one.
pub fn at(path: &Path, visit: &PageVisit) -> Option<JobRow> {
    let cluster = &visit.survey.cluster;
    if !cluster.is_job(path) {
        return None;
    }
    report::jobs(cluster, Some(path)).pop()
}

pub fn actions(job: &JobRow, visit: &PageVisit) -> Vec<PageAction> {
    let path = || job.path.clone();
    if job.stopped {
        let is_held = visit.survey.cluster.member(&job.path).is_some_and(Member::is_held);
        return is_held.then(|| PageAction::Start(path())).into_iter().collect();
    }
    let pause = job.cron.as_ref().map(|_| {
        if job.paused {
            JobAction::Resume
        } else {
            JobAction::Pause
        }
    });
    let pause = pause.map(|action| PageAction::Job(visit.survey.cluster.owner_of_schedule(&job.path), action));
    let run = (!job.active).then(|| PageAction::Job(path(), JobAction::Run));
    let stop = (job.active || job.cron.is_some()).then(|| PageAction::Stop(path()));
    [run, pause, stop].into_iter().flatten().collect()
}

pub fn figures(job: &JobRow) -> Html {
    html! {
        @if let Some(next) = job.next && !job.paused && !job.stopped { (figure("Next run", moment(next), "")) }
        (figure("Last success", job.last_success.map_or_else(|| html! { "never" }, ago), ""))
        @if job.cron.is_some() { (figure("Skipped times", number(job.skipped), "")) }
    }
}
