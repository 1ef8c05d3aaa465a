//! Hands the pipes of a run over to the node's next program. The output waits in the pipes meanwhile.

use std::io;

use pando_node_host::handover::{DescriptorNumber, InheritedDescriptors, KeptDescriptors};
use serde::{Deserialize, Serialize};
use tokio::net::unix::pipe::Receiver;
use tokio::sync::{mpsc, oneshot};

use super::last_lines::LastLines;
use super::splitter::Splitter;
use super::{Pipes, RunOutput};

/// The pipes of a run, and what was read from them but is not logged yet.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedOutput {
    stdout: DescriptorNumber,
    stderr: DescriptorNumber,
    redirect_stderr: bool,
    unfinished: UnfinishedOutput,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct UnfinishedOutput {
    pub streams: [Splitter; 2],
    pub last_errors: LastLines,
}

/// Pipes that nobody reads any more.
#[derive(Debug)]
pub(super) struct PausedOutput(Pipes);

/// Ends the reading of a run's output for a handover.
#[derive(Debug)]
pub struct OutputPause(mpsc::Sender<oneshot::Sender<PausedOutput>>);

#[derive(Debug, Default)]
pub(super) struct PauseRequests(Option<mpsc::Receiver<oneshot::Sender<PausedOutput>>>);

impl PauseRequests {
    /// This is cancel-safe.
    pub async fn next(&mut self) -> oneshot::Sender<PausedOutput> {
        if let Some(requests) = &mut self.0
            && let Some(reply) = requests.recv().await
        {
            return reply;
        }
        std::future::pending().await
    }
}

impl OutputPause {
    /// Returns `None` if the run has closed both its streams.
    pub async fn save(self, kept: &mut KeptDescriptors) -> Option<SavedOutput> {
        let (reply, paused) = oneshot::channel();
        self.0.send(reply).await.ok()?;
        // If the reading ends at this moment, the request may stay in the queue until its last sender is gone.
        drop(self);
        let PausedOutput(Pipes {
            stdout,
            stderr,
            redirect_stderr,
            unfinished,
            ..
        }) = paused.await.ok()?;
        Some(SavedOutput {
            stdout: kept.keep(stdout),
            stderr: kept.keep(stderr),
            redirect_stderr,
            unfinished,
        })
    }
}

impl Pipes {
    /// Makes the handle with which a handover ends the reading.
    pub fn pause_handle(&mut self) -> OutputPause {
        let (pause, requests) = mpsc::channel(1);
        self.pause = PauseRequests(Some(requests));
        OutputPause(pause)
    }

    /// Takes over the pipes of the previous program. If there are none, this makes pipes that have ended.
    pub fn resume(saved: Option<SavedOutput>, inherited: &mut InheritedDescriptors) -> io::Result<Self> {
        let Some(SavedOutput {
            stdout,
            stderr,
            redirect_stderr,
            mut unfinished,
        }) = saved
        else {
            return Ok(Self::make(false)?.0);
        };
        unfinished.streams.iter_mut().for_each(Splitter::resume);
        let stdout = Receiver::from_owned_fd(inherited.take(stdout)?)?;
        let stderr = Receiver::from_owned_fd(inherited.take(stderr)?)?;
        Ok(Self {
            unfinished,
            ..Self::new(stdout, stderr, redirect_stderr)
        })
    }
}

impl RunOutput {
    pub(super) fn pause(self, pipes: Pipes) -> PausedOutput {
        self.writer.count_lost(&self.path, self.lost);
        let last_errors = self.last_errors.borrow().clone();
        PausedOutput(Pipes {
            unfinished: UnfinishedOutput {
                streams: self.streams,
                last_errors,
            },
            ..pipes
        })
    }
}
