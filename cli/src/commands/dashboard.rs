//! `pando dashboard`: serves the web page of a cluster, with the permissions of the user's certificate.

mod gateway;

use std::process::Stdio;

use clap::Args;
use pando_protocol::message::Freshness;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

pub use self::gateway::PageGateway;
use crate::connection::with;
use crate::context::{self, Environment, Target};
use crate::exit::Failure;
use crate::{output, platform, stderr, values};

/// Opens the web page of the cluster in a browser, and serves it until Ctrl-C
///
/// The page listens on 127.0.0.1 and reaches the cluster like any other command, so the nodes need no further port. You are
/// logged in with the role of your certificate. Keep the printed link to yourself: it gives that role to anyone on this machine.
#[derive(Debug, Args)]
pub struct DashboardCommand {
    /// Port on 127.0.0.1; default: a free one
    #[arg(long, value_name = "PORT", value_parser = |text: &str| values::number::<u16>(text, "a port"))]
    port: Option<u16>,
    /// Only print the link, and open no browser
    #[arg(long, alias = "no-browser")]
    no_open: bool,
}

impl DashboardCommand {
    /// Serves the page until a signal ends the command.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let mut context = context::resolve(target, &Environment::of_process())?;
        let cluster = with(target, async |connection| connection.cluster(Freshness::Stale).await)
            .await?
            .value;
        // Only voters have the page, and the context may name only one of them, or only agents.
        for voter in cluster.voters {
            if !context.endpoints.contains(&voter.address) {
                context.endpoints.push(voter.address);
            }
        }
        let gateway = PageGateway::start(&context, self.port.unwrap_or_default()).await?;
        gateway.check().await?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::failed)?;
        let mut terminate = signal(SignalKind::terminate()).map_err(Failure::failed)?;
        output::emit(&format!("{}\n", gateway.link()))?;
        stderr::eprint_message(format_args!(
            "pando: this link opens the dashboard of {} until you press Ctrl-C",
            cluster.cluster
        ));
        let browse = async {
            if !self.no_open && !open_browser(&gateway.single_use_link()).await {
                stderr::eprint_message("pando: no browser could be started: open the link yourself");
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = browse => {}
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        Ok(())
    }
}

/// Runs `$BROWSER` or the desktop's default browser. Returns whether that worked.
async fn open_browser(link: &str) -> bool {
    let program = std::env::var_os("BROWSER")
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| platform::LINK_OPENER.into());
    let mut command = Command::new(program);
    // In a process group of its own, the browser survives Ctrl-C.
    command
        .arg(link)
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command.status().await.is_ok_and(|status| status.success())
}
