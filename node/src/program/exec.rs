//! Replaces the program of the node with `exec` during a handover.
//! The state is in a file in memory, which an environment variable names.

use std::convert::Infallible;
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use pando_node_api::handlers::program_switch;
use pando_node_guard::sys;
use pando_node_host::handover::{HANDOVER_VERSION, InheritedDescriptors};
use pando_protocol::codec::{self, ANSWER_LIMIT};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::Rlimit;
use serde::{Deserialize, Serialize};

use crate::handover::{Handover, Inheritance};
use crate::logging;

/// Its value is the version of the handover, a colon, and the descriptor of the file.
const VARIABLE: &str = "PANDO_HANDOVER";

/// The content of the file that carries a handover.
#[derive(Serialize, Deserialize)]
pub struct Envelope {
    record: Vec<u8>,
    descriptors: Vec<RawFd>,
    /// The limit of open files with which the process has started. A later guard passes it on to the children.
    open_files: Option<u64>,
    failure: Option<String>,
}

/// Becomes the installed program. If that cannot be started, the running program takes over from itself.
pub fn hand_over(Handover { record, descriptors }: Handover, open_files: Rlimit) -> Result<Infallible> {
    let mut envelope = Envelope {
        record,
        descriptors: Vec::new(),
        open_files: open_files.current,
        failure: None,
    };
    for descriptor in descriptors.iter() {
        fcntl_setfd(descriptor, FdFlags::empty())?;
        envelope.descriptors.push(descriptor.as_raw_fd());
    }
    tracing::info!("starting the installed program");
    let Err(error) = exec(&mut program_switch::installed("run"), &envelope);
    tracing::error!(%error, "the installed program cannot be started, so the running one continues");
    envelope.failure = Some(format!(
        "it keeps its old program, because the new one cannot be started: {error}; install it again"
    ));
    let mut args = std::env::args_os();
    exec(
        Command::new("/proc/self/exe")
            .arg0(args.next().unwrap_or_default())
            .args(args),
        &envelope,
    )
}

fn exec(command: &mut Command, envelope: &Envelope) -> Result<Infallible> {
    let mut file = File::from(memfd_create("pando-handover", MemfdFlags::empty())?);
    file.write_all(&codec::encode::<ANSWER_LIMIT>(envelope)?)?;
    file.rewind()?;
    logging::flush();
    let error = command
        .env(VARIABLE, format!("{HANDOVER_VERSION}:{}", file.as_raw_fd()))
        .exec();
    // The attempt has restored the default action, which ends the process.
    sys::ignore_signals(&[rustix::process::Signal::PIPE.as_raw()]);
    Err(error.into())
}

/// Takes what the previous program has handed over, if anything. Call this before any other thread exists.
pub fn inherit(open_files: &mut Rlimit) -> Result<Option<Inheritance>> {
    let Some(value) = sys::take_variable(VARIABLE) else {
        return Ok(None);
    };
    let (version, file) = value
        .split_once(':')
        .with_context(|| format!("{VARIABLE} is internal: unset it"))?;
    ensure!(
        version.parse() == Ok(HANDOVER_VERSION),
        "the handover has version {version}, but this program knows version {HANDOVER_VERSION}"
    );
    let mut bytes = Vec::new();
    File::from(sys::inherit_descriptor(file.parse()?)?).read_to_end(&mut bytes)?;
    let envelope = codec::decode::<Envelope, ANSWER_LIMIT>(&bytes)?;
    let mut descriptors = InheritedDescriptors::default();
    for number in envelope.descriptors {
        descriptors.0.insert(number, sys::inherit_descriptor(number)?);
    }
    if envelope.failure.is_some() {
        // The kernel has named this process after /proc/self/exe.
        _ = rustix::thread::set_name(c"pando-node");
    }
    open_files.current = envelope.open_files;
    Inheritance::new(&envelope.record, descriptors, envelope.failure).map(Some)
}
