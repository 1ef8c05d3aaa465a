//! Builds samples of tokens, and of the requests and refusals about them.

use pando_protocol::ids::TokenName;
use pando_protocol::message::{Answer, Call, Change, Found, Freshness, Query, Reply};
use pando_protocol::rejection::Rejection;
use pando_protocol::token::{Revocation, TokenChange, TokenHash, TokenRefusal, TokenRole, TokenRow};

use super::{node, path};

pub const HASH: TokenHash = TokenHash([7; 32]);

pub fn changes() -> [Change; 2] {
    let create = TokenChange::Create {
        name: name(),
        role: TokenRole::Producer,
        path: Some(path()),
        days: 300,
        hash: HASH,
    };
    [create, TokenChange::Revoke(name())].map(Change::Token)
}

/// The calls about operators and certificates. `write` makes a call of a change.
pub fn team_calls(write: impl Fn(Change) -> Call) -> Vec<Call> {
    let create = TokenChange::Create {
        name: name(),
        role: TokenRole::Operator,
        path: None,
        days: 300,
        hash: HASH,
    };
    let changes = [create, TokenChange::RevokeCertificates { name: node(), now: 300 }]
        .map(Change::Token)
        .map(write);
    let reads = [Query::AllTokens, Query::Revocations].map(|query| Call::Read {
        query,
        freshness: Freshness::Stale,
    });
    changes
        .into_iter()
        .chain(reads)
        .chain([Call::Certificate {
            node: node(),
            new: Some("pem".into()),
        }])
        .collect()
}

pub fn team_answers(found: impl Fn(Found) -> Answer) -> [Answer; 3] {
    let operator = TokenRow {
        role: TokenRole::Operator,
        ..rows().remove(0)
    };
    let revoked = Found::Revocations(vec![Revocation::new(node(), 300)]);
    [
        found(Found::Tokens(vec![operator])),
        found(revoked),
        Ok(Reply::Certificate(vec![0, 255])),
    ]
}

pub fn rows() -> Vec<TokenRow> {
    let row = |role| TokenRow {
        name: name(),
        role,
        path: Some(path()),
        created: 300,
        expires: 400,
    };
    [TokenRole::Admin, TokenRole::Viewer, TokenRole::Producer]
        .map(row)
        .into()
}

pub fn refusals() -> [Rejection; 4] {
    use TokenRefusal::{Exists, Insufficient, Invalid, Missing};
    [
        Missing(name()),
        Exists(name()),
        Invalid,
        Insufficient("its role".into()),
    ]
    .map(Rejection::Token)
}

fn name() -> TokenName {
    "ci".parse().unwrap()
}
