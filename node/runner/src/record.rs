//! Records on disk the sessions under which processes of this node may still run.
//! After a restart, the node takes the guard's lock and kills any leftover processes. It can then tell the cluster that
//! these sessions are over, provided that it runs in the same [`ProcessScope`] (boot, lock file, PID namespace and
//! user) as before.
//!
//! The file has one line for each session. A line holds the session id, the scope, and `stopped` if a shutdown has
//! stopped all children. Lines in an older format have no scope, and are ignored.
//!
//! A session from another scope is *unproven*. It keeps its line, because the node may restart again before a leader has
//! heard of it.

pub mod scope;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use pando_node_host::disk::{Disk, room};
use pando_protocol::ids::SessionId;
use pando_protocol::session::Surroundings;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use self::scope::ProcessScope;

/// The name of the record in the data folder.
const FILE: &str = "sessions";
/// The last field in the line of a session whose children were all stopped by a shutdown.
const STOPPED: &str = "stopped";
/// The most unproven sessions to keep. Each start of a container adds one, and the oldest is then forgotten. All later
/// sessions have reported it by then.
const MAX_UNPROVEN: usize = 32;

/// The list of sessions that this node stores on disk. It is changed in memory and saved in the background, so that a
/// slow disk does not delay the renewal of the lease.
#[derive(Debug)]
pub struct SessionRecord {
    disk: Disk,
    here: ProcessScope,
    /// The sessions, each with whether a shutdown has stopped all its children.
    sessions: Vec<(SessionId, bool)>,
    /// The sessions that began in another scope, the oldest first.
    unproven: Vec<(SessionId, ProcessScope)>,
    /// Whether the sessions have changed since the last write began.
    is_changed: bool,
    writing: Option<JoinHandle<io::Result<()>>>,
}

/// The record in a handover.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedRecord {
    scope: String,
    sessions: Vec<(SessionId, bool)>,
}

impl SessionRecord {
    /// Reads from `folder` the sessions of earlier node processes, all of which are over. To make sure of that, call it
    /// only while holding the guard's lock, and after killing any leftover processes.
    ///
    /// The lock and the kills cover only this machine and data folder, which `here` identifies. Sessions that began
    /// elsewhere, as in a copied data folder, are unproven, so the cluster waits until their leases end.
    ///
    /// An invalid line is left out too. The node then claims nothing about that session, which ends with its lease.
    #[expect(clippy::disallowed_methods, reason = "at the start of a node, before any lease")]
    pub fn open(folder: &Path, here: ProcessScope) -> io::Result<Self> {
        let text = match fs::read(folder.join(FILE)) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error),
        };
        let mut sessions = Vec::new();
        let mut unproven = Vec::new();
        for (session, former, is_stopped) in text.lines().filter_map(parse_line) {
            if here.proves_over(&former) {
                sessions.push((session, is_stopped));
            } else {
                unproven.push((session, former));
            }
        }
        unproven.drain(..unproven.len().saturating_sub(MAX_UNPROVEN));
        Ok(Self {
            disk: Disk::new(folder),
            here,
            sessions,
            unproven,
            is_changed: false,
            writing: None,
        })
    }

    /// Continues the record of the previous program of this process. Unlike with [`Self::open`], the sessions are not
    /// known to be over.
    pub fn resume(disk: Disk, saved: &SavedRecord) -> io::Result<Self> {
        let here = saved.scope.parse().map_err(|_| io::ErrorKind::InvalidData)?;
        Ok(Self {
            disk,
            here,
            sessions: saved.sessions.clone(),
            unproven: Vec::new(),
            is_changed: false,
            writing: None,
        })
    }

    pub(crate) fn for_handover(&self) -> SavedRecord {
        SavedRecord {
            scope: self.here.encode(),
            sessions: self.sessions.clone(),
        }
    }

    /// Makes the writes of this record count in the latency measurements of `disk`.
    #[must_use]
    pub fn on(self, disk: Disk) -> Self {
        Self { disk, ..self }
    }

    /// The disk that the record is on.
    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    /// The sessions, the oldest first.
    pub fn sessions(&self) -> Vec<SessionId> {
        self.sessions.iter().map(|(session, _)| *session).collect()
    }

    /// The earlier sessions that are not known to be over, each with what has changed since it began.
    pub fn unproven(&self) -> Vec<(SessionId, Surroundings)> {
        self.unproven
            .iter()
            .map(|(session, former)| (*session, self.here.compared_to(former)))
            .collect()
    }

    /// The sessions whose children were all stopped by a shutdown.
    pub fn stopped(&self) -> Vec<SessionId> {
        self.sessions
            .iter()
            .filter(|(_, is_stopped)| *is_stopped)
            .map(|(session, _)| *session)
            .collect()
    }

    /// The path of the record.
    pub fn path(&self) -> PathBuf {
        self.disk.folder().join(FILE)
    }

    /// Adds a session. No run may start under it, or move to it from an older session, until the record
    /// [is saved](Self::is_saved). Older sessions are forgotten, except for those in `left`, which may still have
    /// processes.
    pub fn begin(&mut self, session: SessionId, left: &BTreeSet<SessionId>) {
        self.sessions.retain(|(older, _)| left.contains(older));
        // A cluster that was restored may give the same numbers to other sessions.
        self.unproven.retain(|(older, _)| *older < session);
        self.sessions.push((session, false));
        self.is_changed = true;
    }

    /// Records that an orderly shutdown has stopped all children of the session `held`. The next node process passes
    /// this on to the cluster, in case no leader heard of the shutdown, as when the whole cluster stops.
    pub fn stop(&mut self, held: SessionId) {
        self.sessions
            .iter_mut()
            .for_each(|(session, is_stopped)| *is_stopped |= *session == held);
        self.is_changed = true;
    }

    /// Whether all changes are on disk.
    pub fn is_saved(&self) -> bool {
        !self.is_changed && self.writing.is_none()
    }

    /// Writes all changes to disk. This is cancel-safe: the next call waits for the write that is under way.
    pub async fn save(&mut self) -> io::Result<()> {
        loop {
            if let Some(writing) = &mut self.writing {
                let written = writing.await;
                self.writing = None;
                written
                    .map_err(io::Error::other)
                    .flatten()
                    .inspect_err(|_| self.is_changed = true)?;
            }
            if !std::mem::take(&mut self.is_changed) {
                return Ok(());
            }
            let disk = self.disk.clone();
            let text = self.text();
            self.writing = Some(tokio::spawn(write_when_room(disk, text)));
        }
    }

    /// Works like [`Self::save`], but does not wait for room on a full disk.
    pub async fn save_unless_full(&mut self) -> io::Result<()> {
        loop {
            match tokio::time::timeout(room::RETRY_EVERY * 4, self.save()).await {
                Ok(saved) => return saved,
                Err(_) if self.disk.is_full() => return Err(io::ErrorKind::StorageFull.into()),
                Err(_) => {}
            }
        }
    }

    fn text(&self) -> String {
        let scope = self.here.encode();
        let line = |(session, is_stopped): &(SessionId, bool)| {
            let stopped = if *is_stopped {
                format!(" {STOPPED}")
            } else {
                String::new()
            };
            format!("{} {scope}{stopped}\n", session.0)
        };
        self.unproven
            .iter()
            .map(|(session, former)| format!("{} {}\n", session.0, former.encode()))
            .chain(self.sessions.iter().map(line))
            .collect()
    }
}

