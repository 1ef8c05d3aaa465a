//! Chooses the cluster and the identity of a command from the flags, then the environment, then the context file.
//!
//! ```text
//!   --endpoints, --identity        a flag
//!   --context NAME                 a flag that names a context of the file
//!   PANDO_ENDPOINTS, PANDO_IDENTITY
//!   PANDO_CONTEXT
//!   the file's current context     set by `pando context`, `dev`, `setup` and `certs`
//! ```
//!
//! The first in this list that gives a value wins, for endpoints and identity each. The file is `context.json` in
//! `$PANDO_HOME`; by default in the `pando` folder of the user's configuration. A child of `pando dev` has the user's
//! `HOME`, but ignores the current context there, because that may lead to production.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use pando_client::replace::FileReplacement;
use pando_protocol::input;
use serde::{Deserialize, Serialize};

use crate::exit::Failure;
use crate::output::shell_word;
use crate::stderr;

/// The flags that say which cluster to speak to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct Target {
    /// Nodes to contact: HOST:PORT, separated by commas [env: PANDO_ENDPOINTS]
    #[arg(long, alias = "endpoint", global = true, value_name = "HOST:PORT,..", value_delimiter = ',', value_parser = input::address)]
    #[arg(help_heading = "Cluster")]
    pub endpoints: Vec<String>,
    /// Folder with the client's certificate and key [env: PANDO_IDENTITY]
    #[arg(long, global = true, value_name = "DIR", help_heading = "Cluster")]
    pub identity: Option<PathBuf>,
    /// Name of a context in the context file [env: PANDO_CONTEXT]
    #[arg(long, global = true, value_name = "NAME", help_heading = "Cluster")]
    pub context: Option<String>,
}

/// The environment variables that this program reads, taken once, so that nothing below asks the process for them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Environment {
    /// `PANDO_ENDPOINTS`.
    pub endpoints: Option<OsString>,
    /// `PANDO_IDENTITY`.
    pub identity: Option<OsString>,
    /// `PANDO_CONTEXT`.
    pub context: Option<OsString>,
    /// `PANDO_HOME`.
    pub pando_home: Option<OsString>,
    /// `PANDO_NODE_SOCKET`, which a child has.
    pub node_socket: Option<OsString>,
    /// Whether `PANDO_DEV` is set, as in a child of `pando dev`.
    pub is_child_of_dev: bool,
    /// `XDG_CONFIG_HOME`.
    pub config_home: Option<OsString>,
    /// `XDG_STATE_HOME`.
    pub state_home: Option<OsString>,
    /// `HOME`.
    pub home: Option<OsString>,
}

impl Environment {
    /// Those of this process; an empty variable counts as unset.
    pub fn of_process() -> Self {
        let read = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        Self {
            endpoints: read("PANDO_ENDPOINTS"),
            identity: read("PANDO_IDENTITY"),
            context: read("PANDO_CONTEXT"),
            pando_home: read("PANDO_HOME"),
            node_socket: read(pando_protocol::child::SOCKET_VARIABLE),
            is_child_of_dev: read(pando_protocol::child::DEV_VARIABLE).is_some(),
            config_home: read("XDG_CONFIG_HOME"),
            state_home: read("XDG_STATE_HOME"),
            home: read("HOME"),
        }
    }

    /// The path of the context file.
    pub fn context_file(&self) -> Result<PathBuf, Failure> {
        let folder = match (&self.pando_home, &self.config_home) {
            (Some(pando), _) => {
                input::folder(pando.clone()).map_err(|why| Failure::usage(anyhow!("PANDO_HOME: {why}")))?
            }
            (None, Some(config)) => Path::new(config).join("pando"),
            (None, None) => self.home("the context file", "PANDO_HOME")?.join(".config/pando"),
        };
        Ok(folder.join("context.json"))
    }

