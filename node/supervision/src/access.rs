//! Tokens, and the record of who made a request.

use std::sync::Arc;

use pando_protocol::ids::{Path, TokenName};
use pando_protocol::message::{Change, Changed, Difference};
use pando_protocol::operation::Operation;
use pando_protocol::rejection::Rejection;
use pando_protocol::role::Role;
use pando_protocol::token::{MAX_TOKEN_DAYS, MAX_TOKENS, TokenChange, TokenHash, TokenRefusal, TokenRow};

use crate::command::EventKind;
use crate::state::transition::Transition;
use crate::versions::RULES_5;

const DAY_MS: u64 = 86_400_000;

impl Transition<'_> {
    /// Applies a change, and names its author in the events that it causes directly.
    pub(crate) fn request_by(&mut self, change: Change, by: Option<Arc<str>>) -> Result<Changed, Rejection> {
        let Some(by) = by.filter(|_| self.cluster.follows(RULES_5)) else { return self.request(change) };
        // These changes may cause their own event only when they are complete. By then their author is forgotten.
        let slow = match change.operation() {
            Operation::Delete(tree, _) => Some((Path::root(tree), format!("tree {tree} is being deleted"))),
            Operation::PurgeWaiting(at) => Some((at.clone(), format!("the waiting messages of {at} are being purged"))),
            Operation::CancelScheduled { from, ids: None } => {
                Some((from.clone(), format!("the scheduled messages of {from} are being cancelled")))
            }
            _ => None,
        };
        let first = self.events.len();
        let changed = self.request(change)?;
        if let Some((path, text)) = slow
            && !self.events[first..].iter().any(|event| event.path.as_ref() == Some(&path))
        {
            self.event(EventKind::RemovalRequested, Some(&path), None, text);
        }
        for event in &mut self.events[first..] {
            event.by = Some(by.clone());
            if let Some(kept) = self.cluster.events.get_mut(event.number) {
                kept.by = Some(by.clone());
            }
        }
        Ok(Changed { event: self.cluster.last_event(), ..changed })
    }

    /// Creates or revokes a token. Like a certificate, a token expires by the wall clock, even while the cluster is down.
    pub(crate) fn change_token(&mut self, change: &TokenChange) -> Result<Vec<Difference>, Rejection> {
        match change.clone() {
            TokenChange::Create { name, role, path, days, hash } => {
                if !(1..=MAX_TOKEN_DAYS).contains(&days) {
                    let why = format!("a token is valid for 1 to {MAX_TOKEN_DAYS} days, not for {days}");
                    return Err(Rejection::BadRequest(why));
                }
                let expires = self.wall.saturating_add(u64::from(days) * DAY_MS);
                self.create_token(hash, TokenRow { name, role, path, created: self.wall, expires })?;
            }
            TokenChange::Revoke(name) => {
                let hash = self.token_named(&name).ok_or_else(|| TokenRefusal::Missing(name.clone()))?;
                self.cluster.tokens.remove(&hash);
                self.event(EventKind::TokenRevoked, None, None, format!("token {name} was revoked"));
            }
        }
        Ok(Vec::new())
    }

    fn create_token(&mut self, hash: TokenHash, token: TokenRow) -> Result<(), Rejection> {
        if let Some(other) = self.cluster.tokens.get(&hash) {
            return Err(TokenRefusal::Exists(other.name.clone()).into());
        }
        match self.token_named(&token.name) {
            Some(old) if self.cluster.tokens[&old].expires <= self.wall => _ = self.cluster.tokens.remove(&old),
            Some(_) => return Err(TokenRefusal::Exists(token.name).into()),
            None if self.cluster.tokens.len() >= MAX_TOKENS => {
                let what = "there are too many tokens, so revoke those that are expired or unused".into();
                return Err(Rejection::TooMany { what, limit: MAX_TOKENS as u64 });
            }
            None => {}
        }
        let within = token.path.as_ref().map(|path| format!(" for {path}")).unwrap_or_default();
        let text = format!("token {} was created with the role {}{within}", token.name, Role::from(token.role));
        self.event(EventKind::TokenCreated, None, None, text);
        self.cluster.tokens.insert(hash, Arc::new(token));
        Ok(())
    }

    fn token_named(&self, name: &TokenName) -> Option<TokenHash> {
        self.cluster.tokens.iter().find(|(_, token)| token.name == *name).map(|(hash, _)| *hash)
    }
}
