//! Parses the spec keys that a supervisor passes on to the processes below it.

use std::sync::Arc;

use pando_protocol::codec::{self, FRAME_LIMIT};
use pando_protocol::spec::{ChildSpec, Pool, ProcessSpec, TreeSpec, Work};

/// The most bytes in an encoded spec. The rest of a frame is for the request around it.
pub(super) const SPEC_BYTES: usize = FRAME_LIMIT - 1_024;
/// A spec below this size cannot exceed the memory that the codec allows for decoding it.
const SMALL_BYTES: usize = 64 << 10;

/// Explains why a valid spec does not fit into a request, if it does not.
pub(super) fn too_large(spec: &TreeSpec, inherited_bytes: usize) -> Option<String> {
    let sent = codec::encode::<SPEC_BYTES>(spec).and_then(|bytes| match bytes.len() {
        ..SMALL_BYTES => Ok(()),
        _ => codec::decode::<TreeSpec, SPEC_BYTES>(&bytes).map(drop),
    });
    if inherited_bytes <= SPEC_BYTES && sent.is_ok() {
        return None;
    }
    let advice = match inherited_bytes {
        0 => "split it into several trees",
        _ => {
            "each process gets its own copy of the env and the other defaults of its supervisors, so move shared \
              variables into an env_file, or split the tree"
        }
    };
    Some(format!(
        "the spec is too large for a request of {} MiB: {advice}",
        FRAME_LIMIT >> 20
    ))
}

/// Applies a supervisor's defaults to all processes below it that do not set these keys themselves. `copied`
/// counts the bytes. The copying ends once the spec is too large, so that a small file cannot use up the memory.
pub(super) fn inherit(children: &mut [ChildSpec], defaults: &ProcessSpec, copied: &mut usize) {
    let ProcessSpec {
        env,
        env_files,
        variable_files,
        cwd,
        run_as,
        ..
    } = defaults;
    if env.is_empty() && env_files.is_empty() && variable_files.is_empty() && cwd.is_none() && run_as.is_none() {
        return;
    }
    for child in children {
        match &mut child.work {
            _ if *copied > SPEC_BYTES => return,
            Work::Supervisor(below) => inherit(&mut below.children, defaults, copied),
            Work::Process(process) | Work::Pool(Pool { process, .. }) => {
                let before = size(process);
                complete(Arc::make_mut(process), defaults);
                *copied += size(process).saturating_sub(before);
            }
        }
    }
}

fn complete(process: &mut ProcessSpec, defaults: &ProcessSpec) {
    let is_unset =
        |(name, _): &(&String, &String)| !process.env.contains_key(*name) && !process.env_files.contains_key(*name);
    let [values, files] = [&defaults.env, &defaults.env_files].map(|all| {
        Vec::from_iter(
            all.iter()
                .filter(is_unset)
                .map(|(name, value)| (name.clone(), value.clone())),
        )
    });
    process.env.extend(values);
    process.env_files.extend(files);
    process.variable_files = defaults
        .variable_files
        .iter()
        .chain(&process.variable_files)
        .cloned()
        .collect();
    process.cwd = process.cwd.take().or_else(|| defaults.cwd.clone());
    // Inherit the supervisor's Unix user and group only if the child sets no user. A child with a user of its own must
    // not get the group that was meant for the supervisor's user.
    if let Some(default) = defaults.run_as.as_deref()
        && let own = process.run_as.get_or_insert_default()
        && own.user.is_none()
    {
        own.user = default.user.clone();
        own.group = own.group.take().or_else(|| default.group.clone());
    }
}

/// The encoded size of the keys that a process can inherit.
fn size(process: &ProcessSpec) -> usize {
    let ProcessSpec {
        env,
        env_files,
        variable_files,
        cwd,
        run_as,
        ..
    } = process;
    codec::encoded_length(&(env, env_files, variable_files, cwd, run_as)).unwrap_or_default()
}
