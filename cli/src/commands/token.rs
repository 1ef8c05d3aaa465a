//! `pando token`: creates, lists and revokes the tokens of the HTTP API.

use clap::{Args, Subcommand};
use pando_protocol::ids::{Path, TokenName};
use pando_protocol::json::NewTokenJson;
use pando_protocol::message::{Change, Freshness};
use pando_protocol::rejection::Rejection;
use pando_protocol::role::Role;
use pando_protocol::token::{
    self, DEFAULT_TOKEN_DAYS, ListedToken, MAX_TOKEN_DAYS, TokenChange, TokenHash, TokenRole, TokenRow,
};

use crate::connection::{Connection, Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::output::{self, Cell, OutputFormat, Style, Table};
use crate::{human, stderr, timestamp, values};

/// `revoke --all` reads the list of tokens at most this often.
const REVOCATION_ROUNDS: usize = 5;

/// Creates, lists and revokes tokens for the HTTP API and the web page
#[derive(Debug, Args)]
pub struct TokenCommand {
    #[command(subcommand)]
    subcommand: TokenSubcommand,
}

#[derive(Debug, Subcommand)]
enum TokenSubcommand {
    /// Creates a token and prints its secret; the cluster stores only a hash, so the secret cannot be shown again
    Create(TokenCreation),
    /// Lists the tokens without their secrets
    #[command(alias = "list")]
    Ls(Reading),
    /// Revokes a token, or all tokens
    Revoke {
        /// Name of the token
        #[arg(required_unless_present = "all")]
        name: Option<TokenName>,
        /// Revoke every token, for example after an admin's key or token has leaked
        #[arg(long, conflicts_with = "name")]
        all: bool,
    },
}

#[derive(Debug, Args)]
struct TokenCreation {
    /// Name of the token, which events show
    name: TokenName,
    /// What the token allows: admin, operator, viewer or producer
    #[arg(long, value_parser = role)]
    role: TokenRole,
    /// Allow only requests about this path and what lies below it
    #[arg(long, value_parser = values::path)]
    path: Option<Path>,
    /// For how many days the token is valid
    #[arg(long, value_name = "N", default_value_t = DEFAULT_TOKEN_DAYS, value_parser = days)]
    days: u32,
    /// How the secret is shown
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

impl TokenCommand {
    /// Runs the subcommand.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        match self.subcommand {
            TokenSubcommand::Create(creation) => create(creation, target).await,
            TokenSubcommand::Ls(reading) => {
                let read = with(target, async |connection| {
                    connection.listed_tokens(reading.freshness()).await
                })
                .await?;
                match reading.output {
                    OutputFormat::Table => output::emit(&render(&read.value))?,
                    OutputFormat::Json => output::emit_json(&read.value)?,
                }
                reading.judge(&read.view)
            }
            TokenSubcommand::Revoke { name: None, .. } => revoke_all(target).await,
            TokenSubcommand::Revoke { name: Some(name), .. } => {
                let change = Change::Token(TokenChange::Revoke(name.clone()));
                with(target, async |connection| connection.change(change).await).await?;
                output::emit(&format!("token {name} is revoked\n"))
            }
        }
    }
}

/// Revokes tokens until the leader confirms that none is left, because an admin's token can create others meanwhile.
async fn revoke_all(target: &Target) -> Result<(), Failure> {
    with(target, async |connection| {
        connection.let_reads_wait_for_leader();
        for _ in 0..REVOCATION_ROUNDS {
            let read = connection.tokens(Freshness::Linearizable).await?;
            let tokens = read.confirmed().map_err(|why| why.context("tokens may be left"))?;
            if tokens.is_empty() {
                return output::emit("no token is left\n");
            }
            for TokenRow { name, .. } in tokens {
                connection
                    .change(Change::Token(TokenChange::Revoke(name.clone())))
                    .await?;
                output::emit(&format!("token {name} is revoked\n"))?;
            }
        }
        Err(Failure::failed(anyhow::anyhow!(
            "tokens may be left, because somebody creates new ones: check `pando events`"
        )))
    })
    .await
}

async fn create(creation: TokenCreation, target: &Target) -> Result<(), Failure> {
    let TokenCreation {
        name,
        role,
        path,
        days,
        output,
    } = creation;
    let token = token::new_secret().map_err(Failure::failed)?;
    let change = TokenChange::Create {
        name: name.clone(),
        role,
        path: path.clone(),
        days,
        hash: TokenHash::of(&token),
    };
    with(target, async |connection| {
        connection.change(Change::Token(change)).await?;
        if let Some(path) = path {
            warn_if_missing(connection, path).await;
        }
        Ok(())
    })
    .await?;
    if output == OutputFormat::Json {
        return output::emit_json(&NewTokenJson { name, token });
    }
    let days = human::count(days.into(), "day");
    stderr::eprint_message(format_args!(
        "token {name} is valid for {days}; store it now, because it cannot be shown again"
    ));
    output::emit(&format!("{token}\n"))
}

/// A token may be made before its tree, so a missing path is no error.
async fn warn_if_missing(connection: &Connection, path: Path) {
    if let Err(failure) = connection.settled(path).await
        && let Some(missing @ (Rejection::NoSuchPath { .. } | Rejection::NoSuchTree(_))) = failure.rejection()
    {
        stderr::eprint_message(format_args!("warning: check --path, because {missing}"));
    }
}

fn render(tokens: &[ListedToken]) -> String {
    if tokens.is_empty() {
        return "no tokens yet: `pando token create NAME --role ROLE` makes one\n".into();
    }
    let mut table = Table::new(["TOKEN", "ROLE", "PATH", "STATE", "EXPIRES", "CREATED BY"]);
    for token in tokens {
        table.row([
            token.name.as_str().into(),
            Role::from(token.role).as_str().into(),
            token.path.as_ref().map_or("all", Path::as_str).into(),
            if token.expires > human::now() {
                "valid".into()
            } else {
                Cell::styled("expired", Style::Red)
            },
            timestamp::full(token.expires).into(),
            token.created_by.as_deref().unwrap_or("unknown").into(),
        ]);
    }
    table.render(output::wants_colour())
}

fn role(text: &str) -> Result<TokenRole, String> {
    let mut roles = [
        TokenRole::Admin,
        TokenRole::Operator,
        TokenRole::Viewer,
        TokenRole::Producer,
    ]
    .into_iter();
    let found = roles.find(|role| Role::from(*role).as_str().eq_ignore_ascii_case(text.trim()));
    found.ok_or_else(|| "expected admin, operator, viewer or producer".into())
}

fn days(text: &str) -> Result<u32, String> {
    let days = text
        .trim()
        .trim_end_matches('d')
        .parse()
        .ok()
        .filter(|days| (1..=MAX_TOKEN_DAYS).contains(days));
    days.ok_or_else(|| format!("expected a number of days from 1 to {MAX_TOKEN_DAYS}"))
}
