//! Replaces the content of a child's earlier packages with that of its new ones. All functions block.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pando_node_guard::container::CONTENT_FOLDER;
use pando_node_host::disk::room;
use pando_protocol::files::Checksum;
use pando_protocol::package::Package;
use pando_protocol::spec::ProcessSpec;
use rustix::fs::{Stat, fstat};

use super::content::{Kind, Sent, Source, UNHASHED, checksum_of_file};
use super::durability::{sync_disks, sync_few};
use super::fingerprints::Sighting;
use super::folder::FileFolder;
use super::ledger::{LEDGER, Origin, items, path_in};
use super::node_lists::NodeLists;
use super::unpacked::{hold, identity, stays_packed, unpacked_folder};
use super::update::FolderUpdate;
use super::verdict::{Verdict, Verdicts, judge};
use super::writer::{BYTECODE, FolderWriter, at};
use super::{journals, listing};

/// The name of a file in each child's folder that records which archives are installed there. It holds a checksum that
/// identifies the archives, followed by all paths that came from them.
pub(super) const LIST: &str = ".pando-packages";
/// The heading of [`LIST`] while packages are being installed. It is as long as a checksum.
const UNFINISHED: [u8; 64] = [b'-'; 64];
/// Quick updates can move a file's time this far into the future. A later time comes from a wrong clock.
const MAX_LEAD: Duration = Duration::from_secs(60);

/// The content of all packages of one spec.
pub(super) struct Release {
    /// What belongs at each path in the child's folder. If two packages have a path, the later one counts. An unpacked
    /// file has no checksum yet.
    entries: BTreeMap<PathBuf, Sent>,
    /// It is `None` without packages.
    heading: Option<String>,
    /// The pieces of the listed packages.
    pieces: Vec<Checksum>,
    /// A lock for each unpacked package, which keeps it from being evicted.
    held: Vec<File>,
}

/// How a child's folder compares with a release, as far as that shows without reading the child's files.
#[derive(Default)]
pub(super) struct Survey<'r> {
    /// The entries that are installed and synced, and have not changed since. An update leaves them alone.
    settled: Vec<Sighting<'r>>,
    /// All other entries. Each needs a verdict.
    pub doubtful: BTreeMap<PathBuf, Sent>,
}

impl Release {
    /// Reads packages that this node has listed or unpacked.
    pub fn open(data: &Path, packages: &[Package]) -> io::Result<Self> {
        let mut release = Self {
            entries: BTreeMap::new(),
            heading: (!packages.is_empty()).then(|| heading(packages)),
            pieces: Vec::new(),
            held: Vec::new(),
        };
        for package in packages {
            let to = Path::new(&package.to);
            let mut all = Vec::new();
            if stays_packed(data, package)
                && let Some(listed) = listing::list(data, &package.pieces)?
            {
                release.pieces.extend(&package.pieces);
                all.push((to.into(), Sent::folder(0o755)));
                all.extend(listed.into_iter().map(|(name, sent)| (to.join(name), sent)));
            } else {
                let folder = unpacked_folder(data, package);
                release.held.push(hold(&folder)?);
                add_unpacked(folder.join(CONTENT_FOLDER), to.into(), &mut all)?;
            }
            all.retain(|(path, _)| path.file_name().is_some() && !is_reserved(path));
            release.entries.append(&mut all.into_iter().collect());
        }
        Ok(release)
    }

    /// Each path, and whether it is a folder. A folder comes before its content.
    pub fn paths(&self) -> impl ExactSizeIterator<Item = (&Path, bool)> {
        self.entries
            .iter()
            .map(|(path, sent)| (path.as_path(), sent.kind() == Kind::Folder))
    }

    /// The checksum of what the packages have at this path.
    pub fn checksum_of(&self, path: &Path) -> Option<Checksum> {
        checksum_of(self.entries.get(path)?).ok()
    }

