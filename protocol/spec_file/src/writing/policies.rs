//! Writes the keys whose defaults depend on a member's place in its tree.
//! If a stored spec does not set such a key, the value that this means is written out.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::super::defaults;
use super::members::{Keys, changed, table, texts, time, word};
use pando_protocol::ids::Path;
use pando_protocol::spec::{Recover, ScheduleSpec, SupervisorSpec, TreeSpec, UpdatePolicy, WhenSpent, Work};

/// What a whole tree means for the defaults of its members.
pub(super) struct TreeContext<'s> {
    spec: &'s TreeSpec,
    /// The members that a child names in `after`.
    awaited: BTreeSet<&'s Path>,
    /// The supervisors whose processes restart or move together.
    binding: BTreeSet<Path>,
    /// The members that get their `when_spent` by default.
    usual_when_spent: BTreeSet<Path>,
}

impl<'s> TreeContext<'s> {
    pub fn of(spec: &'s TreeSpec) -> Self {
        let binds = |supervisor: &SupervisorSpec| supervisor.colocate || supervisor.strategy.is_group();
        let mut binding = BTreeSet::from_iter(binds(&spec.root).then(|| Path::root(&spec.name)));
        for (path, child) in spec.children() {
            let is_bound = path.parent().is_some_and(|parent| binding.contains(&parent));
            if matches!(&child.work, Work::Supervisor(below) if is_bound || binds(below)) {
                binding.insert(path);
            }
        }
        Self {
            spec,
            awaited: spec.policies.after.values().flatten().collect(),
            binding,
            usual_when_spent: with_usual_when_spent(spec),
        }
    }

    pub fn is_awaited(&self, at: &Path) -> bool {
        self.awaited.contains(at)
    }

    pub fn is_bound(&self, at: &Path) -> bool {
        at.parent().is_some_and(|parent| self.binding.contains(&parent))
    }

    pub fn schedules(&self, at: &Path) -> &[ScheduleSpec] {
        self.spec.policies.schedules.get(at).map_or(&[], Vec::as_slice)
    }

    /// The keys `update`, `after`, `when_spent` and `recover` of a member. The root has no `work`.
    pub fn policies(&self, at: &Path, work: Option<&Work>) -> Keys {
        vec![
            ("update", self.update(at, work)),
            ("after", texts(self.spec.policies.after.get(at).into_iter().flatten())),
            ("when_spent", self.when_spent(at)),
            ("recover", self.recover(at)),
        ]
    }

    fn update(&self, at: &Path, work: Option<&Work>) -> Value {
        let policies = &self.spec.policies;
        let usual = match (work, at.parent()) {
            (Some(Work::Pool(pool)), Some(parent)) if !policies.decides_update(&parent) => {
                defaults::update_of_pool(&pool.process)
            }
            _ => None,
        };
        match policies.update.get(at) {
            Some(policy) if usual == Some(*policy) => Value::Null,
            Some(policy) => table(changed(pace(*policy), &pace(defaults::update()))),
            None if usual.is_some() || policies.no_update.contains(at) => false.into(),
            None => Value::Null,
        }
    }

    fn when_spent(&self, at: &Path) -> Value {
        match self.spec.policies.when_spent.get(at) {
            _ if self.usual_when_spent.contains(at) => Value::Null,
            Some(policy) => word(policy),
            None if at.depth() == 1 && !self.spec.root.strategy.is_group() => word(WhenSpent::Escalate),
            None => Value::Null,
        }
    }

    fn recover(&self, at: &Path) -> Value {
        let is_root = at.depth() == 1;
        match self.spec.policies.recover.get(at) {
            None if !is_root => Value::Null,
            None | Some(Recover::Never) => "never".into(),
            Some(Recover::After(pace)) if is_root && *pace == defaults::recovery() => Value::Null,
            Some(Recover::After(pace)) => {
                let mut keys =
                    json!({ "base": time(pace.base), "cap": time(pace.cap), "healthy_for": time(pace.healthy_for) });
                if !pace.one_start {
                    keys["one_start"] = false.into();
                }
                keys
            }
        }
    }
}

fn pace(policy: UpdatePolicy) -> Keys {
    let UpdatePolicy {
        at_once,
        healthy_for,
        within,
        otherwise,
        extra,
        resume,
    } = policy;
    vec![
        ("at_once", at_once.into()),
        ("otherwise", word(otherwise)),
        ("extra", extra.into()),
        ("resume", resume.into()),
        ("healthy_for", time(healthy_for)),
        ("within", time(within)),
    ]
}

/// By default, the root has `"hold"`, its children have no value, and all deeper members have `"escalate"`. A written
/// value ends that for everything below it. So a member can do without the key only if the deeper members that this
/// leaves uncovered all have a value.
fn with_usual_when_spent(spec: &TreeSpec) -> BTreeSet<Path> {
    let values = &spec.policies.when_spent;
    let children_have_values = |at: &Path, work: &Work| match work {
        Work::Supervisor(below) => below.children.iter().all(|one| values.contains_key(&at.child(&one.id))),
        Work::Process(_) | Work::Pool(_) => true,
    };
    let root = Path::root(&spec.name);
    let is_root_usual = !spec.root.strategy.is_group()
        && values.get(&root) == Some(&WhenSpent::Hold)
        && spec.root.children.iter().all(|child| {
            let path = root.child(&child.id);
            values.contains_key(&path) || children_have_values(&path, &child.work)
        });
    let mut usual = BTreeSet::from_iter(is_root_usual.then_some(root));
    for (path, child) in spec.children() {
        let usual_value = (path.depth() > 2).then_some(&WhenSpent::Escalate);
        if path.parent().is_some_and(|parent| usual.contains(&parent))
            && values.get(&path) == usual_value
            && children_have_values(&path, &child.work)
        {
            usual.insert(path);
        }
    }
    usual
}
