//! The node's own log, and the variable `PANDO_LOG` that filters it.

use tracing_subscriber::filter::{Directive, LevelFilter};

/// The default filter. openraft would warn about each heartbeat that a voter misses, twenty times a second.
const DEFAULT: &str = "info,openraft=error,chunked_wal=warn,raft_log=warn,quinn=warn";

/// A word that begins like one of these is a module. Any other single word is meant as a level.
const MODULES: [&str; 6] = ["pando", "openraft", "chunked_wal", "raft_log", "quinn", "rustls"];

/// Starts writing the log to standard error. Calls `warn` for each part of `PANDO_LOG` that it ignores.
pub fn start(warn: impl Fn(String)) {
    let filter = filter(&std::env::var("PANDO_LOG").unwrap_or_default(), warn);
    let logging = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(false);
    // Otherwise a failed write is reported with `eprintln!`, which fails for the same reason and panics.
    logging.log_internal_errors(false).init();
}

/// Only a level replaces the default filter, so no other value can switch the log off.
fn filter(wanted: &str, warn: impl Fn(String)) -> String {
    let mut directives = vec![DEFAULT];
    for part in wanted.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let names_module = part.contains(['=', ':', '[']) || MODULES.iter().any(|module| part.starts_with(module));
        if part.parse::<LevelFilter>().is_ok() {
            directives[0] = part;
        } else if names_module && part.parse::<Directive>().is_ok() {
            directives.push(part);
        } else {
            warn(format!(
                "PANDO_LOG: {part:?} is ignored: expected error, warn, info, debug, trace, off or MODULE=LEVEL"
            ));
        }
    }
    directives.join(",")
}
