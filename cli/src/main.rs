//! Starts `pando`, the command line program of a cluster.
//!
//! ```text
//!   arguments ──► commands/<name>.rs ──► connection ──QUIC, mTLS──► a node
//!                     │        └──────── context: which cluster, as whom
//!                     ▼
//!                  output: data to standard output, the rest to standard error; exit: 0 to 4
//! ```
//!
//! This program makes no decisions about trees. The cluster applies the rules, and computes the reports that are shown
//! here.

// Only `dev` and `work` use some of the shared code. The build for Linux finds the code that nothing uses.
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

mod advice;
mod arguments;
mod command_files;
mod commands;
mod confinement;
mod connection;
mod context;
mod differences;
mod exit;
mod following;
mod help;
mod last_errors;
mod left_data;
mod message_ids;
mod message_text;
mod moving;
mod output;
mod platform;
mod program;
#[cfg(test)]
mod scripted_node;
mod sender;
mod spec_input;
mod stderr;
mod stopping;
mod terminal;
mod values;
mod waiting;

use std::process::ExitCode;

use pando_protocol::{human, timestamp};

use crate::arguments::Invocation;
use crate::exit::Failure;

fn main() -> ExitCode {
    let arguments = Invocation::of_process();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Failure::failed(anyhow::Error::new(error).context("cannot start")).report(),
    };
    match runtime.block_on(arguments.run()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
