//! Marks the processes of children, so that they can be found and killed if they outlive their guard. The *mark* is a
//! random id that is stored in the node's data folder.
//!
//! Every process of a child carries the mark of the node's data folder twice:
//!
//! - In its environment. Programs that set their title or clear their environment lose this copy.
//! - As its soft `RLIMIT_LOCKS`. Linux does not enforce that limit, but it keeps the value through `fork`, `exec`,
//!   `setsid` and changes of the user, and it shows the value even for processes that are not dumpable.

use std::path::Path;
use std::{fs, io};

use pando_protocol::replace::FileReplacement;
use rustix::process::{Resource, Rlimit};

/// The variable that carries the mark.
pub const MARK_VARIABLE: &str = "PANDO_MARK";
/// The file in the data folder that stores the mark.
pub(super) const MARK_FILE: &str = "mark";

/// The *mark* of a data folder: a random id that all processes of the node's children carry, so that leftover ones can
/// be found. The first call creates the id, and stores it in the folder.
#[expect(clippy::disallowed_methods, reason = "the lint checks its callers")]
pub fn mark(data: &Path) -> io::Result<String> {
    let path = data.join(MARK_FILE);
    match fs::read_to_string(&path) {
        Ok(mark) if !mark.trim().is_empty() => return Ok(mark.trim().to_owned()),
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    fs::create_dir_all(data)?;
    let mark = format!("{:032x}", rand::random::<u128>());
    FileReplacement::of(&path).write(mark.as_bytes())?;
    Ok(mark)
}

/// Converts a mark, the random id of a data folder, into the `RLIMIT_LOCKS` value that tags the processes of that node.
/// The value is an FNV-1a hash, moved far above any real limit.
///
/// Later builds must find the processes that this build has tagged, so the function must never change.
pub(crate) fn limit_of(mark: &[u8]) -> u64 {
    let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    (mark.iter().fold(0xcbf2_9ce4_8422_2325, mix) >> 2) | (1 << 62)
}

/// Tags this process and its future descendants by setting `RLIMIT_LOCKS` to `limit`, a value of [`limit_of`].
pub(super) fn mark_this_process(limit: u64) {
    // Ignore an error, which occurs only if an administrator has set a hard limit for `RLIMIT_LOCKS`. A search for
    // leftover processes then still finds this one by its environment variable `PANDO_MARK`.
    let _ = rustix::process::setrlimit(
        Resource::Locks,
        Rlimit {
            current: Some(limit),
            maximum: None,
        },
    );
}
