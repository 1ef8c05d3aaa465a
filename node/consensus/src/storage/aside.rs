//! Moves the Raft files of a damaged voter into a numbered folder below `damaged`. All functions block.
#![expect(
    clippy::disallowed_methods,
    reason = "at the start of a node, and on the disk threads"
)]

use std::path::{Path, PathBuf};
use std::{fs, io};

use pando_client::replace::FileReplacement;

use super::identity::{DATA_NAMES, IDENTITY, lock_if_present};
use super::{folder, last_entry};

const FOLDER: &str = "damaged";
const REASON: &str = "reason";
/// `node.id` goes first. After a crash, the other files then lack their id, and count as damaged again. In any other
/// order, the voter could return under its old id without its log.
const MOVED: [&str; 4] = [IDENTITY, DATA_NAMES[0], DATA_NAMES[1], last_entry::FILE];

/// Moves the files, and stores a description of the `damage` with them. Returns their new folder.
pub fn move_files(data: &Path, damage: &str) -> io::Result<PathBuf> {
    let _lock = lock_if_present(data).map_err(io::Error::other)?;
    let present = Vec::from_iter(MOVED.into_iter().filter(|name| exists(&data.join(name))));
    let number = newest_number(data).unwrap_or(1);
    // The newest folder is used again if an earlier move has stopped halfway.
    let mut target = numbered(data, number);
    if present.iter().any(|name| exists(&target.join(name))) {
        target = numbered(data, number + 1);
    }
    folder::make(&target)?;
    if !exists(&target.join(REASON)) {
        FileReplacement::of(&target.join(REASON)).write(format!("{damage}\n").as_bytes())?;
    }
    for name in present {
        fs::rename(data.join(name), target.join(name))?;
        folder::sync(&target)?;
        folder::sync(data)?;
    }
    Ok(target)
}

/// The folder that holds all files that were moved.
pub fn folder_in(data: &Path) -> PathBuf {
    data.join(FOLDER)
}

/// The damage for which files were moved last, until the operator deletes them.
pub fn last_damage(data: &Path) -> Option<String> {
    let reason = fs::read_to_string(numbered(data, newest_number(data)?).join(REASON));
    Some(reason.as_deref().unwrap_or("a file was damaged").trim().to_owned())
}

fn newest_number(data: &Path) -> Option<u64> {
    let entries = fs::read_dir(folder_in(data)).ok()?.flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    numbers.max().map(u64::from)
}

fn numbered(data: &Path, number: u64) -> PathBuf {
    folder_in(data).join(number.to_string())
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::identity::DataFolder;

    #[test]
    fn an_interrupted_move_of_damaged_files_never_keeps_the_old_raft_id_or_overwrites_earlier_files() {
        for done in 1..=MOVED.len() {
            let folder = tempfile::tempdir().unwrap();
            let data = folder.path();
            let open = |id| DataFolder::open(data, "shop", &"n1".parse().unwrap(), || id);
            drop(open(1).unwrap());
            for name in &MOVED[1..] {
                fs::write(data.join(name), "old").unwrap();
            }
            let first = move_files(data, "a bad bit").unwrap();
            for name in &MOVED[done..] {
                fs::rename(first.join(name), data.join(name)).unwrap();
            }
            if let Err(error) = open(2) {
                assert_eq!(move_files(data, &error.damage().unwrap()).unwrap(), first);
            }
            assert_eq!(open(2).unwrap().raft_id(), 2);
            assert_eq!(last_damage(data).unwrap(), "a bad bit");

            fs::write(data.join("log"), "new").unwrap();
            assert_ne!(move_files(data, "another").unwrap(), first);
            assert_eq!(fs::read_to_string(first.join("log")).unwrap(), "old");
        }
    }
}
