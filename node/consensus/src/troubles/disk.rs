//! Reports a disk that is slow, nearly full or full.

use pando_node_host::disk::{Disk, DiskSpace, Fullness};
use pando_protocol::disk::FolderUsage;
use pando_protocol::human;
use pando_protocol::ids::NodeName;

use super::{TroubleKind, Troubles};

pub(super) fn check(own: &NodeName, disk: &Disk, troubles: &Troubles) {
    let fullness = disk.fullness();
    let folder = disk.folder().display();
    // Writes that wait for room look slow too.
    let slow = disk.slowness().map(human::duration);
    let slow = if fullness == Fullness::Full { None } else { slow };
    let slow = slow.map(|time| {
        (
            own.clone(),
            format!("the disk of {own} is slow: a write to {folder} takes {time}"),
        )
    });
    troubles.set(TroubleKind::SlowDisk, slow);

    let space = disk.space().unwrap_or_default();
    let largest = disk.largest_folder();
    troubles.filler.send_replace(
        largest
            .clone()
            .filter(|one| space.has_margin_without(one))
            .map(|one| one.path),
    );
    for (level, kind, state) in [
        (Fullness::NearlyFull, TroubleKind::DiskNearlyFull, "nearly full"),
        (Fullness::Full, TroubleKind::DiskFull, "full"),
    ] {
        let message = || {
            format!(
                "the disk of {own} is {state}: {folder} has {}",
                describe(space, largest.as_ref())
            )
        };
        troubles.set(kind, (fullness == level).then(|| (own.clone(), message())));
    }
}

fn describe(space: DiskSpace, largest: Option<&FolderUsage>) -> String {
    let amount = |bytes, inodes| match space.is_shorter_of_inodes() {
        true => human::count(inodes, "inode"),
        false => human::bytes(bytes),
    };
    let free = format!(
        "{} of {} free",
        amount(space.free, space.free_inodes),
        amount(space.size, space.inodes)
    );
    let Some(FolderUsage {
        path, bytes, inodes, ..
    }) = largest
    else {
        return free;
    };
    format!(
        "{free}, and the child with the largest folder is {path} ({})",
        amount(*bytes, *inodes)
    )
}
