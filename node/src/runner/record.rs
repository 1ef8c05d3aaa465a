//! The sessions under which processes of this node may still run, on disk: what the next node process proves over once it
//! holds the guard's lock and has swept, where it is in the same [`ProcessScope`].
//!
//! A line a session: its number, the place, and `stopped` where all was stopped because the node was told to go. Lines of an older
//! format had no place, and prove nothing.

pub mod scope;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use pando_protocol::ids::SessionId;

use self::scope::ProcessScope;

/// The file in the data folder.
const FILE: &str = "sessions";
/// The last word of a session under which all was stopped.
const STOPPED: &str = "stopped";

/// The sessions, as they stand on disk.
#[derive(Debug)]
pub struct SessionRecord {
    folder: PathBuf,
    here: ProcessScope,
    /// With whether all was stopped under them.
    sessions: Vec<(SessionId, bool)>,
}

impl SessionRecord {
    /// Reads the record. Only called while the guard's lock is held and no process of an older guard was left: then every
    /// session that was begun where this process is, `here`, is over. Those of other places are left out: their lease decides.
    ///
    /// # Errors
    /// Where the file cannot be read. A line that is none is left out: it was being written when the machine stopped, so
    /// nothing ran under it.
    pub fn open(folder: &Path, here: ProcessScope) -> io::Result<Self> {
        let text = match fs::read_to_string(folder.join(FILE)) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error),
        };
        let proven = |line: &str| {
            let (session, place) = line.split_once(' ')?;
            let (place, is_stopped) = match place.rsplit_once(' ') {
                Some((place, STOPPED)) => (place, true),
                _ => (place, false),
            };
            let former: ProcessScope = place.parse().ok()?;
            here.proves_over(&former).then_some((SessionId(session.parse().ok()?), is_stopped))
        };
        let sessions = text.lines().filter_map(proven).collect();
        Ok(Self { folder: folder.to_owned(), here, sessions })
    }

    /// The sessions, the oldest first.
    pub fn sessions(&self) -> Vec<SessionId> {
        self.sessions.iter().map(|(session, _)| *session).collect()
    }

    /// Those among them under which all was stopped because the node was told to go.
    pub fn stopped(&self) -> Vec<SessionId> {
        self.sessions.iter().filter(|(_, is_stopped)| *is_stopped).map(|(session, _)| *session).collect()
    }

    /// Where it stands.
    pub fn path(&self) -> PathBuf {
        self.folder.join(FILE)
    }

    /// Writes down a session before anything starts under it. Of the older ones those are forgotten that are not among `left`:
    /// nothing that may count under them is left.
    ///
    /// # Errors
    /// What the disk says: nothing may be started then.
    pub fn begin(&mut self, session: SessionId, left: &BTreeSet<SessionId>) -> io::Result<()> {
        let mut sessions = self.sessions.clone();
        sessions.retain(|(older, _)| left.contains(older));
        sessions.push((session, false));
        self.write(sessions)
    }

    /// Writes down that all was stopped under a session that was held when the node was told to go: where nobody hears that, as where a
    /// whole cluster is stopped, the next process tells it. Of others it is not known how they ended.
    ///
    /// # Errors
    /// What the disk says: then they count as lost.
    pub fn stop(&mut self, held: SessionId) -> io::Result<()> {
        let note = |(session, is_stopped): &(SessionId, bool)| (*session, *is_stopped || *session == held);
        self.write(self.sessions.iter().map(note).collect())
    }

    fn write(&mut self, sessions: Vec<(SessionId, bool)>) -> io::Result<()> {
        let place = self.here.to_word();
        let line = |(session, is_stopped): &(SessionId, bool)| {
            let stopped = if *is_stopped { format!(" {STOPPED}") } else { String::new() };
            format!("{} {place}{stopped}\n", session.0)
        };
        let text: String = sessions.iter().map(line).collect();
        self.put(&text)?;
        self.sessions = sessions;
        Ok(())
    }

    fn put(&self, text: &str) -> io::Result<()> {
        let aside = self.folder.join(format!("{FILE}.new"));
        let mut file = File::create(&aside)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&aside, self.path())?;
        File::open(&self.folder)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::guard::{GuardLock, LOCK_FILE};
    use crate::runner::record::scope::tests::place;

    /// The record as a node process that takes the folder finds it.
    fn found(folder: &Path) -> Vec<SessionId> {
        taken(folder).1.sessions()
    }

    fn taken(folder: &Path) -> (GuardLock, SessionRecord) {
        let lock = GuardLock::acquire(folder, Duration::ZERO).unwrap();
        let here = ProcessScope::here(&lock).unwrap();
        (lock, SessionRecord::open(folder, here).unwrap())
    }

    #[test]
    fn sessions_are_kept_until_nothing_of_them_is_left() {
        let folder = tempfile::tempdir().unwrap();
        let mut record = SessionRecord::open(folder.path(), place()).unwrap();
        record.begin(SessionId(3), &BTreeSet::new()).unwrap();
        record.begin(SessionId(5), &BTreeSet::from([SessionId(3)])).unwrap();
        let again = || SessionRecord::open(folder.path(), place()).unwrap().sessions();
        assert_eq!(again(), [SessionId(3), SessionId(5)]);
        record.begin(SessionId(9), &BTreeSet::new()).unwrap();
        assert_eq!(again(), [SessionId(9)]);
    }

    #[test]
    fn the_next_process_finds_under_which_sessions_all_was_stopped() {
        let folder = tempfile::tempdir().unwrap();
        let mut record = SessionRecord::open(folder.path(), place()).unwrap();
        record.begin(SessionId(3), &BTreeSet::new()).unwrap();
        let again = || SessionRecord::open(folder.path(), place()).unwrap();
        assert_eq!((again().sessions(), again().stopped()), (vec![SessionId(3)], vec![]));
        again().stop(SessionId(7)).unwrap();
        assert_eq!(again().stopped(), [], "it was not held: it may have died");
        record.stop(SessionId(3)).unwrap();
        assert_eq!((again().sessions(), again().stopped()), (vec![SessionId(3)], vec![SessionId(3)]));
        again().begin(SessionId(4), &BTreeSet::from([SessionId(3)])).unwrap();
        assert_eq!(again().stopped(), [SessionId(3)]);
    }

    #[test]
    fn a_copy_of_the_folder_proves_nothing_while_the_folder_itself_does() {
        let (folder, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (lock, mut record) = taken(folder.path());
        record.begin(SessionId(3), &BTreeSet::new()).unwrap();
        for file in [FILE, LOCK_FILE] {
            fs::copy(folder.path().join(file), copy.path().join(file)).unwrap();
        }
        assert_eq!(found(copy.path()), [], "the node that it was copied from may still run");
        drop((lock, record));
        assert_eq!(found(folder.path()), [SessionId(3)]);
    }

    #[test]
    fn a_folder_whose_lock_file_was_replaced_proves_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let (_held, mut record) = taken(folder.path());
        record.begin(SessionId(3), &BTreeSet::new()).unwrap();
        fs::remove_file(folder.path().join(LOCK_FILE)).unwrap();
        assert_eq!(found(folder.path()), []);
    }

    #[test]
    fn a_record_without_places_proves_nothing() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(FILE), "3\n5\n").unwrap();
        assert_eq!(found(folder.path()), []);
    }
}
