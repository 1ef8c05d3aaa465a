//! Builds the text of a new spec, and the notes that `pando init` prints about it.

use std::collections::BTreeMap;
use std::path::Path;

use super::FILE;
use super::listening::{Listening, OwnPort};
use super::program::Program;
use super::project::Project;

/// So many patterns of `exclude` share a line.
const PATTERNS_PER_LINE: usize = 9;

/// A spec that is not written yet.
pub struct Draft {
    /// The name of the tree.
    pub name: String,
    /// The variables of all children.
    pub env: BTreeMap<String, String>,
    /// The name or file of the image.
    pub image: Option<String>,
    /// The folder to send.
    pub project: Option<Project>,
    /// At least one child.
    pub children: Vec<Child>,
    /// What the user may have to do.
    pub hints: Vec<String>,
}

/// A child of a new spec.
pub struct Child {
    /// Its id.
    pub id: String,
    /// Its command.
    pub program: Program,
    /// How it runs.
    pub kind: Kind,
}

/// How a child runs.
pub enum Kind {
    /// It runs all the time.
    Process,
    /// It accepts connections.
    Server(Listening),
    /// It has a mailbox.
    Worker,
    /// It runs on this schedule.
    Cron(String),
    /// It runs once in each deploy, before the others.
    Release,
}

impl Draft {
    /// The content of the file.
    pub fn text(&self) -> String {
        let mut text = format!("edition = 4\nname = {}\n", quoted(&self.name));
        if let Some(project) = &self.project {
            text += "# Each child gets a copy of this folder, without the excluded files.\n";
            text += "files = [{ from = \".\", to = \".\", keep_links = true, exclude = [\n";
            for patterns in project.exclude.chunks(PATTERNS_PER_LINE) {
                text += &format!("  {},\n", listed(patterns));
            }
            text += "] }]\n";
        }
        if self.env.is_empty() {
            text += "# env = { NAME = \"value\" }\n";
        } else {
            let entries = self
                .env
                .iter()
                .map(|(name, value)| format!("{} = {}", key(name), quoted(value)));
            text += &format!("env = {{ {} }}\n", Vec::from_iter(entries).join(", "));
        }
        if self.children.iter().any(|child| !matches!(child.kind, Kind::Cron(_))) {
            text += "# A deploy replaces one process after the other, and each new one must first stay healthy for this long.\n";
            text += "update = { healthy_for = \"5s\" }\n";
        }
        for child in &self.children {
            text += &self.text_of(child);
        }
        text
    }

    /// Says what the spec does.
    pub fn summary(&self) -> String {
        let mut text = format!("Wrote {FILE} for the tree /{}.\n", self.name);
        for child in &self.children {
            text += &format!("  /{}/{} {}.\n", self.name, child.id, child.purpose());
        }
        if let Some(project) = &self.project {
            text += &format!("It sends this folder, but leaves out {}.\n", project.left_out());
        }
        text
    }

    /// The commands that deploy and try the spec.
    pub fn next_steps(&self) -> String {
        let mut text = String::from("\nIf you have no cluster yet, run `pando dev` in another terminal. Then type:\n");
        text += "  pando apply --wait\n";
        for child in &self.children {
            let path = format!("{}/{}", self.name, child.id);
            match &child.kind {
                Kind::Server(_) if self.image.is_some() => text += &format!("  pando where {path}\n"),
                Kind::Server(listening) => text += &format!("  curl http://127.0.0.1:{}/\n", listening.of_clients),
                Kind::Worker => text += &format!("  pando ask {path} hello --fail-fast\n"),
                Kind::Cron(_) => text += &format!("  pando job run {path} --wait\n"),
                Kind::Process | Kind::Release => {}
            }
        }
        text + &format!("  pando logs {}\n", self.name)
    }

    fn text_of(&self, child: &Child) -> String {
        let mut text = format!("\n[[children]]\nid = {}\n", quoted(&child.id));
        let mut command_key = "command";
        if let Some(image) = &self.image {
            command_key = "args";
            text += &format!("image = {}\n", image_value(image));
            text +=
                "# If the container keeps data, as a database does, let it stay on its node:\n# place.stay = true\n";
        }
        if let Some(words) = child.program.words_to_expand() {
            text += &format!("{command_key} = [{}]\nexpand_env = true\n", listed(&words));
        } else if !child.program.words.is_empty() {
            text += &format!("{command_key} = [{}]\n", listed(&child.program.words));
        }
        text += &child.keys_of_kind();
        if child.program.has_own_queue() {
            text += "# Running tasks have this long to finish in a stop.\nshutdown = \"60s\"\n";
            // A shell that stays would not pass the signal on.
            if child.program.words.iter().all(|word| !word.contains([';', '&', '|'])) {
                text += "stop_group = false\n";
            }
        }
        let is_release = |child: &Child| matches!(child.kind, Kind::Release);
        if !is_release(child) && self.children.iter().any(is_release) {
            text += "after = [\"release\"]\n";
        }
        text
    }
}

