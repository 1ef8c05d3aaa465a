//! Generates random command sequences for trees with jobs, in which leaders trigger cron times late or twice.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::job::{JobAction, JobSpec};
use pando_protocol::message::Change;
use pando_protocol::spec::{Missed, Restart, ScheduleSpec, Strategy, SupervisorSpec, Work};
use pando_supervision::state::schedules::{NextTime, SchedulePosition, ScheduleStep, StepReason};
use pando_supervision::{Cluster, Command, RULES};

use super::generator::{Generator, story};
use super::policies::{finish, with_policies};
use super::replay::restore;
use super::rng::SeededRng;
use super::sim::Sim;
use super::specs::ms;

/// Every schedule has a time every so many milliseconds, whatever its expression says.
pub const PERIOD: u64 = 500;

/// Runs one sequence of at least `commands` commands, and then heals the cluster. Every second one has policies too.
pub fn run(seed: u64, commands: usize) -> Result<Sim, String> {
    let mut generator = Generator::new(seed);
    generator.sim.announces_versions = true;
    generator.rewrite = match seed % 2 {
        0 => |rng, cluster, change| {
            let change = with_policies(rng, cluster, change);
            with_jobs(rng, cluster, change)
        },
        _ => with_jobs,
    };
    match play(&mut generator, SeededRng::new(!seed), commands).and_then(|()| finish(&mut generator.sim)) {
        Ok(()) => Ok(generator.sim),
        Err(broken) => Err(format!("{broken}\n\n{}", story(&generator.sim))),
    }
}

/// The command with which a leader moves each schedule that is due on by one time.
pub fn due_command(sim: &Sim) -> Option<Command> {
    due_command_every(sim, PERIOD)
}

/// Like [`due_command`], if every schedule has a time every `period` milliseconds.
pub fn due_command_every(sim: &Sim, period: u64) -> Option<Command> {
    let timetable = &sim.cluster.timetable;
    let step = |(_, id): &(u64, _)| {
        let from = timetable.schedules[id].position.clone();
        let (handled, reason) = match from.next {
            NextTime::At(time) => (time, StepReason::Due(time)),
            NextTime::Unplanned | NextTime::Failed(_) => (from.handled, StepReason::Planned),
        };
        let to = SchedulePosition {
            handled,
            next: NextTime::At((handled / period + 1) * period),
            failed_at: 0,
        };
        ScheduleStep {
            id: Clone::clone(id),
            from,
            to,
            reason,
            later: None,
        }
    };
    let steps: Vec<_> = timetable
        .by_due
        .iter()
        .take_while(|(due, _)| *due <= sim.wall())
        .map(step)
        .collect();
    (!steps.is_empty()).then_some(Command::SendDue {
        steps,
        is_memory_short: false,
    })
}

fn play(generator: &mut Generator, mut rng: SeededRng, commands: usize) -> Result<(), String> {
    generator.sim.step(Command::RaiseRules(RULES))?;
    for node in generator.sim.runners.clone().keys() {
        generator.sim.join(node, Vec::new())?;
    }
    let mut proposed = Vec::new();
    while generator.sim.log.len() < commands {
        generator.act()?;
        let sim = &mut generator.sim;
        let command = match rng.below(40) {
            0..3 => {
                sim.advance_to(sim.now + ms(300))?;
                None
            }
            3 if restore(&sim.cluster)? != sim.cluster => return Err("a snapshot changes the state".into()),
            4..12 => due_command(sim).inspect(|command| proposed.push(command.clone())),
            12..14 => rng.pick(&proposed).cloned(),
            _ => None,
        };
        command.map(|command| sim.step(command)).transpose()?;
    }
    Ok(())
}

fn with_jobs(rng: &mut SeededRng, cluster: &Cluster, mut change: Change) -> Change {
    let jobs: Vec<&Path> = cluster.members.keys().filter(|path| cluster.is_job(path)).collect();
    if let Some(job) = rng.pick(&jobs).filter(|_| rng.once_in(4)) {
        let actions = [JobAction::Run, JobAction::Run, JobAction::Pause, JobAction::Resume];
        return Change::Job((*job).clone(), actions[rng.below(4)]);
    }
    if let Change::Apply(spec) = &mut change {
        if !rng.once_in(8) {
            spec.root.strategy = Strategy::OneForOne;
        }
        // Most new specs keep the kinds of the children, so that other keys change below running jobs.
        let shift = usize::from(rng.once_in(5));
        turn_processes_into_jobs(&mut spec.root, shift, false);
    }
    change
}

/// The retries of a child depend only on its name, so that the checks know how often it may run for one time.
fn turn_processes_into_jobs(supervisor: &mut SupervisorSpec, shift: usize, is_grouped: bool) {
    let is_grouped = is_grouped || supervisor.strategy.is_group();
    for (position, child) in supervisor.children.iter_mut().enumerate() {
        let process = match &mut child.work {
            Work::Supervisor(below) => {
                turn_processes_into_jobs(below, shift + 1, is_grouped);
                // A permanent supervisor that ends with a job would start again for ever, so the cluster could not heal.
                for job in below
                    .children
                    .iter_mut()
                    .filter(|_| child.restart == Restart::Permanent)
                {
                    job.significant &= !matches!(&job.work, Work::Process(process) if process.job.is_some());
                }
                continue;
            }
            Work::Pool(pool) => {
                Arc::make_mut(&mut pool.process).job = None;
                continue;
            }
            Work::Process(process) => Arc::make_mut(process),
        };
        let kind = (position + shift) % 4;
        if is_grouped || kind == 3 {
            process.job = None;
            continue;
        }
        let mut job = JobSpec::default();
        let (missed, missed_after) = (
            if kind == 2 { Missed::Skip } else { Missed::Once },
            Duration::from_secs(1),
        );
        job.schedule = (kind != 1).then(|| ScheduleSpec {
            cron: "* * * * * *".into(),
            missed,
            missed_after,
            ..ScheduleSpec::default()
        });
        job.timeout = (position != 2).then_some(Duration::from_millis(700));
        job.retries = if child.id.as_str().ends_with('1') { 2 } else { 0 };
        child.significant &= job.schedule.is_none();
        child.restart = Restart::Temporary;
        (process.job, process.intensity, process.on_exit) = (Some(Box::new(job)), None, Vec::new());
    }
}
