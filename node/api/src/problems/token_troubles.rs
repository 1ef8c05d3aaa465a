//! Finds the tokens that expire soon, for `pando status` and the dashboard.

use pando_protocol::ids::NodeName;
use pando_protocol::timestamp;
use pando_protocol::token::TokenRow;
use pando_protocol::trouble::Trouble;
use pando_supervision::Cluster;

use super::ProblemKind;

/// The warning begins this long before the end, or in the last quarter of a shorter life.
const WARNED_BEFORE_MS: u64 = 7 * 86_400_000;
/// This many tokens are named, so that the status stays short.
const NAMED: usize = 20;

/// One trouble for each token, the most urgent first. They belong to no node, so they name `own`.
pub fn find(cluster: &Cluster, own: &NodeName, now: u64) -> Vec<Trouble> {
    by_token(cluster, own, now)
        .into_iter()
        .map(|(_, trouble)| trouble)
        .collect()
}

/// The same, each with its token.
pub fn by_token<'c>(cluster: &'c Cluster, own: &NodeName, now: u64) -> Vec<(&'c TokenRow, Trouble)> {
    let mut ending: Vec<_> = cluster.tokens.values().filter(|token| ends_soon(token, now)).collect();
    ending.sort_by_key(|token| token.expires);
    let trouble = |TokenRow { name, expires, .. }: &TokenRow| {
        let message = format!("token {name} expires at {}", timestamp::to_second(*expires));
        let advice =
            format!("give its holder a new one from `pando token create`, then run `pando token revoke {name}`");
        Trouble::new(ProblemKind::TokenExpires.as_str(), own.clone(), message, &advice)
    };
    ending
        .into_iter()
        .take(NAMED)
        .map(|token| (&**token, trouble(token)))
        .collect()
}

fn ends_soon(token: &TokenRow, now: u64) -> bool {
    let warned_for = WARNED_BEFORE_MS.min(token.expires.saturating_sub(token.created) / 4);
    (token.expires - warned_for..token.expires).contains(&now)
}

#[cfg(test)]
mod tests {
    use pando_protocol::token::TokenRole;

    use super::*;

    #[test]
    fn the_expiry_warning_of_a_token_lasts_a_week_or_a_quarter_of_its_lifetime_if_that_is_shorter() {
        const HOUR: u64 = 3_600_000;
        let warned_hours = |days: u64| {
            let name = "ci".parse().unwrap();
            let role = TokenRole::Admin;
            let token = TokenRow {
                name,
                role,
                path: None,
                created: 0,
                expires: days * 24 * HOUR,
            };
            (0..10_000).filter(|hour| ends_soon(&token, hour * HOUR)).count()
        };
        assert_eq!([1, 30, 365].map(warned_hours), [6, 168, 168]);
    }
}
