//! Simulates a process as a tokio runtime whose time moves only when the simulator says so.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Dropping it is a crash, and not running it is a pause.
pub struct Process {
    runtime: Runtime,
    /// The time up to which it has run.
    clock: Instant,
}

impl Process {
    /// Runs code that reads the clock of this process. Anywhere else, it would get the real time.
    pub fn on_its_clock<T>(&self, look: impl FnOnce() -> T) -> T {
        let _entered = self.runtime.enter();
        look()
    }

    pub fn new() -> Self {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .expect("a runtime");
        let clock = runtime.block_on(async { Instant::now() });
        Self { runtime, clock }
    }

    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.runtime.spawn(task)
    }

    /// Moves its clock by `milliseconds`, and runs its tasks. They run only in the last of these milliseconds.
    pub fn run(&mut self, milliseconds: u64) {
        self.clock += Duration::from_millis(milliseconds);
        self.runtime.block_on(async {
            if milliseconds > 1 {
                tokio::time::advance(Duration::from_millis(milliseconds - 1)).await;
            }
            tokio::time::sleep_until(self.clock).await;
        });
    }

    /// The result of a task that has finished.
    pub fn result<T>(&self, task: JoinHandle<T>) -> Option<T> {
        self.runtime.block_on(task).ok()
    }
}
