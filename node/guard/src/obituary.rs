//! After the death of a node, its guard reports to a voter that all children are gone.
//! The cluster can then replace them without waiting for the lease.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

use pando_protocol::ids::SessionId;
use pando_protocol::session::{Obituary, ObituaryReply};

use super::messages::{Configuration, VoterAddress};

/// The shortest time for which the guard keeps trying to report the death of its node. A node with slow elections
/// configures a longer time. If the report fails, the cluster waits for the lease to end, as for a lost machine.
pub const OBITUARY_LIMIT: Duration = Duration::from_secs(2);
/// The longest time for which a guard tries to report the death of its node, however long elections take. The node's
/// parent process, `pando-node launch`, waits this long for the report before it kills the guard.
pub const LONGEST_OBITUARY: Duration = Duration::from_secs(30);
/// How long the guard waits for the answer of one voter, so that a silent voter leaves time to try the others.
const VOTER_LIMIT: Duration = Duration::from_millis(500);
/// The pause before the guard tries all voters again, if none has accepted its report of the node's death. An election
/// may be in progress.
const PAUSE: Duration = Duration::from_millis(20);

/// One attempt to send an obituary.
#[derive(Debug, Clone, Copy)]
pub struct ObituaryContext<'a> {
    /// The folder with the node's certificate and key.
    pub identity: &'a Path,
    /// The voter that receives the obituary.
    pub voter: &'a VoterAddress,
    /// The obituary to send.
    pub obituary: &'a Obituary,
    /// How long this attempt may take.
    pub limit: Duration,
}

/// Sends an obituary, the report that a node and its children are dead, to one voter, and blocks until it answers. The
/// `pando-node` program supplies this function, because the guard has no network code.
pub type SendObituary<'a> = dyn FnMut(&ObituaryContext<'_>) -> io::Result<ObituaryReply> + 'a;

/// Reports to the cluster that all runs of `session` are gone, with `how` as the reason. It tries the voters in turn
/// until one records or refuses the report, and returns that answer. If no voter does so within
/// [`Configuration::obituary_limit`], the error describes the last failure.
#[expect(clippy::disallowed_methods, reason = "sleeps where no lease waits")]
pub fn deliver(
    configuration: &Configuration,
    session: SessionId,
    how: &str,
    report: &mut SendObituary<'_>,
) -> Result<ObituaryReply, String> {
    let obituary = Obituary {
        node: configuration.node.clone(),
        session,
        how: how.to_owned(),
    };
    let identity = Path::new(OsStr::from_bytes(&configuration.identity));
    let began = Instant::now();
    let mut last = "no voter is configured".to_owned();
    if configuration.voters.is_empty() {
        return Err(last);
    }
    loop {
        for voter in &configuration.voters {
            let left = configuration.obituary_limit.saturating_sub(began.elapsed());
            if left.is_zero() {
                return Err(last);
            }
            let limit = left.min(VOTER_LIMIT);
            match report(&ObituaryContext {
                identity,
                voter,
                obituary: &obituary,
                limit,
            }) {
                Ok(reply @ (ObituaryReply::Recorded | ObituaryReply::Refused)) => return Ok(reply),
                Ok(ObituaryReply::NotLeader) => last = format!("{} knows no leader", voter.name),
                Err(error) => last = format!("{} at {}: {error}", voter.name, voter.address),
            }
        }
        std::thread::sleep(PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configuration(limit: Duration) -> Configuration {
        let voter = |name: &str| VoterAddress {
            name: name.parse().unwrap(),
            address: format!("{name}:7400"),
            cluster: None,
        };
        Configuration {
            node: "n1".parse().unwrap(),
            identity: b"/identity".to_vec(),
            voters: vec![voter("n2"), voter("n3")],
            obituary_limit: limit,
        }
    }

    #[test]
    fn voters_are_tried_one_by_one_until_one_records_the_obituary() {
        let mut asked = Vec::new();
        let reply = deliver(
            &configuration(OBITUARY_LIMIT),
            SessionId(7),
            "its process died",
            &mut |context| {
                assert_eq!(
                    (context.obituary.session, context.identity),
                    (SessionId(7), Path::new("/identity"))
                );
                asked.push(context.voter.name.to_string());
                match asked.len() {
                    1 => Err(io::ErrorKind::ConnectionRefused.into()),
                    2 => Ok(ObituaryReply::NotLeader),
                    _ => Ok(ObituaryReply::Recorded),
                }
            },
        );
        assert_eq!(reply, Ok(ObituaryReply::Recorded));
        assert_eq!(asked, ["n2", "n3", "n2"]);
    }

    #[test]
    fn sending_an_obituary_times_out_with_the_last_error() {
        let limit = Duration::from_millis(50);
        let failed = deliver(&configuration(limit), SessionId(7), "its process died", &mut |_| {
            Ok(ObituaryReply::NotLeader)
        });
        assert!(failed.unwrap_err().contains("knows no leader"));
    }
}
