//! Builds the current node a second time, for tests of upgrades. With the feature `traces`, it can send traces.

use std::process::ExitCode;

fn main() -> ExitCode {
    pando_node::program::main(pando_supervision::RULES)
}
