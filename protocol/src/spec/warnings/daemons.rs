//! Recognizes commands that hand their work to a daemon. Pando can stop only the descendants of a child.

use crate::spec::Command;

const CONTAINER_TOOLS: [&str; 6] = ["docker", "docker-compose", "podman", "podman-compose", "nerdctl", "ctr"];
const STARTING_WORDS: [&str; 4] = ["run", "start", "up", "exec"];

/// The warning for such a command. It also looks into the text after `sh -c`, and behind wrappers such as `sudo`.
pub(super) fn warning(command: &Command) -> Option<String> {
    let line = command.to_string().replace("\\\n", " ");
    let found = line.split([';', '&', '|', '\n']).find_map(|statement| {
        let mut words = statement.split(|c: char| c.is_whitespace() || "\"'`()".contains(c));
        let tool = words
            .by_ref()
            .filter_map(|word| word.rsplit('/').next())
            .find(|name| CONTAINER_TOOLS.contains(name) || ["systemd-run", "systemctl"].contains(name))?;
        match tool {
            "systemd-run" => words.all(|word| word != "--scope").then(|| tool.to_owned()),
            _ => words.find(|word| STARTING_WORDS.contains(word)).map(|verb| format!("{tool} {verb}")),
        }
    })?;
    Some(format!(
        "`{found}` leaves the program to another process, so Pando cannot be sure to stop it. After a restart or the loss \
         of a node, two copies can run at once: run the program directly, or with runc or bwrap as docs/containers.md shows"
    ))
}
