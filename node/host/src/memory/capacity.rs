//! Computes the largest replicated state that fits into the memory of this process.

use serde::{Deserialize, Serialize};

use super::MemoryReading;

/// The largest weight of the state, in bytes, that a voter can hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// The capacity that follows from the memory limit alone.
    pub planned: u64,
    /// The capacity that follows from the current memory usage. It is never above `planned`.
    pub now: u64,
    /// The memory limit and its source, as text for error messages.
    pub limit: String,
}

impl Capacity {
    /// The capacity of a process that holds a state of this weight.
    pub fn of(memory: MemoryReading, weight: u64) -> Self {
        // A voter holds two states while it writes or installs a snapshot, and the allocator rounds sizes up.
        let planned = memory.usable.saturating_sub(WITHOUT_STATE) / 3;
        // Specs, and small messages with ids and headers, take several times their weight. So the state may grow only
        // by a quarter of what the process has to spare, and has to shrink if it has nothing.
        let now = (weight + memory.usable / 16 * 3).saturating_sub(memory.used / 4);
        Self {
            planned,
            now: planned.min(now),
            limit: memory.to_string(),
        }
    }
}

/// The bytes that a voter needs for its program, its connections and the newest part of its log.
const WITHOUT_STATE: u64 = 64 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_gets_a_third_of_the_limit_and_stops_growing_if_the_process_is_nearly_full() {
        let at = |used: u64, weight: u64| {
            Capacity::of(
                MemoryReading {
                    usable: 1_024 << 20,
                    used: used << 20,
                    source: "",
                },
                weight << 20,
            )
            .now >> 20
        };
        assert_eq!(at(400, 300), 320);
        assert_eq!(at(768, 100), 100);
        assert_eq!(at(808, 100), 90);
    }
}