    /// The folder in which `pando dev` keeps a cluster when it is not told where.
    pub fn dev_folder(&self) -> Result<PathBuf, Failure> {
        match &self.state_home {
            Some(state) => Ok(Path::new(state).join("pando/dev")),
            None => Ok(self
                .home("the data of `pando dev`", "--data")?
                .join(".local/state/pando/dev")),
        }
    }

    fn home(&self, what: &str, instead: &str) -> Result<&Path, Failure> {
        let home = self.home.as_ref().map(Path::new);
        home.ok_or_else(|| {
            Failure::usage(anyhow!(
                "HOME is not set, so there is no place for {what}: set HOME or {instead}"
            ))
        })
    }
}

/// A cluster to speak to, and as whom.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// Nodes to ask, `host:port`.
    pub endpoints: Vec<String>,
    /// The folder with the certificate and key to show.
    pub identity: PathBuf,
    /// The folder of the `pando dev` that runs it; `None` for other clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<PathBuf>,
}

/// The contexts that a user has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    /// The context that is used if none is named.
    #[serde(default)]
    pub current: Option<String>,
    /// All of them by name.
    #[serde(default)]
    pub contexts: BTreeMap<String, Context>,
}

impl Contexts {
    /// Reads the file. A missing file counts as empty.
    pub fn read(file: &Path) -> Result<Self, Failure> {
        let bytes = match fs::read(file) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => {
                let error =
                    anyhow::Error::new(error).context(format!("context file {} cannot be read", file.display()));
                return Err(Failure::usage(error));
            }
        };
        let parse = || anyhow::Ok(serde_json::from_str(&input::decode_text(&bytes)?)?);
        parse().map_err(|error| {
            let file = file.display();
            Failure::usage(anyhow!(
                "context file {file} is damaged ({error}): fix it or remove it; `pando dev` and `pando certs` write a \
                 new one"
            ))
        })
    }

    /// Adds `context` under `name`, and makes it the current one. It says so if commands went elsewhere before.
    pub fn remember(file: &Path, name: &str, context: Context) -> Result<(), Failure> {
        let mut contexts = Self::read(file)?;
        let identity = context.identity.clone();
        let replaced = contexts.contexts.insert(name.into(), context);
        let before = contexts.current.replace(name.into());
        contexts.write(file)?;
        if let Some(old) = replaced.filter(|old| old.identity != identity) {
            stderr::eprint_message(format_args!(
                "pando: the context {name} was replaced; it led to {} with the identity in {}",
                old.endpoints.join(","),
                old.identity.display()
            ));
        }
        if let Some(before) = before.filter(|before| before != name) {
            stderr::eprint_message(format_args!(
                "pando: the current context is now {name}, in all terminals; `pando context {}` switches back",
                shell_word(&before)
            ));
        }
        Ok(())
    }

    /// Makes an existing context the current one.
    pub fn select(&mut self, file: &Path, name: &str) -> Result<(), Failure> {
        self.named(name, file)?;
        self.current = Some(name.into());
        self.write(file)
    }

    fn write(&self, file: &Path) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(self).map_err(Failure::failed)? + "\n";
        replace_file(file, &text)
            .with_context(|| format!("context file {} cannot be written", file.display()))
            .map_err(Failure::failed)
    }

    fn named(&self, name: &str, file: &Path) -> Result<&Context, Failure> {
        self.contexts.get(name).ok_or_else(|| {
            let known: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let known = if known.is_empty() {
                "it has none".into()
            } else {
                format!("it has {}", known.join(", "))
            };
            Failure::usage(anyhow!("there is no context {name:?} in {}: {known}", file.display()))
        })
    }
}

