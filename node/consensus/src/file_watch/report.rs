//! Reports the damage and the repairs of a voter's files as faults of the node.

use std::path::{Path, PathBuf};
use std::time::Duration;

use pando_protocol::ids::NodeName;
use tokio::time::Instant;

use super::{WritesWait, lacks_room};
use crate::storage::aside;
use crate::troubles::{TroubleKind, Troubles};

/// A repair from memory leaves no file that an operator could delete, so its warning ends after this time.
const SHOWN_FOR: Duration = Duration::from_secs(3_600);

pub(super) struct DamageReport {
    own: NodeName,
    aside_folder: PathBuf,
    troubles: Troubles,
    unrepaired: Option<String>,
    /// Whether the last repair has failed only because the disk is full or slow.
    awaits_disk: bool,
    repaired: Option<(String, Instant)>,
    aside: Option<String>,
}

impl DamageReport {
    pub fn new(own: NodeName, data: &Path, troubles: Troubles, repaired: Option<String>) -> Self {
        Self {
            own,
            aside_folder: aside::folder_in(data),
            troubles,
            unrepaired: None,
            awaits_disk: false,
            repaired: repaired.map(|damage| (damage, Instant::now())),
            aside: None,
        }
    }

    pub fn is_damaged(&self) -> bool {
        self.unrepaired.is_some()
    }

    pub fn awaits_disk(&self) -> bool {
        self.awaits_disk
    }

    /// Notes the damage for which files lie aside, if any do.
    pub fn note_aside(&mut self, damage: Option<String>) {
        self.aside = damage;
        self.show_repair();
    }

    pub fn note_damage(&mut self, damage: &str) {
        if self.unrepaired.replace(damage.to_owned()).is_none() {
            self.show_damage(format!("the voter {} is repairing a damaged file: {damage}", self.own));
        }
    }

    pub fn note_repair(&mut self, outcome: anyhow::Result<()>) {
        let Some(damage) = self.unrepaired.clone() else { return };
        self.awaits_disk = outcome
            .as_ref()
            .is_err_and(|error| lacks_room(error) || error.is::<WritesWait>());
        if let Err(error) = outcome {
            let cause = error.root_cause();
            self.show_damage(format!(
                "the voter {} cannot repair a damaged file ({cause}): {damage}",
                self.own
            ));
            return;
        }
        self.unrepaired = None;
        self.repaired = Some((damage, Instant::now()));
        self.show_repair();
        self.troubles.set(TroubleKind::VoterDamaged, []);
    }

    fn show_damage(&self, message: String) {
        self.troubles
            .set(TroubleKind::VoterDamaged, [(self.own.clone(), message)]);
    }

    fn show_repair(&self) {
        let own = &self.own;
        let kind = TroubleKind::VoterRepaired;
        let trouble = match (&self.repaired, &self.aside) {
            (Some((damage, at)), _) if at.elapsed() < SHOWN_FOR => Some(kind.on(
                own.clone(),
                format!("the voter {own} has replaced a damaged file: {damage}"),
            )),
            (_, Some(damage)) => {
                let mut trouble = kind.on(
                    own.clone(),
                    format!("the voter {own} has moved its damaged files aside to rejoin: {damage}"),
                );
                trouble.advice = format!("check that disk, and then delete {}", self.aside_folder.display());
                Some(trouble)
            }
            _ => None,
        };
        self.troubles.set_detailed(kind, trouble);
    }
}
