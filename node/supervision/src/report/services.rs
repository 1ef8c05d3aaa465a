//! Reports where the services and the other children with ports run.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::service::{InstanceRow, RouteNode, RoutingTable, ServiceRoute, ServiceRoutes, host_of};
use pando_protocol::spec::{ProcessSpec, Shutdown};

use crate::state::cluster::{Body, Cluster, Process, ProcessPhase, Run, Stage, StopReason};
use crate::state::subtree::entries_within;

/// All services, without their workers.
pub fn declared(cluster: &Cluster) -> impl Iterator<Item = &ServiceRoute> {
    cluster.index.ports.services()
}

/// The [`routes`] of all services, together with each service's settings for clients, such as who may connect.
pub fn routing_table(cluster: &Cluster, index: u64) -> RoutingTable {
    let mut table = RoutingTable::new(routes(cluster, index));
    table.terms = cluster.index.ports.terms().cloned().collect();
    for service in &table.routes.services {
        let port = service.address.port();
        for (_, member) in entries_within(&cluster.members, &service.path) {
            let Body::Process(Process {
                phase: ProcessPhase::Assigned(run),
                spec,
                ..
            }) = &member.body
            else {
                continue;
            };
            // Check each worker's own spec, because during a rolling update an old worker may still expect the PROXY
            // protocol header although the new spec has dropped it.
            if spec.proxy_protocol.is_some() {
                table.terms.entry(port).or_default().needs_client_address = true;
            }
            if service.workers.is_empty() && is_being_replaced(run) {
                let terms = table.terms.entry(port).or_default();
                terms.stop_time = terms.stop_time.max(stop_time(run, spec));
            }
        }
    }
    table
}

fn is_being_replaced(run: &Run) -> bool {
    match run.stopping {
        Some(StopReason::Operator | StopReason::Removed) => false,
        Some(_) => true,
        None => run.is_stopped_as_unhealthy(),
    }
}

fn stop_time(run: &Run, spec: &ProcessSpec) -> Duration {
    /// The stop time that is assumed for an unlimited `shutdown`, so that clients do not wait forever.
    const ENDLESS_STOP: Duration = Duration::from_secs(300);
    let drain = spec.service.as_ref().map_or(Duration::ZERO, |service| service.drain);
    match run.stop.map_or(spec.shutdown, |(_, shutdown)| shutdown) {
        Shutdown::BrutalKill => Duration::ZERO,
        Shutdown::Grace(grace) => drain + grace,
        Shutdown::Infinity => drain + ENDLESS_STOP,
    }
}

/// The routes of all services, which tell nodes where the workers run. `index` is the position in the Raft log that
/// `cluster` reflects. This visits the workers of all services, and no other member.
pub fn routes(cluster: &Cluster, index: u64) -> ServiceRoutes {
    let mut services: Vec<ServiceRoute> = declared(cluster).cloned().collect();
    if services.is_empty() {
        return ServiceRoutes {
            index,
            ..Default::default()
        };
    }
    services.sort_by_key(|service| service.address.port());
    let positions: BTreeMap<_, u32> = cluster.nodes.keys().zip(0..).collect();
    for service in &mut services {
        let runs = entries_within(&cluster.members, &service.path).filter_map(|(_, member)| match &member.body {
            Body::Process(Process {
                phase: ProcessPhase::Assigned(run),
                ..
            }) => Some(run),
            Body::Process(_) | Body::Supervisor(_) => None,
        });
        let (sound, doubtful): (Vec<_>, Vec<_>) = runs.filter(|run| is_up(run)).partition(|run| is_sound(cluster, run));
        // Route to the healthy workers. If there are none, use those that fail a check or are unreachable, because they
        // may still answer.
        let runs = if sound.is_empty() { doubtful } else { sound };
        service.workers = runs
            .iter()
            .filter_map(|run| Some((run.incarnation, *positions.get(&run.node)?)))
            .collect();
    }
    let nodes = cluster.nodes.iter();
    let nodes = nodes.map(|(name, node)| RouteNode {
        name: name.clone(),
        address: node.address.clone(),
        losses: node.losses,
    });
    ServiceRoutes {
        index,
        services,
        nodes: nodes.collect(),
    }
}

/// Lists the processes with ports at and below `top`, or in all trees. If no process at or below `top` has ports, it
/// lists all processes there. The numbers of automatic ports are missing, because only the nodes know them.
pub fn instances(cluster: &Cluster, top: Option<&Path>) -> Vec<InstanceRow> {
    let mut paths = match top {
        Some(top) => cluster.walk(top),
        None => cluster
            .trees
            .keys()
            .flat_map(|tree| cluster.walk(&Path::root(tree)))
            .collect(),
    };
    let has_ports = |path: &Path| cluster.process(path).is_some_and(|process| process.spec.has_ports());
    if top.is_none() || paths.iter().any(has_ports) {
        paths.retain(has_ports);
    }
    let services: BTreeMap<_, _> = declared(cluster).map(|service| (&service.path, service)).collect();
    let row = |path: &Path| {
        let spec = &cluster.process(path)?.spec;
        let run = cluster.run(path);
        let service = services.get(path).or_else(|| services.get(&path.parent()?));
        Some(InstanceRow {
            path: path.clone(),
            incarnation: run.map(|run| run.incarnation),
            node: run.map(|run| run.node.clone()),
            host: run
                .and_then(|run| cluster.nodes.get(&run.node))
                .map(|node| host_of(&node.address).into()),
            ready: run.is_some_and(|run| is_up(run) && is_sound(cluster, run)),
            ports: spec
                .all_ports()
                .map(|port| (port.name.clone(), spec.port_at(&port, path)))
                .collect(),
            main_port: spec.main_port().map(String::from),
            service: service.map(|service| service.address.to_string()),
            served_port: service.map(|service| service.to.clone()),
        })
    };
    paths.iter().filter_map(row).collect()
}

fn is_up(run: &Run) -> bool {
    matches!(run.stage, Stage::Ready { .. }) && run.stopping.is_none() && !run.is_stopped_as_unhealthy()
}

fn is_sound(cluster: &Cluster, run: &Run) -> bool {
    !run.fails_a_check() && !cluster.is_unreachable(run)
}
