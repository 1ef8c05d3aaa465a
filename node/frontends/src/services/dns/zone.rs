//! Defines the records of the zone `pando`. A name is a path read backwards: `/shop/web` is `web.shop.pando`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use hickory_proto::rr::RecordType::{self, A, AAAA, ANY, NS, SOA, SRV};
use pando_node_api::{Api, Caller};
use pando_node_host::transport::host_names;
use pando_protocol::ids::{ChildId, Path};
use pando_protocol::message::{Found, Freshness, Query};
use pando_protocol::role::Role;
use pando_protocol::service::{InstanceRow, RoutingTable, host_of};
use rand::seq::SliceRandom;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::message::{ErrorCode, Record, TTL, is_name};

/// An answer names at most this many instances, which are chosen at random.
const MOST_INSTANCES: usize = 100;
/// The time to look up the host name of a node.
const LOOKUP_LIMIT: Duration = Duration::from_secs(1);
/// Resolvers usually wait two seconds or more before they ask the next server.
const LEADER_LIMIT: Duration = Duration::from_secs(1);

pub struct ClusterZone {
    api: Arc<Api>,
    advertise: String,
    /// The address of `--dns`, unless that stands for all addresses.
    listens_on: Option<IpAddr>,
    recent: Mutex<RecentInstances>,
}

#[derive(Default)]
struct RecentInstances {
    asked: Option<Instant>,
    rows: Option<Vec<InstanceRow>>,
}

/// Something that a client can connect to.
struct Endpoint {
    /// The name that resolves to `host`.
    name: String,
    host: String,
    /// `Some(None)` if it has a port whose number this node could not learn.
    port: Option<Option<u16>>,
}

impl ClusterZone {
    pub fn new(api: Arc<Api>, advertise: String, listens_on: Option<IpAddr>) -> Self {
        Self {
            api,
            advertise,
            listens_on,
            recent: Mutex::default(),
        }
    }

    /// The records of a type. A node that cannot know them fails, so that the resolver asks another node.
    pub async fn answer(&self, labels: &[String], kind: RecordType) -> Result<Vec<Record>, ErrorCode> {
        let is_asked = |one: RecordType| kind == one || kind == ANY;
        if labels == ["pando"] {
            return Ok(self.apex(is_asked).await);
        }
        let endpoints = self.find(labels).await?;
        if ![A, AAAA, SRV].into_iter().any(is_asked) {
            return Ok(Vec::new());
        }
        let hosts: BTreeSet<String> = endpoints.iter().map(|endpoint| endpoint.host.clone()).collect();
        let addresses: BTreeMap<_, _> = join_all(hosts.into_iter().map(resolve)).await.into_iter().collect();
        let mut records = Vec::new();
        let mut seen = BTreeSet::new();
        let mut lacks_some = false;
        for Endpoint { name, host, port } in endpoints {
            let addresses = &addresses[&host];
            let asked = addresses
                .iter()
                .filter(|address| is_asked(if address.is_ipv4() { A } else { AAAA }));
            records.extend(
                asked
                    .filter(|address| seen.insert(**address))
                    .copied()
                    .map(Record::Address),
            );
            lacks_some |= if kind == SRV {
                port == Some(None)
            } else {
                addresses.is_empty()
            };
            if let Some(port) = port.flatten()
                && is_asked(SRV)
                && is_name(&name)
            {
                records.push(Record::Service {
                    port,
                    target: name,
                    addresses: addresses.clone(),
                });
            }
        }
        if records.is_empty() && lacks_some {
            Err(ErrorCode::ServFail)
        } else {
            Ok(records)
        }
    }

    /// The records of the name `pando`. It also names this server, because every name below it may belong to a tree.
    async fn apex(&self, is_asked: impl Fn(RecordType) -> bool) -> Vec<Record> {
        let addresses = match self.listens_on {
            Some(address) => vec![address],
            None => resolve(host_of(&self.advertise).into()).await.1,
        };
        let mut records = vec![(SOA, Record::Authority), (NS, Record::NameServer(addresses.clone()))];
        records.extend(
            addresses
                .into_iter()
                .map(|ip| (if ip.is_ipv4() { A } else { AAAA }, Record::Address(ip))),
        );
        records
            .into_iter()
            .filter(|(kind, _)| is_asked(*kind))
            .map(|(_, record)| record)
            .collect()
    }