    /// Looks at each path, except for those that the small files of the spec cover.
    pub fn survey(
        &self,
        spec: &ProcessSpec,
        update: &mut FolderUpdate<'_>,
        lists: &NodeLists,
    ) -> io::Result<Survey<'_>> {
        let covered = BTreeSet::from_iter(spec.files.iter().map(|file| Path::new(&file.to)));
        let fingerprints = lists.fingerprints();
        let mut survey = Survey::default();
        survey.settled.reserve(self.entries.len());
        // The ledger has the same order, so one pass finds all its entries.
        let mut noted = update.ledger.entries.iter().peekable();
        for (path, sent) in self
            .entries
            .iter()
            .filter(|(path, _)| !covered.contains(path.as_path()))
        {
            let mut sent = sent.clone();
            // A folder that is deleted with its run needs no checksums.
            if !spec.is_transitory() {
                sent.checksum = checksum_of(&sent).map_err(at(path))?;
            }
            // A journal shares the fate of its database, and bytecode that of the files beside it.
            let stands_alone = journals::without_suffix(path).is_none() && !path.iter().any(|part| part == BYTECODE);
            while noted.next_if(|(known, _)| *known < path).is_some() {}
            if stands_alone
                && let Some((_, entry)) = noted.next_if(|(known, _)| *known == path)
                && entry.has_installed(&sent)
                && let Some(found) = update.child.stat(path)
                && fingerprints.prove(path, &found, &sent)
            {
                survey.settled.push((path, found, sent.checksum));
            } else {
                survey.doubtful.insert(path.clone(), sent);
            }
        }
        Ok(survey)
    }

    /// Removes the paths that are `leaving` from the folder of a child, and writes what differs there. A missing or damaged
    /// piece gives [`io::ErrorKind::InvalidData`].
    pub fn install(
        &self,
        spec: &ProcessSpec,
        leaving: &BTreeSet<PathBuf>,
        update: &mut FolderUpdate<'_>,
        lists: &NodeLists,
    ) -> io::Result<()> {
        let was_synced = !update.ledger.heading.is_empty() && !is_unfinished(&update.ledger.heading);
        update.save()?;
        announce(update)?;
        update.drop_paths(leaving);
        let Survey { mut settled, doubtful } = self.survey(spec, update, lists)?;
        // A fingerprint is taken before its file is read, so that it shows a change during the read.
        let looks = (doubtful.keys()).filter_map(|path| Some((path.as_path(), update.child.stat(path)?)));
        let mut as_sent: BTreeMap<_, _> = looks.collect();
        let verdicts = judge(&doubtful, spec, &update.ledger, &mut update.child);
        as_sent.retain(|path, _| !verdicts[*path].leaves_it_to_the_child());
        update.begin(Origin::Package, &doubtful, &verdicts)?;
        let list = begin_list(self.entries.keys(), &mut update.child)?;
        as_sent.extend(copy_all(&doubtful, &verdicts, &mut update.child)?);
        let Some(heading) = &self.heading else {
            lists.note_unpacked(&[], None)?;
            update.ledger.heading.clear();
            return update.child.remove(LIST.as_ref());
        };
        // The fingerprints, the ledger and the heading say that the files are complete, so they must reach the disk after them.
        let touched = as_sent.keys().copied().chain(leaving.iter().map(PathBuf::as_path));
        if !(was_synced && sync_few(touched, &mut update.child)?) {
            let folders = self.paths().filter_map(|(path, is_folder)| is_folder.then_some(path));
            sync_disks(&list, folders, &mut update.child)?;
        }
        if !spec.is_transitory() {
            settled.extend((as_sent.into_iter()).map(|(path, found)| (path, found, doubtful[path].checksum)));
            list.set_modified(SystemTime::now())?;
            lists.note_unpacked(&settled, Some(&fstat(&list)?))?;
        }
        update.finish(Origin::Package, &doubtful, &verdicts, spec.place.stay);
        update.ledger.heading = heading.clone().into();
        update.save()?;
        lists.sync_ledger()?;
        // The paths must be on the disk before their heading.
        list.sync_data()?;
        list.write_all_at(heading.as_bytes(), 0)?;
        list.sync_data()
    }

    /// Reads all pieces, and deletes the damaged ones, so that the node fetches them again.
    pub fn delete_damaged_pieces(&self, data: &Path) {
        for piece in &self.pieces {
            _ = FileFolder::holding(data, *piece).copy_to(*piece, &mut io::sink());
        }
    }
}

/// Whether a path belongs to the lists that the node keeps in a child's folder. A spec cannot send those.
pub(super) fn is_reserved(path: &Path) -> bool {
    path.starts_with(LIST) || path.starts_with(LEDGER)
}

/// Whether exactly these packages are already installed in the folder of a child.
pub(super) fn is_installed(packages: &[Package], child: &mut FolderWriter) -> bool {
    if child.metadata(LIST.as_ref()).is_none() {
        return packages.is_empty();
    }
    installed_heading(child) == heading(packages).as_bytes()
}

/// The heading of [`LIST`], which is empty without that file.
pub(super) fn installed_heading(child: &mut FolderWriter) -> Vec<u8> {
    let Ok(list) = child.read(LIST.as_ref()) else {
        return Vec::new();
    };
    items(list.take(UNFINISHED.len() as u64)).next().unwrap_or_default()
}

pub(super) fn is_unfinished(heading: &[u8]) -> bool {
    heading == UNFINISHED
}

/// The paths in a child's folder that came from packages.
pub(super) fn earlier_paths(child: &mut FolderWriter) -> BTreeSet<PathBuf> {
    child.read(LIST.as_ref()).map(installed_paths).unwrap_or_default()
}

/// Reads the paths in a file `.pando-packages`. Each returned path is relative, and has no `..`.
pub fn installed_paths(list: impl Read) -> BTreeSet<PathBuf> {
    items(list).skip(1).filter_map(|name| path_in(&name)).collect()
}

/// The time for a file that replaces one of the time `old`. Many caches compare only whole seconds.
pub(super) fn time_after(old: SystemTime) -> SystemTime {
    let now = SystemTime::now();
    if old < now + MAX_LEAD {
        now.max(old + Duration::from_secs(1))
    } else {
        now
    }
}

