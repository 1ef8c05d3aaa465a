//! Resolves the host names of nodes. If a lookup fails or is slow, the last answer for that name counts.
//!
//! An outdated address does no harm, because each connection checks the certificate of the node that it reaches.

mod hosts_file;
mod upkeep;

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pando_client::quic::DialError;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

pub use self::upkeep::keep;

/// The limit for a caller that has none of its own. The lookup goes on afterwards, and serves the next caller.
pub(super) const LOOKUP_LIMIT: Duration = Duration::from_secs(2);
/// If a name has had an answer, callers wait only this long for a new one. That leaves most of a dial's time to connect.
const PATIENCE: Duration = Duration::from_millis(100);

/// A process has one resolver. Simulated nodes have numeric addresses, so they share nothing through this.
static HOSTS: Mutex<BTreeMap<String, Host>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Host {
    /// The last answer, with the port 0.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup has failed.
    error: Option<String>,
    /// The newest lookup. Callers share one that is under way, so a silent resolver holds only one thread for each name.
    lookup: Option<Lookup>,
}

#[derive(Clone)]
struct Lookup {
    began: Instant,
    /// This channel closes at the end of the lookup.
    running: watch::Receiver<()>,
}

/// The addresses of `host:port`. This fails only if the name has never had an answer, and gets none within `limit`.
pub async fn resolve(address: &str, limit: Duration) -> Result<Vec<SocketAddr>, DialError> {
    if let Ok(numeric) = address.parse() {
        return Ok(vec![numeric]);
    }
    let unresolved = |why: String| DialError::Unresolved {
        address: address.to_owned(),
        why,
    };
    let Some((name, Ok(port))) = address.rsplit_once(':').map(|(name, port)| (name, port.parse())) else {
        return Err(unresolved("it has no port".into()));
    };
    let (mut lookup, is_known) = join_lookup(name);
    let end = if is_known {
        lookup.began + PATIENCE
    } else {
        Instant::now() + limit
    };
    _ = timeout_at(end, lookup.running.changed()).await;

    let mut hosts = hosts();
    let host = hosts.entry(name.to_owned()).or_default();
    if host.addresses.is_empty() {
        return Err(unresolved(
            host.error
                .clone()
                .unwrap_or_else(|| format!("no answer within {limit:.1?}")),
        ));
    }
    let mut addresses = host.addresses.clone();
    for address in &mut addresses {
        address.set_port(port);
    }
    Ok(addresses)
}

/// Begins a lookup, unless one is under way. It also returns whether the name has had an answer.
#[expect(clippy::disallowed_methods, reason = "starts a thread of its own")]
fn join_lookup(name: &str) -> (Lookup, bool) {
    let mut hosts = hosts();
    let host = hosts.entry(name.to_owned()).or_default();
    let is_known = !host.addresses.is_empty();
    if let Some(lookup) = &host.lookup
        && lookup.running.has_changed().is_ok()
    {
        return (lookup.clone(), is_known);
    }
    let (sender, running) = watch::channel(());
    let lookup = Lookup {
        began: Instant::now(),
        running,
    };
    host.lookup = Some(lookup.clone());
    drop(hosts);
    let owned = name.to_owned();
    let thread = std::thread::Builder::new().name("pando-lookup".into()).spawn(move || {
        record(&owned, (owned.as_str(), 0).to_socket_addrs().map(Vec::from_iter));
        drop(sender);
    });
    if let Err(error) = thread {
        record(name, Err(error));
    }
    (lookup, is_known)
}

fn record(name: &str, answer: io::Result<Vec<SocketAddr>>) {
    let mut hosts = hosts();
    let host = hosts.entry(name.to_owned()).or_default();
    match answer {
        Ok(addresses) => {
            host.addresses = addresses;
            host.error = None;
        }
        Err(error) => {
            if host.error.is_none() && !host.addresses.is_empty() {
                tracing::warn!(host = name, %error, "a host name cannot be resolved, so this node uses its last address");
            }
            host.error = Some(error.to_string());
        }
    }
}

fn hosts() -> MutexGuard<'static, BTreeMap<String, Host>> {
    HOSTS.lock().unwrap_or_else(PoisonError::into_inner)
}