    async fn find(&self, labels: &[String]) -> Result<Vec<Endpoint>, ErrorCode> {
        let labels: Vec<&str> = labels.iter().rev().map(String::as_str).collect();
        let (labels, port) = match &labels[..] {
            // These names have no records, but an error would deny the names below them too.
            ["pando", .., "_tcp"] => return Ok(Vec::new()),
            ["pando", path @ ..] if path.iter().any(|label| label.contains('/')) => return Err(ErrorCode::NXDomain),
            ["pando", path @ .., "_tcp", port] => (path, Some(port.strip_prefix('_').ok_or(ErrorCode::NXDomain)?)),
            ["pando", path @ ..] => (path, None),
            _ => return Err(ErrorCode::Refused),
        };
        let path: Path = format!("/{}", labels.join("/"))
            .parse()
            .map_err(|_| ErrorCode::NXDomain)?;
        let routes = self.routes().await?;
        let Some(service) = routes
            .services
            .iter()
            .find(|service| port.is_none() && service.path == path)
        else {
            return self.instances(&path, port, &routes).await;
        };
        let ip = service.address.ip();
        let host = if ip.is_unspecified() {
            host_of(&self.advertise).into()
        } else {
            ip.to_string()
        };
        Ok(vec![Endpoint {
            name: name_of(&path),
            host,
            port: Some(Some(service.address.port())),
        }])
    }

    /// A node that has just started waits for its first routes. Without them it would take a service for a plain child.
    async fn routes(&self) -> Result<Arc<RoutingTable>, ErrorCode> {
        let mut routes = self.api.directory.routes();
        let known = timeout(LEADER_LIMIT, routes.wait_for(|routes| routes.index > 0)).await;
        known
            .ok()
            .and_then(Result::ok)
            .map(|routes| routes.clone())
            .ok_or(ErrorCode::ServFail)
    }

    /// A voter that has not caught up since its start asks the leader, because its own state may be days old.
    async fn read_instances(&self) -> Option<Vec<InstanceRow>> {
        let viewer = Caller::new(self.api.own.clone(), Role::Viewer);
        let read = |freshness| self.api.query(&viewer, Query::Where(None), freshness);
        let is_behind = self
            .api
            .freshness
            .as_ref()
            .is_some_and(|tracker| !tracker.seen().has_caught_up);
        let answer = if is_behind && self.api.holds_state() {
            timeout(LEADER_LIMIT, read(Freshness::Linearizable))
                .await
                .ok()?
                .ok()
                .filter(|(_, view)| view.confirmed)
        } else {
            read(Freshness::Stale).await.ok()
        };
        let (Found::Instances(rows), _) = answer? else {
            return None;
        };
        Some(rows)
    }

    /// The ready instances at or directly below a path, with a named port or their main port.
    async fn instances(
        &self,
        path: &Path,
        port: Option<&str>,
        routes: &RoutingTable,
    ) -> Result<Vec<Endpoint>, ErrorCode> {
        let mut recent = self.recent.lock().await;
        if recent.asked.is_none_or(|asked| asked.elapsed().as_secs() >= TTL.into()) {
            // If the cluster does not answer, the last rows are the best guess.
            if let Some(rows) = self.read_instances().await {
                recent.rows = Some(rows);
            }
            recent.asked = Some(Instant::now());
        }
        let rows = recent.rows.as_ref().ok_or(ErrorCode::ServFail)?.iter();
        let mut rows: Vec<_> = rows
            .filter(|row| row.path.is_within(path) || (path.is_within(&row.path) && own_path(row, routes) == *path))
            .collect();
        // A service has a name even while it has no worker, and an error would deny the names below this one too.
        if rows.is_empty() && !routes.services.iter().any(|service| service.path.is_within(path)) {
            return Err(ErrorCode::NXDomain);
        }
        rows.retain(|row| row.ready && row.path.depth() <= path.depth() + 1);
        rows.retain(|row| port.is_none_or(|port| row.ports.contains_key(port)));
        rows.shuffle(&mut rand::rng());
        let endpoint = |row: &InstanceRow| {
            let port = port
                .or(row.main_port.as_deref())
                .and_then(|name| row.ports.get(name).copied());
            Some(Endpoint {
                name: name_of(&own_path(row, routes)),
                host: row.host.clone()?,
                port,
            })
        };
        Ok(rows.into_iter().take(MOST_INSTANCES).filter_map(endpoint).collect())
    }
}

/// The name of a single child with a service means the service, so the process itself counts as worker 0.
fn own_path(row: &InstanceRow, routes: &RoutingTable) -> Path {
    let is_hidden = row.service.is_some() && routes.services.iter().any(|service| service.path == row.path);
    if is_hidden {
        row.path.child(&ChildId::index(0))
    } else {
        row.path.clone()
    }
}

fn name_of(path: &Path) -> String {
    path.as_str().rsplit('/').collect::<Vec<_>>().join(".") + "pando"
}

async fn resolve(host: String) -> (String, Vec<IpAddr>) {
    let found = host_names::resolve(&format!("{host}:0"), LOOKUP_LIMIT).await;
    (host, found.into_iter().flatten().map(|address| address.ip()).collect())
}
