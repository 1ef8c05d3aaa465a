//! The advice for a file operation that the system refused.

use std::io;

/// What to do about what the operating system said of a file or folder that was named before: why, then what. Begins in
/// lower case and ends without a stop; "then start the node again" follows where the node ended by it.
pub fn remedy(refused: &io::Error) -> &'static str {
    use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    match refused.kind() {
        StorageFull => "the disk is full: free space there",
        QuotaExceeded => "the quota of the node's user is used up: free space there, or raise it",
        ReadOnlyFilesystem => {
            "the file system is read-only: the kernel's log (dmesg) says why; repair the disk, or replace it"
        }
        PermissionDenied => "the node's user lacks permission: make that user the owner of the folder",
        _ => "check that the disk is mounted and healthy, and who owns the folder",
    }
}
