//! Brings the files of a spec into the cluster before the spec is applied.

use std::time::Duration;

use pando_protocol::files::{FileCall, FileReply};
use pando_protocol::ids::NodeName;
use pando_protocol::message::{Call, Reply};
use pando_protocol::spec::TreeSpec;
use pando_protocol::spec_file::SpecBundle;

use super::{Connection, another_question, unexpected};
use crate::exit::Failure;
use crate::terminal::ProgressLine;

/// A file travels twice: to one voter, and from there to the others. Each way may take 10 s.
const FILE_LIMIT: Duration = Duration::from_secs(25);

impl Connection {
    /// Sends the files that the voters lack, and waits until the nodes have downloaded those with a URL.
    ///
    /// # Errors
    /// The cluster cannot be reached, no majority can store a file, or a download fails.
    pub async fn send_files(&self, SpecBundle { spec, contents }: &SpecBundle) -> Result<(), Failure> {
        let mut progress = ProgressLine::new();
        if !contents.is_empty() {
            let asked = self.file_call(FileCall::Missing(contents.keys().copied().collect())).await?;
            let FileReply::Missing(missing) = asked else { return Err(another_question()) };
            for (index, content) in missing.iter().filter_map(|file| contents.get(file)).enumerate() {
                progress.show(&format!("sending file {} of {}", index + 1, missing.len()));
                self.file_call(FileCall::Store(content.clone())).await?;
            }
        }
        self.await_downloads(spec, &mut progress).await
    }

    /// Sends one request about files.
    ///
    /// # Errors
    /// The cluster cannot be reached, or refuses.
    pub async fn file_call(&self, call: FileCall) -> Result<FileReply, Failure> {
        match self.client.call_patiently(Call::Files(call), FILE_LIMIT, super::LONGEST_CALL).await? {
            Reply::Files(reply) => Ok(reply),
            other => Err(unexpected(&other)),
        }
    }

    async fn await_downloads(&self, spec: &TreeSpec, progress: &mut ProgressLine) -> Result<(), Failure> {
        for (child, process) in spec.children_with_files() {
            for file in process.files.iter().filter(|file| file.url.is_some()) {
                let (child, require) = (child.clone(), process.place.require.clone());
                let call = FileCall::Download { child, require, file: file.clone() };
                while let FileReply::Downloading(nodes) = self.file_call(call.clone()).await?
                    && !nodes.is_empty()
                {
                    let nodes: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
                    progress.show(&format!("downloading {:?} on {}", file.to, nodes.join(", ")));
                }
            }
        }
        Ok(())
    }
}
