//! `pando completions`: prints the completion script for a shell.

use clap::{Args, Command, ValueEnum};
use clap_complete::Shell;

use crate::exit::Failure;
use crate::output;

/// Prints completions for a shell
///
/// bash: pando completions bash > ~/.local/share/bash-completion/completions/pando
///
/// zsh: pando completions zsh > DIR/_pando, in a DIR of $fpath
///
/// fish: pando completions fish > ~/.config/fish/completions/pando.fish
#[derive(Debug, Args)]
pub struct CompletionsCommand {
    /// The shell
    #[arg(value_enum)]
    shell: KnownShell,
}

/// The shells that are known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum KnownShell {
    Bash,
    Zsh,
    Fish,
}

impl CompletionsCommand {
    /// Prints what completes `command`.
    pub fn run(self, command: Command) -> Result<(), Failure> {
        output::emit(&script(self.shell, command)?)
    }
}

fn script(shell: KnownShell, mut command: Command) -> Result<String, Failure> {
    let shell = match shell {
        KnownShell::Bash => Shell::Bash,
        KnownShell::Zsh => Shell::Zsh,
        KnownShell::Fish => Shell::Fish,
    };
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut command, "pando", &mut text);
    String::from_utf8(text).map_err(Failure::failed)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::Stdio;

    use clap::CommandFactory;

    use super::*;
    use crate::arguments::CommandLine;

    /// The names of all subcommands, including nested ones.
    fn subcommands(command: &Command) -> Vec<String> {
        let own = |subcommand: &Command| {
            std::iter::once(subcommand.get_name().to_owned())
                .chain(subcommands(subcommand))
                .collect::<Vec<_>>()
        };
        command.get_subcommands().flat_map(own).collect()
    }

    #[test]
    fn every_subcommand_is_completed_in_every_shell() {
        let subcommands = subcommands(&CommandLine::command());
        assert!(
            subcommands.len() > 20 && subcommands.contains(&"renew".to_owned()),
            "{subcommands:?}"
        );
        for shell in KnownShell::value_variants() {
            let script = script(*shell, CommandLine::command()).unwrap();
            let words: Vec<&str> = script
                .split(|c: char| !(c.is_ascii_alphanumeric() || c == '-' || c == '_'))
                .collect();
            for subcommand in &subcommands {
                assert!(
                    words.contains(&subcommand.as_str()),
                    "{shell:?} does not know {subcommand}"
                );
            }
        }
    }

    #[test]
    fn bash_accepts_the_script() {
        let _alone = crate::commands::dev::orphans::OWN_CHILDREN.blocking_lock();
        let mut bash = std::process::Command::new("bash")
            .arg("-n")
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let script = script(KnownShell::Bash, CommandLine::command()).unwrap();
        bash.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
        assert!(bash.wait().unwrap().success());
    }
}
