//! Builds a `pando-node` that knows only the first version of the rules.
//! A cluster of such nodes refuses mailboxes and pools until the last of its voters is replaced.

use std::process::ExitCode;

fn main() -> ExitCode {
    pando_node::program::main(1)
}
