//! Generates random trees with one to four levels, every restart type, and budgets small enough to be spent.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::spec::{
    AutoShutdown, ChildSpec, ExitAction, ExitMatch, ExitRule, Intensity, Label, OnDisconnect, Pool, ProcessSpec,
    Restart, Shutdown, Signal, Strategy, SupervisorSpec, TreeSpec, Work,
};

use super::rng::SeededRng;
use super::specs::{budget, nested, permanent, process, tree};

/// The labels that nodes may have and children may ask for.
pub const LABELS: [&str; 4] = ["zone=a", "zone=b", "zone=c", "disk=ssd"];
/// The longest delay that a drawn spec asks for.
pub const LONGEST_DELAY: Duration = Duration::from_secs(2);

/// A tree that passes every check.
pub fn draw(rng: &mut SeededRng, name: &str) -> TreeSpec {
    for _ in 0..20 {
        let depth = 1 + rng.below(4);
        let children = draw_children(rng, depth, 4, "c");
        let spec = tree(name, |root| edit_supervisor(rng, root), children);
        if let Some(spec) = checked(spec) {
            return spec;
        }
    }
    tree(name, |_| {}, vec![permanent("a"), permanent("b")])
}

/// A tree with more children on one level than may start at once after a loss: below its root, or in a pool beside another child.
pub fn draw_wide(rng: &mut SeededRng, name: &str) -> TreeSpec {
    let count = 55 + rng.below(20);
    let strategy = |roll: usize| match roll % 4 {
        0 => Strategy::OneForAll,
        1 => Strategy::RestForOne,
        _ => Strategy::OneForOne,
    };
    // No die is thrown for these, so that other draws stay what they were.
    let (outer, inner) = (strategy(count), strategy(count / 4));
    let wide = |root: &mut SupervisorSpec, strategy| (root.intensity, root.strategy) = (Intensity::Unlimited, strategy);
    let children = (0..count).map(|n| permanent(&format!("w{n}"))).collect();
    match count % 3 {
        0 => {
            let pool = nested("pool", |_, pool| wide(pool, inner), children);
            tree(name, |root| wide(root, outer), vec![permanent("a"), pool])
        }
        _ => tree(name, |root| wide(root, outer), children),
    }
}

/// A tree like this one with one thing changed; the same where the change would not pass.
pub fn vary(rng: &mut SeededRng, spec: &TreeSpec) -> TreeSpec {
    let mut changed = spec.clone();
    vary_supervisor(rng, &mut changed.root, 3);
    checked(changed).unwrap_or_else(|| spec.clone())
}

fn checked(mut spec: TreeSpec) -> Option<TreeSpec> {
    match_significance(&mut spec.root);
    match_colocation(&mut spec.root, false);
    match_keep(&mut spec.root, false);
    spec.check().is_ok().then_some(spec)
}

/// Significant children fit their supervisor and their restart type, or are none.
fn match_significance(supervisor: &mut SupervisorSpec) {
    for child in &mut supervisor.children {
        let can = supervisor.auto_shutdown != AutoShutdown::Never && child.restart != Restart::Permanent;
        child.significant &= can;
        if let Work::Supervisor(below) = &mut child.work {
            match_significance(below);
        }
    }
}

/// What stays together does not spread.
fn match_colocation(supervisor: &mut SupervisorSpec, together: bool) {
    let together = together || supervisor.colocate;
    for child in &mut supervisor.children {
        match &mut child.work {
            Work::Supervisor(below) => match_colocation(below, together),
            Work::Process(process) if together => Arc::make_mut(process).place.spread = None,
            Work::Process(_) | Work::Pool(_) => {}
        }
    }
}

/// What may be unreachable stands alone.
fn match_keep(supervisor: &mut SupervisorSpec, together: bool) {
    let together = together || supervisor.colocate || supervisor.strategy.is_group();
    for child in &mut supervisor.children {
        match &mut child.work {
            Work::Supervisor(below) => match_keep(below, together),
            Work::Process(process) if together => Arc::make_mut(process).on_disconnect = OnDisconnect::Stop,
            Work::Process(_) | Work::Pool(_) => {}
        }
    }
}

fn draw_children(rng: &mut SeededRng, depth: usize, most: usize, prefix: &str) -> Vec<ChildSpec> {
    (0..1 + rng.below(most))
        .map(|n| draw_child(rng, depth, &format!("{prefix}{n}")))
        .collect()
}

fn draw_child(rng: &mut SeededRng, depth: usize, id: &str) -> ChildSpec {
    let mut child = if depth > 1 && rng.once_in(2) {
        let below = draw_children(rng, depth - 1, 3, "d");
        nested(id, |_, spec| edit_supervisor(rng, spec), below)
    } else {
        process(id, |_, spec| edit_process(rng, spec))
    };
    edit_child(rng, &mut child);
    child
}

