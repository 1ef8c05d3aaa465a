//! The keys that a supervisor passes on to the processes below it.

use std::sync::Arc;

use crate::types::spec::{ChildSpec, Pool, ProcessSpec, Work};

/// Applies a supervisor's defaults to all processes below it that do not set these keys themselves.
pub(super) fn inherit(children: &mut [ChildSpec], defaults: &ProcessSpec) {
    let ProcessSpec { env, env_files, variable_files, cwd, run_as, .. } = defaults;
    if env.is_empty() && env_files.is_empty() && variable_files.is_empty() && cwd.is_none() && run_as.is_none() {
        return;
    }
    for child in children {
        match &mut child.work {
            Work::Supervisor(below) => inherit(&mut below.children, defaults),
            Work::Process(process) | Work::Pool(Pool { process, .. }) => complete(Arc::make_mut(process), defaults),
        }
    }
}

fn complete(process: &mut ProcessSpec, defaults: &ProcessSpec) {
    let is_unset =
        |(name, _): &(&String, &String)| !process.env.contains_key(*name) && !process.env_files.contains_key(*name);
    let [values, files] = [&defaults.env, &defaults.env_files]
        .map(|all| Vec::from_iter(all.iter().filter(is_unset).map(|(name, value)| (name.clone(), value.clone()))));
    process.env.extend(values);
    process.env_files.extend(files);
    process.variable_files = defaults.variable_files.iter().chain(&process.variable_files).cloned().collect();
    process.cwd = process.cwd.take().or_else(|| defaults.cwd.clone());
    // Inherit the supervisor's Unix user and group only if the child sets no user. A child with a user of its own must
    // not get the group that was meant for the supervisor's user.
    if let Some(default) = defaults.run_as.as_deref()
        && let own = process.run_as.get_or_insert_default()
        && own.user.is_none()
    {
        (own.user, own.group) = (default.user.clone(), own.group.take().or_else(|| default.group.clone()));
    }
}
