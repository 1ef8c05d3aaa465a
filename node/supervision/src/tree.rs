//! Supervision trees: specs, supervisors, restart strategies and the commands of operators.

pub mod archives;
mod cron_jobs;
pub(crate) mod dependencies;
pub(crate) mod diff;
pub(crate) mod ended_on_purpose;
pub mod escalation;
mod exec;
mod good_specs;
mod handover;
pub(crate) mod isolation;
pub(crate) mod jobs;
pub(crate) mod left_data;
pub(crate) mod operators;
mod recovery;
pub mod revert;
mod reverted_jobs;
mod rollout_plan;
pub(crate) mod rollouts;
mod spares;
mod spawning;
pub mod specs;
pub(crate) mod stopping;
pub(crate) mod strategies;
pub(crate) mod supervisors;
mod tasks;
mod turns;
mod updates;