fn edit_child(rng: &mut SeededRng, child: &mut ChildSpec) {
    child.restart = match rng.below(6) {
        0 => Restart::Temporary,
        1 | 2 => Restart::Transient,
        _ => Restart::Permanent,
    };
    child.significant = rng.once_in(2);
    child.backoff.base = Duration::from_millis([10, 50, 200][rng.below(3)]);
    child.backoff.cap = [Duration::from_millis(400), Duration::from_secs(1), LONGEST_DELAY][rng.below(3)];
    child.backoff.reset_after = Duration::from_secs(1 + rng.below(5) as u64);
}

fn edit_supervisor(rng: &mut SeededRng, spec: &mut SupervisorSpec) {
    spec.intensity = draw_intensity(rng);
    spec.auto_shutdown = match rng.below(6) {
        0 => AutoShutdown::AnySignificant,
        1 => AutoShutdown::AllSignificant,
        _ => AutoShutdown::Never,
    };
    spec.strategy = match rng.below(5) {
        0 | 1 => Strategy::OneForAll,
        2 => Strategy::RestForOne,
        _ => Strategy::OneForOne,
    };
    spec.colocate = rng.once_in(if spec.strategy.is_group() { 2 } else { 8 });
}

fn draw_intensity(rng: &mut SeededRng) -> Intensity {
    match rng.below(5) {
        0 => Intensity::Unlimited,
        1 => budget(0, 1),
        2 => budget(1, 5),
        3 => budget(2, 10),
        _ => budget(3, 30),
    }
}

fn edit_process(rng: &mut SeededRng, spec: &mut ProcessSpec) {
    if rng.once_in(4) {
        spec.intensity = Some(draw_intensity(rng));
    }
    spec.slots = 1 + u32::from(rng.once_in(4));
    if rng.once_in(4) {
        spec.on_exit = vec![draw_rule(rng)];
    }
    if rng.once_in(4) {
        spec.normal_exit = [3].into();
    }
    if rng.once_in(5) {
        spec.place.require.insert(draw_label(rng));
    }
    if rng.once_in(4) {
        spec.place.prefer.insert(draw_label(rng));
    }
    if rng.once_in(2) {
        spec.place.spread = Some("zone".into());
    }
    if rng.once_in(3) {
        spec.on_disconnect = OnDisconnect::Keep;
    }
}

fn draw_rule(rng: &mut SeededRng) -> ExitRule {
    let when = match rng.below(3) {
        0 => ExitMatch::Code(7),
        1 => ExitMatch::Code(1),
        _ => ExitMatch::Signal(Signal::KILL),
    };
    let actions = [
        ExitAction::Ignore,
        ExitAction::Restart,
        ExitAction::Stop,
        ExitAction::Escalate,
    ];
    ExitRule {
        when,
        action: actions[rng.below(4)],
    }
}

fn draw_label(rng: &mut SeededRng) -> Label {
    LABELS[rng.below(LABELS.len())].parse().expect("a label")
}

fn vary_supervisor(rng: &mut SeededRng, spec: &mut SupervisorSpec, depth: usize) {
    let at = rng.below(spec.children.len());
    match rng.below(11) {
        0 => spec.intensity = draw_intensity(rng),
        1 if spec.children.len() > 1 => _ = spec.children.remove(at),
        2 => {
            let id = format!("e{}", rng.below(3));
            if spec.children.iter().all(|child| child.id.as_str() != id) {
                spec.children.insert(at, draw_child(rng, depth, &id));
            }
        }
        3 => edit_child(rng, &mut spec.children[at]),
        4 => spec.children.rotate_left(1),
        5 => edit_supervisor(rng, spec),
        6 => spec.children[at].id = format!("e{}", rng.below(3)).parse().expect("a name"),
        7 => {
            spec.children[at].work = match spec.children[at].work.clone() {
                Work::Process(process) => {
                    let process = Arc::new(ProcessSpec {
                        intensity: None,
                        ..process.as_ref().clone()
                    });
                    Work::Pool(Pool {
                        count: 2,
                        intensity: draw_intensity(rng),
                        process,
                    })
                }
                Work::Pool(pool) => Work::Process(pool.process),
                supervisor @ Work::Supervisor(_) => supervisor,
            }
        }
        _ => match &mut spec.children[at].work {
            Work::Supervisor(below) => vary_supervisor(rng, below, depth.saturating_sub(1)),
            Work::Process(process) | Work::Pool(Pool { process, .. }) => {
                let process = Arc::make_mut(process);
                if rng.once_in(2) {
                    process.command.args.push("new".into());
                }
                edit_process(rng, process);
                process.shutdown = Shutdown::Grace(Duration::from_secs(1 + rng.below(5) as u64));
            }
        },
    }
}
