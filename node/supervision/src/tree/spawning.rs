//! Spawns and despawns the children of a template. Neither operation visits the other children of the template.

use std::sync::Arc;

use pando_protocol::ids::{ChildId, Path};
use pando_protocol::message::{Difference, DifferenceKind};
use pando_protocol::on_demand::{MAX_VALUE_BYTES, OnDemandChange, ParameterValues, Parameters};
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::{ChildSpec, Pool, Work};

use crate::command::EventKind;
use crate::state::cluster::{Cluster, Member};
use crate::state::queries::is_to_run;
use crate::state::transition::Transition;
use crate::tree::isolation::start_if_wanted;
use crate::tree::operators::{has_failed, known};
use crate::tree::rollouts::leave_rollout;
use crate::tree::specs::ensure_room_for;

impl Transition<'_> {
    pub fn change_on_demand(&mut self, change: &OnDemandChange) -> Result<Vec<Difference>, Rejection> {
        match change {
            OnDemandChange::Spawn(child, values) => self.spawn(child, values),
            OnDemandChange::Despawn(child) => self.despawn(child),
            OnDemandChange::RenewTask(tree) => self.renew_task(tree).map(|()| Vec::new()),
        }
    }

    fn spawn(&mut self, path: &Path, values: &ParameterValues) -> Result<Vec<Difference>, Rejection> {
        let parent = path.parent().unwrap_or_else(|| path.clone());
        let (template, Pool { count, process, .. }) = open_template(&self.cluster, &parent)?;
        if let Some(why) = process
            .parameters()
            .and_then(|parameters| mistake_in(values, parameters))
        {
            return Err(Rejection::BadRequest(format!("{path} was not spawned: {why}")));
        }
        if self.cluster.member(path).is_some() {
            return ensure_same(&self.cluster, path, values).map(|()| Vec::new());
        }
        if self
            .cluster
            .supervisor(&parent)
            .is_some_and(|supervisor| supervisor.children.len() >= *count as usize)
        {
            let why =
                format!("has reached max_children = {count}: end a child with `pando despawn`, or raise that key");
            return Err(Rejection::WrongState { path: parent, why });
        }
        ensure_room_for(&self.cluster, 1)?;
        let id: ChildId = path
            .name()
            .parse()
            .unwrap_or_else(|_| unreachable!("a path consists of legal names"));
        let child = ChildSpec {
            id,
            work: Work::Process(process.clone()),
            ..*template
        };
        self.cluster
            .records()
            .spawned
            .insert(path.clone(), Arc::new(values.clone()));
        self.add_spawned(path, child);
        Ok(vec![Difference::new(path.clone(), DifferenceKind::Added)])
    }

    /// Adds a child to the template above `path`, and starts it.
    pub fn add_spawned(&mut self, path: &Path, child: ChildSpec) {
        self.put_child(path, &child);
        path.parent()
            .into_iter()
            .for_each(|parent| self.supervisor(&parent).children.push(child.id.clone()));
        self.event(EventKind::ChildSpawned, Some(path), None, format!("{path} was spawned"));
        start_if_wanted(self, path);
    }

    fn despawn(&mut self, path: &Path) -> Result<Vec<Difference>, Rejection> {
        if !path
            .parent()
            .and_then(|parent| self.cluster.member(&parent))
            .is_some_and(Member::is_template)
        {
            known(&self.cluster, path)?;
            let why = format!("is not a spawned child: remove it from its spec, or stop it with `pando stop {path}`");
            return Err(Rejection::WrongState {
                path: path.clone(),
                why,
            });
        }
        path.parent()
            .map_or(Ok(()), |parent| refuse_every_node(&self.cluster, &parent))?;
        if self.cluster.member(path).is_none_or(|member| member.removed) {
            return Ok(Vec::new());
        }
        self.event(
            EventKind::RemovalRequested,
            Some(path),
            None,
            format!("{path} is being despawned"),
        );
        leave_rollout(self, path);
        self.remove(path, None);
        Ok(vec![Difference::new(path.clone(), DifferenceKind::Removed)])
    }

    /// Cleans up after a spawned child that is being removed. This drops its parameter values and its entry in a
    /// rolling update, and reports that it is gone.
    pub fn forget_spawned(&mut self, path: &Path) {
        self.cluster.records().spawned.remove(path);
        leave_rollout(self, path);
        self.event(EventKind::ChildGone, Some(path), None, format!("{path} is gone"));
    }
}

/// Returns the template at `path` if it accepts new children. A template that is only restarting accepts them, and
/// starts them when it is up again.
fn open_template<'c>(cluster: &'c Cluster, path: &Path) -> Result<(&'c ChildSpec, &'c Pool), Rejection> {
    known(cluster, path)?;
    refuse_every_node(cluster, path)?;
    let why = match cluster
        .child_spec(path)
        .and_then(|child| Some((child, child.template()?)))
    {
        Some(found) if is_to_run(cluster, path) && !has_failed(cluster, &Path::root(&path.tree())) => return Ok(found),
        Some(_) => format!("is down, so it cannot start a child: `pando explain {path}` says why"),
        None => "is not a template: only a child with the key max_children can spawn children".into(),
    };
    Err(Rejection::WrongState {
        path: path.clone(),
        why,
    })
}

fn refuse_every_node(cluster: &Cluster, template: &Path) -> Result<(), Rejection> {
    if !cluster.index.links.on_every_node.contains(template) {
        return Ok(());
    }
    let why = "has one child on every node: choose the nodes with place.require, or use `pando stop`".into();
    Err(Rejection::WrongState {
        path: template.clone(),
        why,
    })
}

fn ensure_same(cluster: &Cluster, path: &Path, values: &ParameterValues) -> Result<(), Rejection> {
    known(cluster, path)?;
    if cluster
        .spawned
        .of
        .get(path)
        .map_or(values.is_empty(), |known| **known == *values)
    {
        return Ok(());
    }
    let why = format!("exists with other values: choose another name, or run `pando despawn {path} --wait` first");
    Err(Rejection::WrongState {
        path: path.clone(),
        why,
    })
}

/// Describes the first mistake in the values for a template's parameters. The text never contains a value, because that
/// may be a secret.
fn mistake_in(values: &ParameterValues, parameters: &Parameters) -> Option<String> {
    let bytes: usize = values.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > MAX_VALUE_BYTES {
        return Some(format!(
            "its values take {bytes} bytes, and at most {MAX_VALUE_BYTES} are allowed"
        ));
    }
    if let Some(name) = values.keys().find(|name| !parameters.contains_key(*name)) {
        let known = parameters.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        return Some(format!(
            "\"{}\" is not among the parameters of its template: [{known}]",
            name.escape_default()
        ));
    }
    if let Some((name, _)) = values.iter().find(|(_, value)| value.contains('\0')) {
        return Some(format!("the value of {name} contains a NUL character"));
    }
    let (missing, _) = parameters
        .iter()
        .find(|(name, default)| default.is_none() && !values.contains_key(*name))?;
    Some(format!(
        "the parameter {missing} needs a value: add --set {missing}=VALUE"
    ))
}
