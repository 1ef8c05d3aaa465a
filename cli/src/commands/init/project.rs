//! Finds what a new spec must not send from the folder of a project.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use pando_protocol::client::certs::CA_KEY_FILE;
use pando_protocol::client::identity::{CA_FILE, KEY_FILE};
use pando_protocol::package::MAX_PACKAGE_FILES;

use super::program::Program;

/// The spec is left out too, or each edit of it would restart all children.
/// `pando setup` writes the keys of each node into a file that ends in `.node`.
const ALWAYS_EXCLUDED: [&str; 9] = [
    "/pando.toml",
    ".git",
    ".env",
    ".env?*",
    "*.env",
    "*.log",
    "/*.node",
    CA_KEY_FILE,
    KEY_FILE,
];
const USUAL_ENVIRONMENTS: [&str; 2] = [".venv", "venv"];
/// The files beside a database have its name and a suffix such as `-wal`.
const DATABASE_ENDINGS: [&str; 4] = [".db", ".sqlite", ".sqlite3", ".rdb"];
const DATABASE_PATTERNS: [&str; 7] = [
    "*.db",
    "*.db-*",
    "*.sqlite",
    "*.sqlite-*",
    "*.sqlite3",
    "*.sqlite3-*",
    "*.rdb",
];
const SQLITE_HEADER: &[u8; 16] = b"SQLite format 3\0";

/// What a look at the folder has shown.
#[derive(Debug, Default)]
pub struct Project {
    /// The patterns for the key `exclude`.
    pub exclude: Vec<String>,
    /// Whether Python runs it.
    pub is_python: bool,
    left_environment: Option<String>,
    sent_environment: Option<String>,
    database: Option<String>,
    has_env_file: bool,
    has_requirements: bool,
    lacks_node_modules: bool,
}

impl Project {
    /// Looks through the folder, in which these programs run.
    pub fn survey(folder: &Path, programs: &[&Program]) -> Result<Self> {
        let home = std::env::home_dir().and_then(|home| home.canonicalize().ok());
        ensure!(
            folder.parent().is_some() && !home.is_some_and(|home| home.starts_with(folder)),
            "the spec would send your whole home folder to the nodes: put the program into a folder of its own, and run \
             `pando init` there"
        );
        let has = |name: &str| folder.join(name).is_file();
        let package = fs::read_to_string(folder.join("package.json")).unwrap_or_default();
        let mut project = Self {
            exclude: ALWAYS_EXCLUDED
                .into_iter()
                .chain(DATABASE_PATTERNS)
                .map(String::from)
                .collect(),
            is_python: programs.iter().any(|program| program.is_python()) || has("pyproject.toml"),
            has_env_file: has(".env"),
            has_requirements: has("requirements.txt"),
            lacks_node_modules: package.contains("\"dependencies\"") && !folder.join("node_modules").exists(),
            ..Self::default()
        };
        project.walk(folder, programs)?;
        for name in USUAL_ENVIRONMENTS {
            if project.sent_environment.as_deref() != Some(name) {
                project.leave_out(name, "");
            }
        }
        Ok(project)
    }

