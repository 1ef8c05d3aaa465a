//! Builds the image that the Compose file runs.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use pando_tests::programs;

use crate::process;

/// For building the image from nothing, on two slow cores.
const BUILD: Duration = Duration::from_secs(90 * 60);
/// The programs that the first stage of the Dockerfile builds.
const PROGRAMS: [&str; 6] = [
    "pando",
    "pando-node",
    "shop-web",
    "shop-load",
    "shop-feed",
    "mail-worker",
];

/// How the programs get into the image.
#[derive(Debug, Clone, Copy)]
pub enum Image {
    /// The Dockerfile builds them with optimization.
    Optimized,
    /// The Dockerfile builds them as Compose does by default.
    Default,
    /// The last stage of the Dockerfile copies those of `cargo build`.
    OfBuiltPrograms,
}

impl Image {
    /// Builds the image `pando` from the project in `root`. `compose` is the Compose command for that project.
    pub fn build(self, root: &Path, mut compose: Command) -> Result<()> {
        match self {
            Self::Optimized => process::run(compose.arg("build").env("PANDO_PROFILE", "release"), BUILD).map(drop),
            Self::Default => process::run(compose.arg("build").env_remove("PANDO_PROFILE"), BUILD).map(drop),
            Self::OfBuiltPrograms => build_last_stage(root),
        }
    }
}

fn build_last_stage(root: &Path) -> Result<()> {
    let dockerfile = fs::read_to_string(root.join("Dockerfile"))?;
    let start = dockerfile
        .rfind("\nFROM ")
        .context("the Dockerfile has no second stage")?;
    let context = tempfile::tempdir()?;
    fs::write(
        context.path().join("Dockerfile"),
        dockerfile[start..].replace("--from=build /image/", ""),
    )?;
    fs::create_dir(context.path().join("bin"))?;
    for program in PROGRAMS {
        fs::copy(
            programs::folder().join(program),
            context.path().join("bin").join(program),
        )?;
    }
    process::run(
        Command::new("cp")
            .arg("-r")
            .arg(root.join("examples"))
            .arg(context.path()),
        BUILD,
    )?;
    process::run(
        Command::new("docker")
            .args(["build", "--tag", "pando"])
            .arg(context.path()),
        BUILD,
    )
    .map(drop)
}
