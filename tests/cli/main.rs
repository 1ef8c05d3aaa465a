//! The command line against real nodes: what goes to standard output, the names of JSON fields, and exit codes.

use pando_tests::commands::{Ran, TREE, apply_with_mailboxes, one_node, pando, spec_file};

mod addresses;
mod backups;
mod bank;
mod containers;
mod dev;
mod dns;
mod edition_2;
mod exec;
mod exit_codes;
mod failed_messages;
mod from_child;
mod handover;
mod health_checks;
mod homes;
mod http;
mod interruptions;
mod jobs;
mod keys;
mod left_data;
#[path = "../outside/literals.rs"]
mod literals;
mod node_flags;
mod node_upgrade;
mod on_demand;
mod policies;
mod released;
mod roles;
mod service_clients;
mod setup;
mod task_streams;
mod teams;
mod top;
mod users;
mod work;
