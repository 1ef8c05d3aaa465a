//! Brings the files of a spec into the cluster before the spec is applied.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::anyhow;
use futures_util::{StreamExt, TryStreamExt, stream};
use pando_protocol::files::{Checksum, FileCall, FileReply};
use pando_protocol::ids::NodeName;
use pando_protocol::message::{Call, Reply};
use pando_protocol::spec::TreeSpec;
use pando_spec_file::{LocalPackage, SpecSources};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{Connection, mismatched_answer, unexpected};
use crate::exit::Failure;
use crate::stderr;
use crate::terminal::ProgressLine;

/// A file travels twice: to one voter, and from there to the others. Each way may take 10 s.
const FILE_LIMIT: Duration = Duration::from_secs(25);
/// One piece travels while the voters store the other. More would only crowd a thin link.
const PIECES_AT_ONCE: usize = 2;
/// Without a terminal, a transfer prints a line this often.
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// How often lost files are sent again. After that, the cluster refuses the spec.
const RESENDS: usize = 2;
const BAR_WIDTH: usize = 30;

/// How much of a transfer is done.
struct Transfer {
    line: ProgressLine,
    sent: usize,
    total: usize,
    reported: Instant,
}

impl Transfer {
    fn add(&mut self, bytes: usize) {
        self.sent += bytes;
        let [sent, total] = [self.sent, self.total].map(|bytes| bytes as f64 / f64::from(1 << 20));
        let done = "#".repeat(self.sent * BAR_WIDTH / self.total.max(1));
        let text = format!("sending files [{done:BAR_WIDTH$}] {sent:.1} of {total:.1} MiB");
        self.line.show(&text);
        if !self.line.is_visible() && self.reported.elapsed() >= REPORT_EVERY {
            self.reported = Instant::now();
            stderr::eprint_message(format_args!("pando: {text}"));
        }
    }
}

impl Connection {
    /// Sends the files that the voters lack, and waits until the nodes have downloaded those with a URL.
    pub async fn send_files(&self, sources: &SpecSources) -> Result<(), Failure> {
        self.send_missing(sources).await?;
        self.await_downloads(&sources.spec, &mut ProgressLine::new()).await?;
        // If a voter has died meanwhile, a file may have lost its majority.
        for _ in 0..RESENDS {
            if self.send_missing(sources).await? == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Returns the number of bytes that it has sent.
    async fn send_missing(&self, SpecSources { contents, packages, .. }: &SpecSources) -> Result<usize, Failure> {
        let small = contents.iter().map(|(file, content)| (*file, content.len()));
        let sizes: BTreeMap<Checksum, usize> = small
            .chain(packages.iter().flat_map(|one| one.pieces.iter().copied()))
            .collect();
        let mut transfer = Transfer {
            line: ProgressLine::new(),
            sent: 0,
            total: 0,
            reported: Instant::now(),
        };
        if !sizes.is_empty() {
            let asked = self
                .file_call(FileCall::Missing(sizes.keys().copied().collect()))
                .await?;
            let FileReply::Missing(mut missing) = asked else {
                return Err(mismatched_answer());
            };
            transfer.total = missing.iter().filter_map(|file| sizes.get(file)).sum();
            for (_, content) in contents.iter().filter(|(file, _)| missing.remove(file)) {
                self.file_call(FileCall::Store(content.clone())).await?;
                transfer.add(content.len());
            }
            for package in packages {
                let pieces = package
                    .pieces
                    .iter()
                    .map(|(piece, _)| *piece)
                    .filter(|piece| missing.remove(piece));
                self.send_pieces(package, pieces.collect(), &mut transfer).await?;
            }
        }
        Ok(transfer.sent)
    }

    async fn send_pieces(
        &self,
        package: &LocalPackage,
        mut missing: BTreeSet<Checksum>,
        transfer: &mut Transfer,
    ) -> Result<(), Failure> {
        if missing.is_empty() {
            return Ok(());
        }
        let (read, mut pieces) = mpsc::channel(1);
        let package = package.clone();
        let reader = tokio::task::spawn_blocking(move || {
            package.read(|piece, content| {
                (!missing.remove(&piece) || read.blocking_send(content).is_ok()) && !missing.is_empty()
            })
        });
        let stored = stream::poll_fn(move |context| pieces.poll_recv(context)).map(async |content| {
            let length = content.len();
            self.file_call(FileCall::Store(content)).await.map(|_| length)
        });
        let mut stored = stored.buffer_unordered(PIECES_AT_ONCE);
        while let Some(length) = stored.try_next().await? {
            transfer.add(length);
        }
        reader
            .await
            .map_err(Failure::failed)?
            .map_err(|why| Failure::failed(anyhow!(why)))
    }

    /// Sends one request about files.
    pub async fn file_call(&self, call: FileCall) -> Result<FileReply, Failure> {
        match self
            .client
            .call_patiently(Call::Files(call), FILE_LIMIT, super::LONGEST_CALL)
            .await?
        {
            Reply::Files(reply) => Ok(reply),
            other => Err(unexpected(&other)),
        }
    }

    async fn await_downloads(&self, spec: &TreeSpec, progress: &mut ProgressLine) -> Result<(), Failure> {
        for (child, process) in spec.children_with_files() {
            for (name, call) in FileCall::ahead_of(&child, process) {
                while let FileReply::Downloading(nodes) = self.file_call(call.clone()).await?
                    && !nodes.is_empty()
                {
                    let nodes: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
                    progress.show(&format!("downloading {name} on {}", nodes.join(", ")));
                }
            }
        }
        Ok(())
    }
}
