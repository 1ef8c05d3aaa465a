//! Runs `pando dev` with a long lease. On a busy machine, a short one can end, and that changes the stored counters.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use pando_tests::cluster::{SOON, Timers, send};
use pando_tests::programs;
use pando_tests::wait::wait_until_blocking;
use rustix::process::Signal;

/// A `pando dev` that is stopped however the test ends.
pub struct PatientDev {
    process: Child,
    log: PathBuf,
}

impl PatientDev {
    /// Starts the cluster in `folder/data`, and waits until it is up. `dev::run` finds it from `folder`.
    pub fn start(folder: &Path, data: &str) -> Self {
        let log = folder.join("dev.log");
        let file = File::create(&log).unwrap();
        let mut command = Command::new(programs::folder().join("pando"));
        command.args(["dev", "--data", data]).current_dir(folder);
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file);
        command
            .env_remove("PANDO_ENDPOINTS")
            .env_remove("PANDO_IDENTITY")
            .env_remove("PANDO_CONTEXT");
        command
            .env("PANDO_HOME", folder.join("home"))
            .env("XDG_STATE_HOME", folder.join("state"));
        for flag in Timers::PATIENT.flags() {
            let (name, value) = flag.trim_start_matches('-').split_once('=').unwrap();
            command.env(format!("PANDO_NODE_{}", name.to_uppercase().replace('-', "_")), value);
        }
        let dev = Self {
            process: command.spawn().unwrap(),
            log,
        };
        wait_until_blocking(
            "the cluster",
            SOON,
            || dev.said(),
            |text| text.contains("Ctrl-C here stops everything."),
        );
        dev
    }

    /// Stops the cluster as Ctrl-C does, and waits for its end.
    pub fn interrupt(&mut self) {
        send(self.process.id(), Signal::INT);
        let status = wait_until_blocking(
            "pando dev to end",
            SOON,
            || self.process.try_wait().unwrap(),
            Option::is_some,
        );
        assert!(status.is_some_and(|status| status.success()), "{}", self.said());
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for PatientDev {
    fn drop(&mut self) {
        if self.process.try_wait().is_ok_and(|ended| ended.is_none()) {
            send(self.process.id(), Signal::TERM);
            _ = self.process.wait();
        }
    }
}
