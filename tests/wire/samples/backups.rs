//! Builds samples of backups, restores and upgrades.

use pando_protocol::backup::{BackupRecord, BackupSummary, RestoreAction, RestoreStep, TreeStep};
use pando_protocol::message::{Answer, Change, Item, Reply};
use pando_protocol::rejection::Rejection;
use pando_protocol::session::Build;

pub fn changes() -> [Change; 3] {
    let actions = [
        RestoreAction::Begin(summary()),
        RestoreAction::Add {
            after: 300,
            piece: "parts".into(),
        },
        RestoreAction::Finish {
            pieces: 301,
            age_seconds: 60,
        },
    ];
    actions.map(|action| Change::Restore(Box::new(RestoreStep { backup: 7, action })))
}

pub fn tree_changes() -> [Change; 3] {
    let steps = [
        TreeStep::Begin {
            rules: 7,
            age_seconds: 60,
        },
        TreeStep::Add {
            after: 300,
            piece: "parts".into(),
        },
        TreeStep::Finish { pieces: 301 },
    ];
    let actions = steps.map(|step| RestoreAction::Tree(super::path().tree(), step));
    actions.map(|action| Change::Restore(Box::new(RestoreStep { backup: 7, action })))
}

pub fn answers() -> [Answer; 2] {
    [
        Ok(Reply::Installed(Build {
            name: "0.1.0+1f".into(),
            rules: 5,
            enforces: Default::default(),
        })),
        Err(Rejection::NotRestored("why".into())),
    ]
}

pub fn items() -> impl IntoIterator<Item = Item> {
    [
        BackupRecord::Summary(summary()),
        BackupRecord::State("parts".into()),
        BackupRecord::File("content".into()),
        BackupRecord::End,
    ]
    .map(Item::Backup)
}

fn summary() -> BackupSummary {
    BackupSummary {
        cluster: "prod".into(),
        saved_at: 1_700_000_000_000,
        build: "0.1.0+1f".into(),
        rules: 5,
        trees: 1,
        children: 2,
        mailboxes: 3,
        messages: 4,
        dead_letters: 6,
        files: 7,
        state_bytes: 300,
    }
}
