//! Holds the lines of the node's own log that wait to be written. Adding a line never waits for the output.

use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// This is room for several thousand lines. Further lines are dropped, and the log says later how many.
const MOST_BYTES: usize = 1 << 20;

/// The waiting lines. Each call of [`Write::write`] adds one line.
pub(super) struct Backlog {
    lines: Mutex<WaitingLines>,
    changed: Condvar,
}

struct WaitingLines {
    bytes: Vec<u8>,
    dropped: u64,
    is_writing: bool,
}

impl Backlog {
    pub(super) const fn new() -> Self {
        let lines = WaitingLines {
            bytes: Vec::new(),
            dropped: 0,
            is_writing: false,
        };
        Self {
            lines: Mutex::new(lines),
            changed: Condvar::new(),
        }
    }

    /// Writes the lines as they come, for the life of the process. Lines that the output refuses are lost.
    pub(super) fn copy_to(&self, mut output: impl Write) -> ! {
        loop {
            let waiting = self.changed.wait_while(self.lock(), |lines| lines.bytes.is_empty());
            let mut lines = waiting.unwrap_or_else(PoisonError::into_inner);
            let bytes = std::mem::take(&mut lines.bytes);
            let dropped = std::mem::take(&mut lines.dropped);
            lines.is_writing = true;
            drop(lines);
            // One write for each line keeps it whole if other processes share the output.
            bytes
                .split_inclusive(|byte| *byte == b'\n')
                .for_each(|line| _ = output.write_all(line));
            if dropped > 0 {
                let note = format!("pando-node: {dropped} lines are missing here: standard error was too slow\n");
                _ = output.write_all(note.as_bytes());
            }
            self.lock().is_writing = false;
            self.changed.notify_all();
        }
    }

    pub(super) fn wait_until_empty(&self, limit: Duration) {
        drop(
            self.changed
                .wait_timeout_while(self.lock(), limit, |lines| lines.is_writing || !lines.bytes.is_empty()),
        );
    }

    fn lock(&self) -> MutexGuard<'_, WaitingLines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Write for &Backlog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut lines = self.lock();
        if lines.bytes.len() < MOST_BYTES {
            lines.bytes.extend_from_slice(line);
        } else {
            lines.dropped += 1;
        }
        drop(lines);
        self.changed.notify_all();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn a_blocked_output_does_not_block_logging_and_lost_lines_are_counted() {
        const LINES: usize = 5_000;
        static BACKLOG: Backlog = Backlog::new();
        let (reader, writer) = io::pipe().unwrap();
        std::thread::spawn(|| BACKLOG.copy_to(writer));
        for number in 0..LINES {
            (&BACKLOG).write_all(format!("{number:0999}\n").as_bytes()).unwrap();
        }
        let mut lines = BufReader::new(reader).lines();
        let mut next = 0;
        let mut gaps = 0;
        while next < LINES {
            let line = lines.next().unwrap().unwrap();
            if let Some(note) = line.strip_prefix("pando-node: ") {
                next += note.split(' ').next().unwrap().parse::<usize>().unwrap();
                gaps += 1;
            } else {
                assert_eq!(line.parse(), Ok(next));
                next += 1;
            }
        }
        assert!(next == LINES && gaps > 0, "{next} lines and {gaps} gaps");
    }
}
