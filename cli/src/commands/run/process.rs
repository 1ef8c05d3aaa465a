//! Turns the flags of `pando run` into the keys of a process.

use std::path::{Component, Path, PathBuf};

use clap::Args;
use pando_protocol::ids::NodeName;
use pando_protocol::on_demand::assignments;
use serde_json::{Map, Value, json};

#[derive(Debug, Args)]
pub struct TaskProcess {
    /// Environment variable of the task; may be repeated
    #[arg(long, short, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Local file or folder to copy into the task's folder; may be repeated
    #[arg(long, value_name = "PATH")]
    file: Vec<String>,
    /// Label that the node must have; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    require: Vec<String>,
    /// Node on which the task runs
    #[arg(long, value_name = "NAME")]
    node: Option<NodeName>,
    /// Working folder on the node; a relative program is then looked up there and is not sent
    #[arg(long, value_name = "FOLDER")]
    cwd: Option<String>,
    /// User that runs the task
    #[arg(long)]
    user: Option<String>,
    /// Memory limit, such as 512MiB
    #[arg(long, value_name = "SIZE")]
    memory: Option<String>,
    /// Time between SIGTERM and SIGKILL if the task is stopped [default: 5s]
    #[arg(long, value_name = "DURATION")]
    shutdown: Option<String>,
    /// Program and arguments; a relative path such as ./migrate is a local file, which is sent to the node
    #[arg(required = true, trailing_var_arg = true)]
    command: Vec<String>,
}

impl TaskProcess {
    pub fn keys(&self) -> Result<Map<String, Value>, String> {
        let mut command = self.command.clone();
        let mut sent = self.file.clone();
        if let Some(program) = command.first_mut()
            && self.cwd.is_none()
            && program.contains('/')
            && !program.starts_with('/')
            && !program.split('/').next().is_some_and(|start| start.contains(' '))
        {
            if !sent.iter().any(|file| copy_of(program).starts_with(copy_of(file))) {
                sent.push(program.clone());
            }
            *program = copy_of(program).display().to_string();
        }
        if let Some(missing) = sent.iter().find(|file| !Path::new(file).exists()) {
            return Err(format!(
                "there is no file {missing:?} on this machine, so it cannot be sent to the node"
            ));
        }
        let mut place = json!({ "require": self.require });
        if let Some(node) = &self.node {
            place["node"] = json!(node);
        }
        let keys = [
            ("command", json!(command)),
            (
                "env",
                json!(assignments(&self.env).map_err(|why| format!("--env: {why}"))?),
            ),
            (
                "files",
                sent.iter()
                    .map(|from| json!({ "from": from, "to": copy_of(from) }))
                    .collect(),
            ),
            ("place", place),
            ("cwd", json!(self.cwd)),
            ("user", json!(self.user)),
            ("memory", json!(self.memory)),
            ("shutdown", json!(self.shutdown)),
        ];
        Ok(keys
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(key, value)| (key.into(), value))
            .collect())
    }
}

/// Where the task finds a local file. A file below the current folder keeps its path, and any other keeps its name.
fn copy_of(local: &str) -> PathBuf {
    let local = Path::new(local);
    let is_below = local
        .components()
        .all(|part| matches!(part, Component::CurDir | Component::Normal(_)));
    let kept = if is_below {
        local.as_os_str()
    } else {
        local.file_name().unwrap_or_default()
    };
    Path::new(".").join(kept).components().collect()
}