/// Reads a session, its scope, and whether a shutdown has stopped all its children.
fn parse_line(line: &str) -> Option<(SessionId, ProcessScope, bool)> {
    // A damaged boot id would pass for that of an earlier boot, and so for a proof.
    if !line
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b" ,-".contains(&byte))
    {
        return None;
    }
    let (session, scope) = line.split_once(' ')?;
    let (scope, is_stopped) = match scope.rsplit_once(' ') {
        Some((scope, STOPPED)) => (scope, true),
        _ => (scope, false),
    };
    Some((SessionId(session.parse().ok()?), scope.parse().ok()?, is_stopped))
}

/// Writes the record. On a full disk this waits, as it does on a frozen one.
async fn write_when_room(disk: Disk, text: String) -> io::Result<()> {
    loop {
        match disk.replace(FILE, text.clone().into_bytes()).await {
            Err(error) if room::is_lacking(&error) || error.kind() == io::ErrorKind::ReadOnlyFilesystem => {
                disk.note_refusal();
            }
            written => return written,
        }
        tokio::time::sleep(room::RETRY_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pando_node_guard::{GuardLock, LOCK_FILE};

    use super::*;
    use crate::record::scope::tests::example_scope;

    /// The recorded sessions that a node would report as over if it restarted with this data folder.
    fn found(folder: &Path) -> Vec<SessionId> {
        taken(folder).1.sessions()
    }

    fn taken(folder: &Path) -> (GuardLock, SessionRecord) {
        let lock = GuardLock::acquire(folder, Duration::from_secs(20)).unwrap();
        let here = ProcessScope::here(&lock).unwrap();
        (lock, SessionRecord::open(folder, here).unwrap())
    }

    #[tokio::test]
    async fn a_session_stays_in_the_record_until_its_processes_are_gone() {
        let folder = tempfile::tempdir().unwrap();
        let mut record = SessionRecord::open(folder.path(), example_scope()).unwrap();
        record.begin(SessionId(3), &BTreeSet::new());
        record.save().await.unwrap();
        record.begin(SessionId(5), &BTreeSet::from([SessionId(3)]));
        record.save().await.unwrap();
        let again = || SessionRecord::open(folder.path(), example_scope()).unwrap().sessions();
        assert_eq!(again(), [SessionId(3), SessionId(5)]);
        record.begin(SessionId(9), &BTreeSet::new());
        record.save().await.unwrap();
        assert_eq!(again(), [SessionId(9)]);
    }

    #[tokio::test]
    async fn the_next_node_process_learns_which_sessions_stopped_all_their_children() {
        let folder = tempfile::tempdir().unwrap();
        let mut record = SessionRecord::open(folder.path(), example_scope()).unwrap();
        record.begin(SessionId(3), &BTreeSet::new());
        record.save().await.unwrap();
        let again = || SessionRecord::open(folder.path(), example_scope()).unwrap();
        assert_eq!((again().sessions(), again().stopped()), (vec![SessionId(3)], vec![]));
        let mut next = again();
        next.stop(SessionId(7));
        next.save().await.unwrap();
        assert_eq!(again().stopped(), [], "it was not held: it may have died");
        record.stop(SessionId(3));
        record.save().await.unwrap();
        assert_eq!(
            (again().sessions(), again().stopped()),
            (vec![SessionId(3)], vec![SessionId(3)])
        );
        next = again();
        next.begin(SessionId(4), &BTreeSet::from([SessionId(3)]));
        next.save().await.unwrap();
        assert_eq!(again().stopped(), [SessionId(3)]);
    }

    #[tokio::test]
    async fn a_copy_of_a_data_folder_does_not_prove_that_the_old_processes_are_gone_but_the_original_does() {
        let folder = tempfile::tempdir().unwrap();
        let copy = tempfile::tempdir().unwrap();
        let (lock, mut record) = taken(folder.path());
        record.begin(SessionId(3), &BTreeSet::new());
        record.save().await.unwrap();
        for file in [FILE, LOCK_FILE] {
            fs::copy(folder.path().join(file), copy.path().join(file)).unwrap();
        }
        assert_eq!(found(copy.path()), [], "the node that it was copied from may still run");
        drop((lock, record));
        assert_eq!(found(folder.path()), [SessionId(3)]);
    }

    #[tokio::test]
    async fn a_data_folder_with_a_replaced_lock_file_does_not_prove_that_old_processes_are_gone() {
        let folder = tempfile::tempdir().unwrap();
        let (_held, mut record) = taken(folder.path());
        record.begin(SessionId(3), &BTreeSet::new());
        record.save().await.unwrap();
        fs::remove_file(folder.path().join(LOCK_FILE)).unwrap();
        assert_eq!(found(folder.path()), []);
    }

    #[tokio::test]
    async fn a_change_during_a_write_is_saved_after_it() {
        let folder = tempfile::tempdir().unwrap();
        let mut record = SessionRecord::open(folder.path(), example_scope()).unwrap();
        record.begin(SessionId(3), &BTreeSet::new());
        assert!(futures_util::FutureExt::now_or_never(record.save()).is_none() && !record.is_saved());
        record.begin(SessionId(5), &BTreeSet::new());
        record.save().await.unwrap();
        assert!(record.is_saved());
        assert_eq!(
            SessionRecord::open(folder.path(), example_scope()).unwrap().sessions(),
            [SessionId(5)]
        );
    }

    #[tokio::test]
    async fn a_session_not_proven_over_remembers_the_machine_user_and_lock_it_ran_under_across_restarts() {
        let folder = tempfile::tempdir().unwrap();
        let open = |scope: &str| SessionRecord::open(folder.path(), scope.parse().unwrap()).unwrap();
        let with_machine = format!("c,8,77,1,0,{}", "f".repeat(32));
        for (id, scope) in (1..).zip(["a,9,77,2,0,-", "b,8,78,1,0,-", &with_machine, "d,8,77,1,5,-"]) {
            let mut record = open(scope);
            record.begin(SessionId(id), &BTreeSet::new());
            record.save().await.unwrap();
        }
        let record = open("e,8,77,1,0,-");
        assert_eq!(record.sessions(), []);
        assert_eq!(
            record.unproven(),
            [
                (SessionId(1), Surroundings::SameFolder),
                (SessionId(2), Surroundings::OtherLock),
                (SessionId(3), Surroundings::OtherMachine),
                (SessionId(4), Surroundings::OtherUser),
            ]
        );
    }

    #[test]
    fn a_damaged_line_in_the_session_record_is_skipped_and_the_other_lines_are_read() {
        let folder = tempfile::tempdir().unwrap();
        let scope = example_scope().encode();
        let scope = scope.as_bytes();
        fs::write(
            folder.path().join(FILE),
            [b"3 \xff", scope, b"\n4 \0", scope, b"\n5 ", scope].concat(),
        )
        .unwrap();
        let record = SessionRecord::open(folder.path(), example_scope()).unwrap();
        assert_eq!((record.sessions(), record.unproven()), (vec![SessionId(5)], vec![]));
    }

    #[test]
    fn a_session_file_that_names_no_process_scope_does_not_prove_that_a_session_has_ended() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(FILE), "3\n5\n").unwrap();
        assert_eq!(found(folder.path()), []);
    }
}
