//! Finds children that have the same fixed port on one node.

use pando_protocol::problem::{Problem, Severity};
use pando_supervision::report::{self, SharedPort};

use super::ProblemKind;
use super::facts::Facts;

/// One problem for each shared port of each node.
pub(super) fn shared(facts: &Facts<'_>) -> impl Iterator<Item = Problem> {
    report::shared_ports(facts.cluster)
        .into_iter()
        .map(|shared| of_port(&shared))
}

fn of_port(shared: &SharedPort) -> Problem {
    let SharedPort {
        node,
        port,
        latest,
        earlier,
        is_intended,
    } = shared;
    let mut title = format!("{latest} shares port {port} on {node} with {}", earlier[0]);
    if earlier.len() > 1 {
        title += &format!(" and {} more", earlier.len() - 1);
    }
    let risk = "one may fail to listen, and the other may then answer its checks and its clients";
    let mut problem = if *is_intended {
        ProblemKind::PortShared
            .at(latest, Severity::Warning, title)
            .because(format!("their specs keep them on one node; {risk}"))
            .advising("give one another port; if they share it on purpose, declare it for only one of them")
    } else {
        ProblemKind::PortShared
            .at(latest, Severity::Critical, title)
            .because(risk)
            .advising("give one another port, or add or undrain a node and then restart one that may move there")
    };
    // The subject changes if the other child restarts.
    problem.id = format!("port_shared:{node}:{port}");
    problem
}
