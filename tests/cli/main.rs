//! Tests the command line against real nodes: its output, the names of JSON fields, and exit codes.

use pando_tests::commands::{Ran, TREE, apply_with_mailboxes, one_node, pando, spec_file};

mod addresses;
#[path = "../outside/auto_traits.rs"]
mod auto_traits;
mod backups;
mod bank;
mod confinement;
mod containers;
mod contexts;
mod dev;
mod dns;
mod edition_2;
mod exec;
mod exit_codes;
mod failed_messages;
mod from_child;
mod habits;
mod handover;
mod hangs;
mod health_checks;
mod health_words;
mod homes;
mod http;
mod init;
mod interruptions;
mod jobs;
mod keys;
mod left_data;
#[path = "../outside/literals.rs"]
mod literals;
mod node_flags;
mod node_upgrade;
mod on_demand;
mod pipelines;
mod planned_stops;
mod policies;
mod registry;
mod released;
mod results;
mod roles;
mod service_clients;
mod setup;
mod site_upgrade;
mod sleep;
mod task_streams;
mod teams;
mod top;
mod unrestarted;
mod users;
mod waits;
mod work;
mod work_by_id;
