//! Stands in for `pando dev` and `pando work` on other systems than Linux. Both take any arguments, and only say why
//! they are missing.

use std::ffi::OsString;

use clap::Args;

#[derive(Debug, Args)]
struct AnyArguments {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    ignored: Vec<OsString>,
}

pub mod dev {
    use anyhow::anyhow;
    use clap::Args;

    use super::AnyArguments;
    use crate::context::Target;
    use crate::exit::Failure;

    /// Needs Linux, where it runs a whole cluster on one machine
    #[derive(Debug, Args)]
    #[command(disable_help_flag = true)]
    pub struct DevCommand {
        #[command(flatten)]
        _arguments: AnyArguments,
    }

    impl DevCommand {
        /// Always fails.
        pub async fn run(self, _: &Target) -> Result<(), Failure> {
            Err(Failure::usage(anyhow!(
                "`pando dev` is missing on this system, because it starts nodes, and a node needs Linux: run it in a \
                 Linux virtual machine, or prepare Linux machines with `pando setup`"
            )))
        }
    }
}

pub mod work {
    use anyhow::anyhow;
    use clap::Args;

    use super::AnyArguments;
    use crate::exit::Failure;

    /// Needs Linux, where it runs a command for each message of a mailbox
    #[derive(Debug, Args)]
    #[command(disable_help_flag = true)]
    pub struct WorkCommand {
        #[command(flatten)]
        _arguments: AnyArguments,
    }

    impl WorkCommand {
        /// Always fails.
        pub async fn run(self) -> Result<(), Failure> {
            Err(Failure::usage(anyhow!(
                "`pando work` is missing on this system, because it runs as the child of a node, and a node needs \
                 Linux: write it into the `command` of a spec, and deploy that with `pando apply`"
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::dev::DevCommand;
    use super::work::WorkCommand;
    use crate::context::Target;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        target: Target,
        #[command(subcommand)]
        command: Missing,
    }

    #[derive(clap::Subcommand)]
    enum Missing {
        Dev(DevCommand),
        Work(WorkCommand),
    }

    #[tokio::test]
    async fn a_missing_command_asks_for_linux_whatever_its_arguments_are() {
        for words in [
            "dev",
            "dev --help",
            "dev --nodes 5 --confine",
            "dev kill n2",
            "dev --context other",
            "work",
            "work -h",
            "work -- ./handle.sh",
            "work --concurrency 4 -- jq -r .order",
        ] {
            let line = Line::try_parse_from(["pando"].into_iter().chain(words.split(' '))).unwrap();
            let result = match line.command {
                Missing::Dev(command) => command.run(&line.target).await,
                Missing::Work(command) => command.run().await,
            };
            let message = result.unwrap_err().error.unwrap().to_string();
            assert!(message.contains("needs Linux"), "{words}: {message}");
        }
    }
}
