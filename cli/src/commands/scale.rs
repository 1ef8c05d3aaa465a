//! `pando scale`: gives a pool another number of workers.

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::Change;

use crate::context::Target;
use crate::exit::Failure;
use crate::{differences, values};

/// Changes the number of workers in a pool, until its spec is applied again
#[derive(Debug, Args)]
pub struct ScaleCommand {
    /// The pool: a child whose spec has the key `count`
    #[arg(value_parser = values::path)]
    pool: Path,
    /// How many workers
    #[arg(value_name = "N", value_parser = workers)]
    count: u32,
}

impl ScaleCommand {
    /// Asks for it, and shows what that changes.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self { pool, count } = self;
        let same = format!("{pool} already has that size: nothing was changed");
        differences::make(target, Change::Scale { pool, count }, &same).await
    }
}

fn workers(text: &str) -> Result<u32, String> {
    match values::number(text, "how many workers")? {
        0 => Err("expected 1 or more workers: `pando stop` stops a pool".into()),
        count => Ok(count),
    }
}
