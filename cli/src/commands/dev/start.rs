//! `pando dev start`: asks the running `pando dev` to start a dead node, so that its Ctrl-C still stops it.

use std::path::Path;

use anyhow::anyhow;
use pando_protocol::ids::NodeName;

use super::control::{self, DevRequest, DevResponse};
use super::layout::DevLayout;
use crate::exit::Failure;
use crate::output;

/// Starts a node.
pub async fn run(folder: &Path, name: &NodeName) -> Result<(), Failure> {
    DevLayout::read(folder)?.node(name)?;
    match control::ask(folder, &DevRequest::Start(name.clone())).await? {
        DevResponse::Done(what) => output::emit(&format!("{what}\n")),
        DevResponse::Refused(why) => Err(Failure::refused(anyhow!(why))),
        DevResponse::Failed(why) => Err(Failure::failed(anyhow!(why))),
    }
}