/// Writes a file aside and renames it over `file`, so that a reader sees the old text or the new one. Makes its folder.
pub fn replace_file(file: &Path, text: &str) -> anyhow::Result<()> {
    let Some(folder) = file.parent() else {
        bail!("{} names no file", file.display())
    };
    fs::create_dir_all(folder).with_context(|| format!("cannot make the folder {}", folder.display()))?;
    // Several commands may run at once.
    let replacement = FileReplacement::of(file).through(file.with_extension(format!("{}.new", std::process::id())));
    replacement
        .write(text.as_bytes())
        .with_context(|| format!("cannot replace {}", file.display()))
}

/// The cluster that the flags, the environment and the context file name together.
///
/// Fails with exit code 3 if no cluster is named.
pub fn resolve(flags: &Target, environment: &Environment) -> Result<Context, Failure> {
    let flag_context = flags
        .context
        .as_deref()
        .map(|name| named_in_file(name, environment))
        .transpose()?;
    let from_flags = |value: fn(&Context) -> &[String]| flag_context.as_ref().map(|context| value(context).to_vec());
    let mut endpoints = Some(flags.endpoints.clone()).filter(|given| !given.is_empty());
    endpoints = endpoints.or_else(|| from_flags(|context| &context.endpoints));
    if endpoints.is_none() {
        endpoints = environment.endpoints.as_ref().map(parse_endpoints).transpose()?;
    }
    let mut identity = flags.identity.clone();
    identity = identity.or_else(|| flag_context.as_ref().map(|context| context.identity.clone()));
    identity = identity.or_else(|| environment.identity.as_ref().map(PathBuf::from));
    if let (Some(endpoints), Some(identity)) = (&endpoints, &identity) {
        return Ok(Context {
            endpoints: endpoints.clone(),
            identity: identity.clone(),
            data: flag_context.and_then(|context| context.data),
        });
    }
    let rest = remembered(environment)?;
    let data = rest.as_ref().and_then(|context| context.data.clone());
    let endpoints = endpoints.or_else(|| rest.as_ref().map(|context| context.endpoints.clone()));
    let identity = identity.or_else(|| rest.map(|context| context.identity));
    match (endpoints, identity) {
        (Some(endpoints), Some(identity)) => Ok(Context {
            endpoints,
            identity,
            data,
        }),
        (None, _) => Err(nothing_known(environment)),
        (Some(_), None) => Err(Failure::unreached(anyhow!(
            "no identity is known, and nodes only accept clients with a certificate: name a folder with --identity \
             DIR or PANDO_IDENTITY; `pando certs` makes one"
        ))),
    }
}

/// Names the cluster that a command reaches, if the user has several contexts.
pub fn label(flags: &Target) -> Option<String> {
    let environment = Environment::of_process();
    let Contexts { current, contexts } = Contexts::read(&environment.context_file().ok()?).ok()?;
    if contexts.len() < 2 {
        return None;
    }
    let endpoints = resolve(flags, &environment).ok()?.endpoints;
    let more = if endpoints.len() > 1 { ", …" } else { "" };
    let address = format!("{}{more}", endpoints.first()?);
    let variable = environment.context.and_then(|name| name.into_string().ok());
    let chosen = flags.context.clone().or(variable).or(current);
    // Endpoints from a flag or a variable can lead away from the chosen context.
    let is_reached = |context: &Context| endpoints.iter().all(|one| context.endpoints.contains(one));
    let mut names = chosen.iter().chain(contexts.keys());
    Some(match names.find(|name| contexts.get(*name).is_some_and(is_reached)) {
        Some(name) => format!("context {name} ({address})"),
        None => format!("the cluster at {address}"),
    })
}

/// Warns if a variable keeps this terminal from using the current context, which is `name`.
pub fn warn_if_overridden(name: &str, environment: &Environment) {
    let variables = [
        ("PANDO_ENDPOINTS", environment.endpoints.is_some()),
        ("PANDO_IDENTITY", environment.identity.is_some()),
        (
            "PANDO_CONTEXT",
            environment.context.as_ref().is_some_and(|other| other != name),
        ),
    ];
    for (variable, _) in variables.into_iter().filter(|(_, overrides)| *overrides) {
        stderr::eprint_message(format_args!(
            "pando: warning: {variable} overrides the context {name} in this terminal: `unset {variable}` ends that"
        ));
    }
}