impl Child {
    fn keys_of_kind(&self) -> String {
        match &self.kind {
            Kind::Process if self.program.names_port() => "count = 1\nports = { main = \"auto\" }\n".into(),
            Kind::Process => "count = 1\n".into(),
            Kind::Server(listening) => self.keys_of_server(*listening),
            Kind::Worker => "count = 2\n\
                 # A failed message is tried again. One that keeps failing or crashing becomes a dead letter.\n\
                 mailbox = { handling_timeout = \"30s\" }\n"
                .into(),
            Kind::Cron(schedule) => format!(
                "cron = {}\n# The time zone of the schedule, such as \"Europe/Berlin\".\nzone = \"UTC\"\n",
                quoted(schedule)
            ),
            Kind::Release => "# It runs once in each deploy, and the others wait for its success.\njob = true\n".into(),
        }
    }

    fn keys_of_server(&self, listening: Listening) -> String {
        let mut text = match listening.own {
            OwnPort::Auto => {
                "count = 2\n# Each copy must listen on the port in $PORT.\nports = { http = \"auto\" }\n".into()
            }
            OwnPort::Fixed(port) => format!("# The program listens on this port.\nport = {port}\n"),
        };
        if listening.has_service() {
            text += "# Every node accepts clients at this port of 127.0.0.1, and forwards them to the program.\n";
            text += &format!("service = {}\n", listening.of_clients);
        } else {
            let other = if listening.of_clients == 18000 { 18001 } else { 18000 };
            text += "# For an address that works on every node, choose another port:\n";
            text += &format!("# service = {other}\n");
        }
        if self.program.is_in_image {
            // An image may be a database, which needs the longer default of `within` for its recovery.
            text += "# For a web server, http = \"/\" instead of tcp = true also catches errors.\n";
            text + "ready = { tcp = true }\n"
        } else {
            // A server such as gunicorn accepts connections before it loads the application, so TCP would prove nothing.
            text += "# It is ready once it answers without a server error. Without HTTP, write ready = { tcp = true }, and no alive.\n";
            text += "ready = { http = \"/\", accept_4xx = true, within = \"30s\" }\n";
            text += "# A copy that stops answering is restarted. If you have a page that needs no database, name it here.\n";
            text + "alive = { http = \"/\" }\n"
        }
    }

    fn purpose(&self) -> String {
        match &self.kind {
            Kind::Process => "runs all the time".into(),
            Kind::Server(listening) => {
                let port = listening.of_clients;
                match listening.own {
                    OwnPort::Auto => {
                        format!("has two copies that listen on $PORT, and every node serves them at 127.0.0.1:{port}")
                    }
                    OwnPort::Fixed(own) if listening.has_service() => {
                        format!(
                            "listens on port {own}, and every node serves it at 127.0.0.1:{port}. Each deploy interrupts it"
                        )
                    }
                    OwnPort::Fixed(_) => format!("listens on port {port} of the node that runs it"),
                }
            }
            Kind::Worker if self.program.runs(&["pando"]) => {
                "runs the command once for each message, which comes on standard input".into()
            }
            Kind::Worker => "has two workers, which must speak Pando's worker protocol".into(),
            Kind::Cron(_) => "runs on its schedule, in UTC".into(),
            Kind::Release => "runs once in each deploy, before the others".into(),
        }
    }
}

/// A plain text stands for a file, or for a name with a tag or digest.
fn image_value(image: &str) -> String {
    let last_part = image.rsplit('/').next().unwrap_or(image);
    let is_file = Path::new(image).is_file() || last_part.contains(".tar") || last_part.ends_with(".tgz");
    if is_file || last_part.contains([':', '@']) {
        quoted(image)
    } else {
        format!("{{ pull = {} }}", quoted(image))
    }
}

fn listed(texts: &[String]) -> String {
    Vec::from_iter(texts.iter().map(|text| quoted(text))).join(", ")
}

fn key(name: &str) -> String {
    if !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        name.into()
    } else {
        quoted(name)
    }
}

/// A string of JSON is one of TOML too, except that TOML forbids the character DEL.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string().replace('\u{7f}', "\\u007f")
}
