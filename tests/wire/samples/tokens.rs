//! Tokens, and the requests and refusals about them.

use pando_protocol::ids::TokenName;
use pando_protocol::message::Change;
use pando_protocol::rejection::Rejection;
use pando_protocol::token::{TokenChange, TokenHash, TokenRefusal, TokenRole, TokenRow};

use super::path;

pub const HASH: TokenHash = TokenHash([7; 32]);

pub fn changes() -> [Change; 2] {
    let create =
        TokenChange::Create { name: name(), role: TokenRole::Producer, path: Some(path()), days: 300, hash: HASH };
    [create, TokenChange::Revoke(name())].map(Change::Token)
}

pub fn rows() -> Vec<TokenRow> {
    let row = |role| TokenRow { name: name(), role, path: Some(path()), created: 300, expires: 400 };
    [TokenRole::Admin, TokenRole::Viewer, TokenRole::Producer].map(row).into()
}

pub fn refusals() -> [Rejection; 4] {
    use TokenRefusal::{Exists, Insufficient, Invalid, Missing};
    [Missing(name()), Exists(name()), Invalid, Insufficient("its role".into())].map(Rejection::Token)
}

fn name() -> TokenName {
    "ci".parse().unwrap()
}
