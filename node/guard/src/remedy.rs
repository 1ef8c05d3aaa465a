//! Builds advice for the operator about a file operation that has failed.

use std::io;

/// Explains why a file operation failed, and what to do about it. The text is meant for an error message that has
/// already named the file or folder. It begins in lower case and has no full stop, so that words such as "then start
/// the node again" can follow.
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
