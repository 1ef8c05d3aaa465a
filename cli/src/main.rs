//! The `pando` program: the command line of a cluster.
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

mod advice;
mod arguments;
mod commands;
mod connection;
mod context;
mod differences;
mod exit;
mod following;
mod help;
mod left_data;
mod message_text;
mod moving;
mod output;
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

use clap::{CommandFactory, FromArgMatches};
use pando_protocol::{human, timestamp};

use crate::arguments::CommandLine;
use crate::exit::Failure;

fn main() -> ExitCode {
    let mut command = help::complete(CommandLine::command());
    let arguments = CommandLine::from_arg_matches_mut(&mut command.get_matches_mut());
    let arguments = arguments.unwrap_or_else(|error| error.format(&mut command).exit());
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Failure::failed(anyhow::Error::new(error).context("cannot start")).report(),
    };
    match runtime.block_on(arguments.run()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
