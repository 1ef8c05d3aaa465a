//! The records of the zone `pando`. A name is a path read backwards: `/shop/web` is `web.shop.pando`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use pando_protocol::ids::{ChildId, Path};
use pando_protocol::message::{Found, Freshness, Query};
use pando_protocol::role::Role;
use pando_protocol::service::{InstanceRow, ServiceRoutes, host_of};
use rand::seq::SliceRandom;
use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, Question, RCODE, ResourceRecord};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::api::{Caller, NodeApi};

/// Clients may keep an answer for so many seconds. The node asks the cluster no more often than that either.
const TTL: u32 = 1;
/// An answer names at most so many instances, which are chosen at random.
const MOST_INSTANCES: usize = 100;
/// The time to look up the host name of a node.
const LOOKUP_LIMIT: Duration = Duration::from_secs(1);
/// Resolvers usually wait two seconds or more before they ask the next server.
const FIRST_ROUTES_LIMIT: Duration = Duration::from_secs(1);

pub struct ClusterZone {
    api: Arc<NodeApi>,
    advertise: String,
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
    port: Option<u16>,
}

impl ClusterZone {
    pub fn new(api: Arc<NodeApi>, advertise: String) -> Self {
        Self { api, advertise, recent: Mutex::default() }
    }

    /// Adds the records for a question to the reply.
    pub async fn answer<'a>(&self, question: &Question<'a>, reply: &mut Packet<'a>) -> Result<(), RCODE> {
        let endpoints = self.find(&question.qname.to_string().to_ascii_lowercase()).await?;
        let hosts: BTreeSet<String> = endpoints.iter().map(|endpoint| endpoint.host.clone()).collect();
        let addresses: BTreeMap<_, _> = join_all(hosts.into_iter().map(resolve)).await.into_iter().collect();
        let record = |name: &Name<'a>, data| ResourceRecord::new(name.clone(), CLASS::IN, TTL, data);
        let is_asked =
            |record: &ResourceRecord<'_>| record.match_qtype(question.qtype) && record.match_qclass(question.qclass);
        let mut seen = BTreeSet::new();
        for Endpoint { name, host, port } in endpoints {
            let new = addresses[&host].iter().filter(|address| seen.insert(**address));
            reply.answers.extend(new.map(|address| record(&question.qname, data_of(*address))).filter(is_asked));
            let (Ok(target), Some(port)) = (Name::new(&name).map(Name::into_owned), port) else { continue };
            let service =
                record(&question.qname, RData::SRV(SRV { priority: 0, weight: 1, port, target: target.clone() }));
            if is_asked(&service) {
                reply.answers.push(service);
                reply
                    .additional_records
                    .extend(addresses[&host].iter().map(|address| record(&target, data_of(*address))));
            }
        }
        Ok(())
    }

    async fn find(&self, name: &str) -> Result<Vec<Endpoint>, RCODE> {
        let labels: Vec<&str> = name.trim_end_matches('.').rsplit('.').collect();
        let (labels, port) = match &labels[..] {
            // These names have no records, but an error would deny the names below them too.
            ["pando"] | ["pando", .., "_tcp"] => return Ok(Vec::new()),
            ["pando", path @ .., "_tcp", port] => (path, Some(port.strip_prefix('_').ok_or(RCODE::NameError)?)),
            ["pando", path @ ..] => (path, None),
            _ => return Err(RCODE::Refused),
        };
        let path: Path = format!("/{}", labels.join("/")).parse().map_err(|_| RCODE::NameError)?;
        let routes = self.routes().await?;
        let Some(service) = routes.services.iter().find(|service| port.is_none() && service.path == path) else {
            return self.instances(&path, port, &routes).await;
        };
        let ip = service.address.ip();
        let host = if ip.is_unspecified() { host_of(&self.advertise).into() } else { ip.to_string() };
        Ok(vec![Endpoint { name: name_of(&path), host, port: Some(service.address.port()) }])
    }

    /// A node that has just started waits for its first routes. Without them it would take a service for a plain child.
    async fn routes(&self) -> Result<Arc<ServiceRoutes>, RCODE> {
        let mut routes = self.api.directory.routes();
        let known = timeout(FIRST_ROUTES_LIMIT, routes.wait_for(|routes| routes.index > 0)).await;
        known.ok().and_then(Result::ok).map(|routes| routes.clone()).ok_or(RCODE::ServerFailure)
    }

    /// The ready instances at or directly below a path, with a named port or their main port.
    async fn instances(&self, path: &Path, port: Option<&str>, routes: &ServiceRoutes) -> Result<Vec<Endpoint>, RCODE> {
        let mut recent = self.recent.lock().await;
        if recent.asked.is_none_or(|asked| asked.elapsed().as_secs() >= TTL.into()) {
            // If the cluster does not answer, the last rows are the best guess.
            let viewer = Caller::new(self.api.own.clone(), Role::Viewer);
            if let Ok((Found::Instances(rows), _)) = self.api.query(&viewer, Query::Where(None), Freshness::Stale).await
            {
                recent.rows = Some(rows);
            }
            recent.asked = Some(Instant::now());
        }
        let rows = recent.rows.as_ref().ok_or(RCODE::ServerFailure)?.iter();
        let mut rows: Vec<_> = rows
            .filter(|row| row.path.is_within(path) || (path.is_within(&row.path) && own_path(row, routes) == *path))
            .collect();
        if rows.is_empty() {
            return Err(RCODE::NameError);
        }
        rows.retain(|row| row.ready && row.path.depth() <= path.depth() + 1);
        rows.retain(|row| port.is_none_or(|port| row.ports.contains_key(port)));
        rows.shuffle(&mut rand::rng());
        let endpoint = |row: &InstanceRow| {
            let port = port.or(row.main_port.as_deref()).and_then(|name| *row.ports.get(name)?);
            Some(Endpoint { name: name_of(&own_path(row, routes)), host: row.host.clone()?, port })
        };
        Ok(rows.into_iter().take(MOST_INSTANCES).filter_map(endpoint).collect())
    }
}

/// The name of a single child with a service means the service, so the process itself counts as worker 0.
fn own_path(row: &InstanceRow, routes: &ServiceRoutes) -> Path {
    let is_hidden = row.service.is_some() && routes.services.iter().any(|service| service.path == row.path);
    if is_hidden { row.path.child(&ChildId::index(0)) } else { row.path.clone() }
}

fn name_of(path: &Path) -> String {
    path.as_str().rsplit('/').collect::<Vec<_>>().join(".") + "pando"
}

async fn resolve(host: String) -> (String, Vec<IpAddr>) {
    let found = timeout(LOOKUP_LIMIT, tokio::net::lookup_host((host.trim_matches(['[', ']']).to_owned(), 0))).await;
    (host, found.into_iter().flatten().flatten().map(|address| address.ip()).collect())
}

fn data_of(address: IpAddr) -> RData<'static> {
    match address {
        IpAddr::V4(address) => RData::A(address.into()),
        IpAddr::V6(address) => RData::AAAA(address.into()),
    }
}
