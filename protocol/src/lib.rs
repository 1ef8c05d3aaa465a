//! Defines the types that Pando's processes exchange and store, and the libraries that use them.
//!
//! The source has one folder for each of four subjects:
//!
//! | Folder | Feature | Subject |
//! | --- | --- | --- |
//! | `types` | none | Names, specs, requests and answers, and the one codec for the network and the disk |
//! | `spec_file` | `spec-files` | Reading and writing specs as TOML and JSON, and cron expressions |
//! | `client` | `client` | Certificates, QUIC with mutual TLS, the client of a cluster, and backup files |
//! | `worker` | `worker` | The libraries with which a child handles messages and sends them through its node |
//!
//! ```text
//!   spec_file     client     worker
//!       └───────────┼──────────┘
//!                   ▼
//!                 types
//! ```
//!
//! `spec_file`, `client` and `worker` import only `types`. The feature `json` adds the JSON of the command line and the
//! HTTP API, and the feature `golden` is for tests. The replicated state machine is in `pando-supervision`, and nothing
//! here starts a process.
//!
//! The public module paths must stay stable, and do not show these folders. For example, `types::spec` is exported as
//! [`spec`]. Code in this crate imports an item from the module that defines it.

#[cfg(feature = "client")]
pub mod client;
#[cfg(feature = "spec-files")]
pub mod spec_file;
mod types;
#[cfg(feature = "worker")]
pub mod worker;

#[cfg(any(test, feature = "golden"))]
pub use self::types::golden;
#[cfg(feature = "json")]
pub use self::types::json;
pub use self::types::{
    added, asking, cause, codec, deploy, disk, files, fixed_texts, handover, health, human, ids, input, job, keyed,
    left_data, live, logs, mail, message, on_demand, operation, package, pauses, problem, readiness, rejection, role,
    safe_text, schedule, sentences, service, session, spec, task_streams, timestamp, token, trouble, variable_file,
    view,
};

pub mod backup {
    //! The records of a backup and the steps that restore it. The feature `client` adds the backup file.
    //! See `docs/backups.md`.

    #[cfg(feature = "client")]
    pub use crate::client::backup::{file, restore, writer};
    pub use crate::types::backup::*;
}

#[cfg(feature = "worker")]
pub mod child {
    //! Lets a child send messages and ask for replies through its own node, without an address or a token.
    //! Begin with [`NodeClient`]. See `docs/mailboxes.md#send-from-a-child`.

    pub use crate::worker::child::*;
}

#[cfg(feature = "client")]
#[doc(hidden)]
pub mod confined_peers {
    //! Keeps confined children away from the sockets of Pando. Only its own programs need this.

    pub use crate::client::confined_peers::*;
}

#[cfg(feature = "spec-files")]
pub mod cron {
    //! Computes the times of a cron expression in a time zone.

    pub use crate::spec_file::cron::*;
}

#[cfg(feature = "client")]
pub mod page {
    //! Requests for the web page, and their translation from and to HTTP.

    pub use crate::client::page::*;
}

#[cfg(feature = "client")]
pub mod replace {
    //! Replaces a small file atomically.

    pub use crate::client::replace::*;
}