    /// Names the kinds of files that are not sent.
    pub fn left_out(&self) -> &'static str {
        if self.sent_environment.is_some() {
            ".git, .env, local databases, logs and the keys of a cluster"
        } else {
            ".git, virtual environments, .env, local databases, logs and the keys of a cluster"
        }
    }

    /// Says what the program will miss on the nodes, and how it can get that.
    pub fn hints(&self) -> Vec<String> {
        let mut hints = Vec::new();
        if let Some(name) = &self.sent_environment {
            hints.push(format!(
                "the virtual environment {name} is sent, because the command names it. The nodes need the same Python. \
                 Its scripts name this folder, so start a tool as `{name}/bin/python -m TOOL`"
            ));
        } else if self.left_environment.is_some() || self.has_requirements {
            hints.push(
                "the nodes use their own Python and its packages. To send your packages, run `pip install -r \
                 requirements.txt --target vendor`, add PYTHONPATH = \"vendor\" to env, and start a tool such as \
                 gunicorn as `python3 -m gunicorn`"
                    .into(),
            );
        }
        if self.lacks_node_modules {
            hints.push("the nodes install no packages: run `npm install` first, so that node_modules is sent".into());
        }
        if self.has_env_file {
            hints.push(
                "the program does not get .env. To send it, add \".env\" as a second entry of files, and write env_file = \
                 \".env\" above the children. For secrets that stay on the nodes, give env_file an absolute path"
                    .into(),
            );
        }
        if let Some(name) = &self.database {
            hints.push(format!(
                "the database {name} is not sent. Each copy of the program has its own folder, which a failover leaves \
                 behind. If the program keeps data there, remove count, and set place.stay = true for that child"
            ));
        }
        hints
    }

    fn walk(&mut self, top: &Path, programs: &[&Program]) -> Result<()> {
        let mut waiting = vec![String::new()];
        let mut seen = 0;
        while let Some(prefix) = waiting.pop() {
            // `apply` reports a folder that cannot be read.
            let Ok(entries) = fs::read_dir(top.join(&prefix)) else {
                continue;
            };
            for entry in entries {
                seen += 1;
                ensure!(
                    seen <= 2 * MAX_PACKAGE_FILES,
                    "a spec can send at most {MAX_PACKAGE_FILES} files, and this folder has more: run `pando init` in a \
                     folder that has only what the program needs"
                );
                let entry = entry.context("cannot list the files of this folder")?;
                let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
                let kind = entry.file_type().with_context(|| format!("cannot read {name:?}"))?;
                if kind.is_dir() {
                    if self.enters(&entry.path(), &name, programs) {
                        waiting.push(format!("{name}/"));
                    }
                } else if kind.is_file() {
                    self.look_at_file(&entry.path(), name);
                } else if !kind.is_symlink() {
                    self.leave_out(&name, "");
                }
            }
        }
        Ok(())
    }

    /// Leaves a folder out if that is needed. Returns whether its content is worth a look.
    fn enters(&mut self, path: &Path, name: &str, programs: &[&Program]) -> bool {
        let has = |file: &str| path.join(file).exists();
        if has("pyvenv.cfg") || has("conda-meta") {
            let inside = format!("{name}/bin/");
            let words = programs.iter().flat_map(|program| &program.words);
            let mut words = words.flat_map(|word| word.split_whitespace());
            if words.any(|word| word.trim_start_matches("./").starts_with(&inside)) {
                self.sent_environment = Some(name.into());
                return false;
            }
            self.left_environment = Some(name.into());
        } else if has("PG_VERSION") || has("ibdata1") {
            self.database = Some(name.into());
        } else {
            let belongs_to_cluster = has(CA_KEY_FILE) || (has(CA_FILE) && has(KEY_FILE)) || has("node.id");
            if !belongs_to_cluster {
                return !path.ends_with(".git") && !path.ends_with("node_modules");
            }
        }
        self.leave_out(name, "");
        false
    }

    fn look_at_file(&mut self, path: &Path, name: String) {
        if name.ends_with(".py") {
            self.is_python = true;
        } else if DATABASE_ENDINGS.iter().any(|ending| name.ends_with(ending)) {
            self.database = Some(name);
        } else if is_sqlite(path) {
            for suffix in ["", "-wal", "-shm", "-journal"] {
                self.leave_out(&name, suffix);
            }
            self.database = Some(name);
        }
    }

    fn leave_out(&mut self, name: &str, suffix: &str) {
        let mut pattern = String::from("/");
        for c in name.chars() {
            if "*?[]".contains(c) {
                pattern.extend(['[', c, ']']);
            } else {
                pattern.push(c);
            }
        }
        pattern.push_str(suffix);
        if !self.exclude.contains(&pattern) {
            self.exclude.push(pattern);
        }
    }
}

fn is_sqlite(path: &Path) -> bool {
    let mut header = [0; 16];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut header));
    read.is_ok() && header == *SQLITE_HEADER
}
