//! The rules as short stories, one file a subject.

#[path = "supervision/access.rs"]
mod access;
#[path = "supervision/backups.rs"]
mod backups;
#[path = "supervision/busy_clusters.rs"]
mod busy_clusters;
#[path = "supervision/cases.rs"]
mod cases;
#[path = "supervision/client_replies.rs"]
mod client_replies;
#[path = "supervision/damaged_states.rs"]
mod damaged_states;
#[path = "supervision/departures.rs"]
mod departures;
#[path = "supervision/dependencies.rs"]
mod dependencies;
#[path = "supervision/determinism.rs"]
mod determinism;
#[path = "supervision/endings.rs"]
mod endings;
#[path = "supervision/event_log.rs"]
mod event_log;
#[path = "supervision/groups.rs"]
mod groups;
#[cfg(feature = "probes")]
#[path = "supervision/growth.rs"]
mod growth;
#[path = "supervision/intensity.rs"]
mod intensity;
#[path = "supervision/isolation.rs"]
mod isolation;
#[path = "supervision/jobs.rs"]
mod jobs;
#[cfg(feature = "probes")]
#[path = "supervision/large_groups.rs"]
mod large_groups;
#[path = "supervision/limits.rs"]
mod limits;
#[path = "supervision/liveness.rs"]
mod liveness;
#[path = "supervision/long_lives.rs"]
mod long_lives;
#[path = "supervision/mail_blame.rs"]
mod mail_blame;
#[path = "supervision/mail_bounds.rs"]
mod mail_bounds;
#[path = "supervision/mail_cases.rs"]
mod mail_cases;
#[path = "supervision/mail_failures.rs"]
mod mail_failures;
#[path = "supervision/mail_ids.rs"]
mod mail_ids;
#[path = "supervision/mailboxes.rs"]
mod mailboxes;
#[cfg(feature = "probes")]
#[path = "supervision/many_children.rs"]
mod many_children;
#[path = "supervision/nodes.rs"]
mod nodes;
#[path = "supervision/number_maps.rs"]
mod number_maps;
#[path = "supervision/on_demand.rs"]
mod on_demand;
#[path = "supervision/operators.rs"]
mod operators;
#[path = "supervision/outages.rs"]
mod outages;
#[path = "supervision/placement.rs"]
mod placement;
#[path = "supervision/properties.rs"]
mod properties;
#[path = "supervision/recorded_logs.rs"]
mod recorded_logs;
#[path = "supervision/reports.rs"]
mod reports;
#[path = "supervision/rolling_updates.rs"]
mod rolling_updates;
#[path = "supervision/runner_plans.rs"]
mod runner_plans;
#[path = "supervision/schedules.rs"]
mod schedules;
#[path = "supervision/snapshot_parts.rs"]
mod snapshot_parts;
#[path = "supervision/specs.rs"]
mod specs;
#[path = "supervision/supervisors.rs"]
mod supervisors;
#[path = "supervision/suspects.rs"]
mod suspects;
#[path = "supervision/unreachable.rs"]
mod unreachable;
#[path = "supervision/updates.rs"]
mod updates;
#[path = "supervision/ways_back.rs"]
mod ways_back;
#[path = "supervision/words.rs"]
mod words;