/// Whether the user has named a cluster. A context that `pando dev` has made current does not count, so that a child of
/// another node on this machine does not send to that cluster.
pub fn is_cluster_named(flags: &Target, environment: &Environment) -> bool {
    let Environment {
        endpoints,
        identity,
        context,
        pando_home,
        ..
    } = environment;
    *flags != Target::default()
        || [endpoints, identity, context, pando_home]
            .iter()
            .any(|variable| variable.is_some())
        || remembered(environment).is_ok_and(|current| current.is_some_and(|current| current.data.is_none()))
}

/// The context that PANDO_CONTEXT names, or the current one of the file.
fn remembered(environment: &Environment) -> Result<Option<Context>, Failure> {
    if let Some(name) = &environment.context {
        return named_in_file(&name.to_string_lossy(), environment).map(Some);
    }
    // A child has `PANDO_HOME` only if its spec sets it.
    if environment.is_child_of_dev && environment.pando_home.is_none() {
        return Ok(None);
    }
    let file = environment.context_file()?;
    let contexts = Contexts::read(&file)?;
    contexts
        .current
        .as_ref()
        .map(|name| contexts.named(name, &file).cloned())
        .transpose()
}

fn named_in_file(name: &str, environment: &Environment) -> Result<Context, Failure> {
    let file = environment.context_file()?;
    Contexts::read(&file)?.named(name, &file).cloned()
}

fn nothing_known(environment: &Environment) -> Failure {
    if environment.node_socket.is_some() {
        return Failure::unreached(anyhow!(
            "no cluster is known: a child can use only `pando send`, `pando ask` and `pando message` through its node; \
             for other commands, name the cluster with --endpoints HOST:PORT --identity DIR"
        ));
    }
    let file = environment
        .context_file()
        .map(|file| file.display().to_string())
        .unwrap_or_default();
    Failure::unreached(anyhow!(
        "no cluster is known: no --endpoints, no PANDO_ENDPOINTS, and no context in {file}; `pando dev` starts a cluster here, \
         --endpoints HOST:PORT --identity DIR names another"
    ))
}

