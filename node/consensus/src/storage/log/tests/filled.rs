//! Tests of torn writes and damage in log files that are filled with zeros in advance.

use super::*;
use crate::storage::damage::SECTOR;

fn filling() -> LogOptions {
    LogOptions {
        file_bytes: 8 << 10,
        fills_ahead: true,
        ..LogOptions::default()
    }
}

/// Commits the last entry and appends entries with payloads of these sizes, in one write.
fn write(files: &mut LogFiles, options: &LogOptions, sizes: &[usize]) {
    let last = files.positions().last;
    let indexes = next_index(last.map(|id| id.index))..;
    let record =
        |(index, size): (u64, &usize)| (StoredLogId::from(&id(1, index)), RecordedPayload(vec![1; *size].into()));
    files
        .change(
            last,
            &LogChange::Append(indexes.zip(sizes).map(record).collect()),
            options,
        )
        .unwrap();
    files.flush(options).unwrap();
}

/// A log file before and after its last write, which has several records and touches at least four sectors.
struct LastWrite {
    folder: TempDir,
    path: PathBuf,
    before: Vec<u8>,
    after: Vec<u8>,
    start: usize,
    end: usize,
}

impl LastWrite {
    /// The log has the entries 0 to 2 before. `shift` moves the write within its first sector.
    fn new(shift: usize, options: &LogOptions) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (mut files, _) = LogFiles::open(folder.path()).unwrap();
        [10, 1_500, 10 + shift]
            .iter()
            .for_each(|size| write(&mut files, options, &[*size]));
        let path = only_file(folder.path());
        let before = fs::read(&path).unwrap();
        let start = files.end() as usize;
        write(&mut files, options, &[20, 1_200, 30]);
        let after = fs::read(&path).unwrap();
        let end = files.end() as usize;
        Self {
            folder,
            path,
            before,
            after,
            start,
            end,
        }
    }

    /// Each file that a power loss can leave, with the end of its intact records.
    fn tears(&self) -> impl Iterator<Item = (Vec<u8>, usize)> {
        let sectors = self.start / SECTOR..self.end.div_ceil(SECTOR);
        let bounds = record_bounds(&self.after[..self.end]);
        (0..1 << sectors.len()).map(move |written| {
            let mut torn = self.before.clone();
            for (_, sector) in sectors.clone().enumerate().filter(|(bit, _)| written & (1 << bit) != 0) {
                torn[sector * SECTOR..][..SECTOR].copy_from_slice(&self.after[sector * SECTOR..][..SECTOR]);
            }
            let intact = *bounds.iter().rfind(|end| torn[..**end] == self.after[..**end]).unwrap();
            (torn, intact)
        })
    }

    fn open(&self, bytes: &[u8]) -> Result<(LogFiles, Vec<Cut>), StorageError> {
        fs::write(&self.path, bytes).unwrap();
        LogFiles::open(self.folder.path())
    }

    fn scan(&self, bytes: &[u8]) -> Result<usize, StorageError> {
        crate::storage::damage::scan(&self.path, bytes, 0, true, |_, _| Ok(())).map(|ending| ending.offset)
    }
}

#[test]
fn a_preallocated_log_file_keeps_its_size_after_a_small_write_and_after_reopening() {
    let last = LastWrite::new(0, &filling());
    assert_eq!(last.before.len(), last.after.len());
    let (files, cuts) = last.open(&last.after).unwrap();
    assert_eq!((files.end(), cuts), (last.end as u64, vec![]));
    assert!(fs::read(&last.path).unwrap() == last.after);
}

#[test]
fn a_torn_last_write_is_recognized_at_any_offset_and_with_any_sectors_missing() {
    for shift in 0..SECTOR {
        let last = LastWrite::new(shift, &filling());
        for (sectors, (torn, intact)) in last.tears().enumerate() {
            assert!(intact >= last.start);
            assert_eq!(
                last.scan(&torn).ok(),
                Some(intact),
                "shift {shift}, written sectors {sectors:b}"
            );
        }
    }
}

#[test]
fn the_remains_of_a_torn_write_are_erased_before_the_next_write() {
    let last = LastWrite::new(0, &filling());
    for (torn, intact) in last.tears() {
        let (mut files, cuts) = last.open(&torn).unwrap();
        assert_eq!(files.end(), intact as u64);
        assert_eq!(cuts.is_empty(), torn[intact..].iter().all(|byte| *byte == 0));
        assert!(files.positions().last.unwrap().index >= 2);
        assert!(fs::read(&last.path).unwrap()[intact..].iter().all(|byte| *byte == 0));
        write(&mut files, &filling(), &[10]);
        let positions = files.positions();
        drop(files);
        let (files, cuts) = LogFiles::open(last.folder.path()).unwrap();
        assert_eq!((files.positions(), cuts), (positions, vec![]));
    }
}

#[test]
fn a_lost_sector_before_the_last_write_is_damage() {
    for fills_ahead in [true, false] {
        let options = LogOptions {
            fills_ahead,
            ..filling()
        };
        let last = LastWrite::new(0, &options);
        // A node that has just started does not know the rules yet. Its write must count as a later one too.
        write(
            &mut last.open(&last.after).unwrap().0,
            &LogOptions {
                fills_ahead: false,
                ..options
            },
            &[10],
        );
        let good = fs::read(&last.path).unwrap();
        for sector in 0..last.end / SECTOR {
            let mut damaged = good.clone();
            damaged[sector * SECTOR..][..SECTOR].fill(0);
            let opened = last.open(&damaged);
            assert!(
                matches!(opened, Err(StorageError::Damaged { .. })),
                "sector {sector}: {opened:?}"
            );
            assert!(fs::read(&last.path).unwrap() == damaged, "a refused log was changed");
        }
    }
}

#[test]
fn a_flipped_bit_is_damage_even_in_the_last_write() {
    let last = LastWrite::new(0, &filling());
    for at in 0..last.end {
        let mut damaged = last.after.clone();
        damaged[at] ^= 1 << (at % 8);
        assert!(
            matches!(last.scan(&damaged), Err(StorageError::Damaged { .. })),
            "byte {at}"
        );
    }
}

#[test]
fn a_preallocated_log_file_is_trimmed_if_a_lower_size_limit_starts_a_new_file_early() {
    let last = LastWrite::new(0, &filling());
    write(
        &mut last.open(&last.after).unwrap().0,
        &LogOptions {
            file_bytes: 1_024,
            ..filling()
        },
        &[10],
    );
    let extent = LogFiles::open(last.folder.path()).unwrap().0.extent();
    assert_eq!((extent.files.len(), extent.last), (2, Some(6)));
}
