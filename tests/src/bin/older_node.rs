//! Builds a `pando-node` that knows only the rules of the previous release.

use std::process::ExitCode;

fn main() -> ExitCode {
    pando_node::program::main(pando_protocol::added::OLDEST_LIVE_RULES)
}