fn parse_endpoints(text: &OsString) -> Result<Vec<String>, Failure> {
    let text = text.to_string_lossy();
    let parsed: Result<Vec<String>, String> = text
        .trim()
        .trim_end_matches(',')
        .split(',')
        .map(input::address)
        .collect();
    parsed.map_err(|error| Failure::usage(anyhow!("PANDO_ENDPOINTS: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(folder: &Path) -> Environment {
        Environment {
            pando_home: Some(folder.into()),
            ..Environment::default()
        }
    }

    fn context(port: u16, identity: &str) -> Context {
        Context {
            endpoints: vec![format!("127.0.0.1:{port}")],
            identity: identity.into(),
            data: None,
        }
    }

    #[test]
    fn a_flag_wins_over_the_environment_and_that_over_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let mut environment = environment(folder.path());
        let file = environment.context_file().unwrap();
        Contexts::remember(&file, "other", context(1, "/other")).unwrap();
        Contexts::remember(&file, "dev", context(2, "/dev")).unwrap();
        assert_eq!(resolve(&Target::default(), &environment).unwrap(), context(2, "/dev"));

        environment.context = Some("other".into());
        assert_eq!(resolve(&Target::default(), &environment).unwrap(), context(1, "/other"));

        environment.endpoints = Some("127.0.0.1:3".into());
        assert_eq!(resolve(&Target::default(), &environment).unwrap(), context(3, "/other"));

        let named = Target {
            context: Some("dev".into()),
            ..Target::default()
        };
        assert_eq!(resolve(&named, &environment).unwrap(), context(2, "/dev"));

        let flags = Target {
            endpoints: vec!["127.0.0.1:4".into()],
            identity: Some("/flag".into()),
            context: None,
        };
        assert_eq!(resolve(&flags, &environment).unwrap(), context(4, "/flag"));
    }

    #[test]
    fn the_current_context_counts_as_an_explicit_choice_of_cluster_unless_pando_dev_wrote_it() {
        let folder = tempfile::tempdir().unwrap();
        let environment = Environment {
            home: Some(folder.path().into()),
            ..Environment::default()
        };
        let file = environment.context_file().unwrap();
        assert!(!is_cluster_named(&Target::default(), &environment));
        Contexts::remember(&file, "prod", context(1, "/prod")).unwrap();
        assert!(is_cluster_named(&Target::default(), &environment));
        Contexts::remember(
            &file,
            "dev",
            Context {
                data: Some("/data".into()),
                ..context(2, "/dev")
            },
        )
        .unwrap();
        assert!(!is_cluster_named(&Target::default(), &environment));
    }

    #[test]
    fn a_child_of_pando_dev_uses_a_context_only_if_a_flag_or_a_variable_names_it() {
        let folder = tempfile::tempdir().unwrap();
        let mut environment = Environment {
            home: Some(folder.path().into()),
            is_child_of_dev: true,
            ..Environment::default()
        };
        Contexts::remember(&environment.context_file().unwrap(), "prod", context(1, "/prod")).unwrap();
        assert!(!is_cluster_named(&Target::default(), &environment));
        assert!(resolve(&Target::default(), &environment).is_err());
        let only_endpoints = Target {
            endpoints: vec!["127.0.0.1:1".into()],
            ..Target::default()
        };
        assert!(resolve(&only_endpoints, &environment).is_err());
        environment.context = Some("prod".into());
        assert_eq!(resolve(&Target::default(), &environment).unwrap(), context(1, "/prod"));
    }

    #[test]
    fn without_a_context_the_error_says_how_to_start_a_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let failure = resolve(&Target::default(), &environment(folder.path())).unwrap_err();
        assert_eq!(failure.code, Some(crate::exit::Code::Unreached));
        assert!(format!("{:#}", failure.error.unwrap()).contains("`pando dev` starts a cluster here"));
    }

    #[test]
    fn a_damaged_file_is_named_and_left_as_it_is() {
        let folder = tempfile::tempdir().unwrap();
        let environment = environment(folder.path());
        let file = environment.context_file().unwrap();
        fs::write(&file, "{\"current\": ").unwrap();
        let failure = resolve(&Target::default(), &environment).unwrap_err();
        assert_eq!(failure.code, Some(crate::exit::Code::Usage));
        assert!(
            format!("{:#}", failure.error.unwrap()).contains(&format!("context file {} is damaged", file.display()))
        );
        assert!(Contexts::remember(&file, "dev", context(1, "/dev")).is_err());
        assert_eq!(fs::read_to_string(&file).unwrap(), "{\"current\": ");
    }

    #[test]
    fn the_context_file_is_in_pando_home_or_else_in_the_config_folder() {
        let mut environment = Environment {
            home: Some("/home/ada".into()),
            ..Environment::default()
        };
        assert_eq!(
            environment.context_file().unwrap(),
            Path::new("/home/ada/.config/pando/context.json")
        );
        environment.config_home = Some("/config".into());
        assert_eq!(
            environment.context_file().unwrap(),
            Path::new("/config/pando/context.json")
        );
        environment.pando_home = Some("/pando".into());
        assert_eq!(environment.context_file().unwrap(), Path::new("/pando/context.json"));
    }

    #[test]
    fn a_context_file_may_begin_with_a_byte_order_mark() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "\u{feff}{\"current\": \"dev\"}\r\n").unwrap();
        assert_eq!(Contexts::read(file.path()).unwrap().current.as_deref(), Some("dev"));
    }
}
