//! Tells the rules how long a commit takes. They size the buffers of fast workers by that time.

use std::time::Duration;

use pando_supervision::mail::ahead_for;
use pando_supervision::{Cluster, Command};

/// The median of this many commits counts, so that a single stall changes nothing.
const KEPT: usize = 5;

/// The times of a leader's latest commits.
#[derive(Debug)]
pub(super) struct CommitTimes([Duration; KEPT]);

impl CommitTimes {
    /// A new leader begins with the time that the cluster has recorded.
    pub fn new(cluster: &Cluster) -> Self {
        Self([cluster.head.commit_time; KEPT])
    }

    pub fn note(&mut self, took: Duration) {
        self.0.rotate_right(1);
        self.0[0] = took;
    }

    /// The command that records the usual time, if there are messages and buffers would change by over a quarter.
    pub fn command(&self, cluster: &Cluster) -> Option<Command> {
        if cluster.head.mail_bytes == 0 {
            return None;
        }
        let mut times = self.0;
        times.sort_unstable();
        let median = times[KEPT / 2];
        let in_use = ahead_for(cluster.head.commit_time);
        (ahead_for(median).abs_diff(in_use) > in_use / 4).then_some(Command::NoteCommitTime(median))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(rules: u32, recorded: u64, commits: &[u64]) -> Option<Command> {
        let mut cluster = Cluster::default();
        cluster.head.rules = rules;
        cluster.head.mail_bytes = 1;
        cluster.head.commit_time = Duration::from_millis(recorded);
        let mut times = CommitTimes::new(&cluster);
        commits.iter().for_each(|took| times.note(Duration::from_millis(*took)));
        times.command(&cluster)
    }

    #[test]
    fn only_a_lasting_and_large_change_of_the_commit_time_is_recorded() {
        let note = |time| Some(Command::NoteCommitTime(Duration::from_millis(time)));
        assert_eq!(command(8, 0, &[50, 52, 51]), note(50));
        assert_eq!(command(8, 50, &[1, 1, 1]), note(1));
        assert_eq!(command(8, 0, &[2, 900, 900, 3, 4]), None);
        assert_eq!(command(8, 50, &[60; 5]), None);
    }
}