/// The hashed text is a stored format. If it changed, an upgrade would restore all packages.
fn heading(packages: &[Package]) -> String {
    let named: String = packages
        .iter()
        .map(|one| format!("Some(\"{}\"){}\0", identity(one), one.to))
        .collect();
    Checksum::of(named.as_bytes()).to_string()
}

/// From here on no release counts as installed, so the next start repeats an interrupted update.
fn announce(update: &mut FolderUpdate<'_>) -> io::Result<()> {
    let earlier = earlier_paths(&mut update.child);
    let list = begin_list(earlier.iter(), &mut update.child)?;
    update.ledger.heading = UNFINISHED.into();
    if !earlier.is_empty() {
        list.sync_all()?;
        update.child.sync_names()?;
    }
    Ok(())
}

/// Writes [`LIST`] with dashes in place of its checksum.
fn begin_list<'p>(paths: impl Iterator<Item = &'p PathBuf>, child: &mut FolderWriter) -> io::Result<File> {
    let mut list = child.file(LIST.as_ref())?;
    let mut items = vec![UNFINISHED.as_slice()];
    items.extend(paths.map(|path| path.as_os_str().as_bytes()));
    // The last item ends with a zero byte too.
    items.push(b"");
    list.write_all(&items.join(&0))?;
    Ok(list)
}

/// Describes an unpacked entry and all below it.
fn add_unpacked(from: PathBuf, to: PathBuf, all: &mut Vec<(PathBuf, Sent)>) -> io::Result<()> {
    let found = from.symlink_metadata()?;
    let mode = found.mode() & 0o7777;
    let sent = if found.is_dir() {
        for entry in fs::read_dir(&from)? {
            let entry = entry?;
            add_unpacked(entry.path(), to.join(entry.file_name()), all)?;
        }
        Sent::folder(mode)
    } else if found.is_symlink() {
        Sent::link(from.read_link()?)
    } else {
        Sent {
            checksum: UNHASHED,
            mode,
            from: Source::File(from),
        }
    };
    all.push((to, sent));
    Ok(())
}

/// This reads an unpacked file.
fn checksum_of(sent: &Sent) -> io::Result<Checksum> {
    match &sent.from {
        Source::File(path) => checksum_of_file(File::open(path)?),
        Source::Folder | Source::Link(_) | Source::Packed(_) => Ok(sent.checksum),
    }
}

/// Returns the entries that it has written.
fn copy_all<'s>(
    all: &BTreeMap<PathBuf, Sent>,
    verdicts: &Verdicts<'s>,
    child: &mut FolderWriter,
) -> io::Result<Vec<(&'s Path, Stat)>> {
    // All stale bytecode goes before the first copy, because the packages may bring their own.
    for (path, verdict) in verdicts {
        if *verdict == Verdict::Write && all[*path].kind() != Kind::Folder {
            child.remove_bytecode_beside(path).map_err(at(path))?;
            child.remove_hollow_folder(path).map_err(at(path))?;
        }
    }
    let mut written = Vec::new();
    for (path, verdict) in verdicts {
        let is_there = *verdict == Verdict::Present && child.stat(path).is_some();
        if !is_there && !verdict.leaves_it_to_the_child() {
            copy(&all[*path], path, *verdict == Verdict::Refresh, child).map_err(at(path))?;
            written.extend(child.stat(path).map(|found| (*path, found)));
        }
    }
    Ok(written)
}

fn copy(sent: &Sent, to: &Path, is_unchanged: bool, child: &mut FolderWriter) -> io::Result<()> {
    let written = match &sent.from {
        Source::Link(target) => return child.link(to, target),
        Source::Folder => child.folder(to)?,
        Source::Packed(file) => write_file(to, is_unchanged, None, child, |target| {
            room::ensure(target, file.length())?;
            file.copy_to(target)
        })?,
        Source::File(path) => {
            let found = path.metadata()?;
            write_file(to, is_unchanged, Some(found.modified()?), child, |target| {
                room::ensure(target, found.len())?;
                // `io::copy` lets the kernel do the copy, which shares the blocks if the file system supports that.
                io::copy(&mut File::open(path)?, target).map(drop)
            })?
        }
    };
    written.set_permissions(Permissions::from_mode(sent.mode))
}

/// Only a new file gets `sent_time`, because a reproducible build gives all releases the same time.
fn write_file(
    to: &Path,
    is_unchanged: bool,
    sent_time: Option<SystemTime>,
    child: &mut FolderWriter,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<File> {
    let time = match child.metadata(to) {
        Some(old) if is_unchanged => Some(old.modified()?),
        Some(old) => Some(time_after(old.modified()?)),
        None => sent_time,
    };
    let mut target = child.file(to)?;
    fill(&mut target).inspect_err(|_| _ = child.remove(to))?;
    time.map_or(Ok(()), |time| target.set_modified(time))?;
    Ok(target)
}
