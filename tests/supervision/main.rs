//! The rules as short stories, one file a subject.

mod access;
mod backups;
mod busy_clusters;
mod cases;
mod client_replies;
mod damaged_states;
mod departures;
mod dependencies;
mod determinism;
mod endings;
mod event_log;
mod groups;
#[cfg(feature = "probes")]
mod growth;
mod intensity;
mod isolation;
mod jobs;
mod keys;
#[cfg(feature = "probes")]
mod large_groups;
mod limits;
mod liveness;
mod long_lives;
mod mail_backlog;
mod mail_blame;
mod mail_bounds;
mod mail_cases;
mod mail_failures;
mod mail_ids;
mod mailboxes;
#[cfg(feature = "probes")]
mod many_children;
mod nodes;
mod number_maps;
mod on_demand;
mod operators;
mod outages;
mod placement;
mod planned_work;
mod properties;
mod random_mail;
mod recorded_logs;
mod reports;
mod rolling_updates;
mod runner_plans;
mod schedules;
mod snapshot_parts;
mod specs;
mod supervisors;
mod suspects;
mod unreachable;
mod updates;
mod ways_back;
mod words;
