//! Warns about the data that a change leaves behind.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use pando_protocol::files::{FileCall, FileReply};
use pando_protocol::left_data::{LeftData, LeftKind, VOLUMES, VolumeQuestion};
use pando_protocol::message::Difference;
use pando_protocol::spec::{Pool, ProcessSpec, Work};
use pando_spec_file::SpecSources;
use tokio::time::timeout;

use crate::connection::Connection;
use crate::stderr;

/// If a node has not answered in this time, the warning only says that a volume may be left.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

pub fn warn(differences: &[Difference]) {
    for left in differences.iter().flat_map(|one| &one.left) {
        stderr::eprint_message(format_args!("pando: warning: {left}"));
    }
}

/// The cluster does not know the volumes of images. This replaces its guesses with what the nodes find on their disks.
pub async fn look_at_volumes(connection: &Connection, sources: &SpecSources, differences: &mut [Difference]) {
    let children = BTreeMap::from_iter(sources.spec.children());
    let mut of_images = BTreeMap::new();
    let mut question_about = |left: &LeftData| {
        let child = children
            .get(&left.path)
            .or_else(|| children.get(&left.path.parent()?))?;
        let (Work::Process(process) | Work::Pool(Pool { process, .. })) = &child.work else {
            return None;
        };
        let declared = match (&left.what, &process.image) {
            (LeftKind::NewMount, _) => None,
            (LeftKind::OtherImage, None) => Some(Vec::new()),
            (LeftKind::OtherImage, Some(image)) => {
                let known = of_images.entry(&image.archive.pieces);
                Some(known.or_insert_with(|| sources.volumes_of(image)).clone()?)
            }
            _ => return None,
        };
        Some(with_mounts(VolumeQuestion::new(left.path.clone(), declared), process))
    };
    let mut asked = Vec::new();
    for (position, difference) in differences.iter_mut().enumerate() {
        for left in std::mem::take(&mut difference.left) {
            let question = question_about(&left);
            asked.push(async move {
                let found = ask(connection, &left, question).await;
                (position, found.unwrap_or_else(|| vec![left]))
            });
        }
    }
    for (position, found) in join_all(asked).await {
        differences[position].left.extend(found);
    }
}

fn with_mounts(mut question: VolumeQuestion, process: &ProcessSpec) -> VolumeQuestion {
    for mount in process.image.iter().flat_map(|image| &image.mounts) {
        question.covered.push(mount.to.clone());
        let volume = mount.from.strip_prefix(VOLUMES).filter(|rest| rest.starts_with('/'));
        question.mounted.extend(volume.map(String::from));
    }
    question
}

async fn ask(connection: &Connection, guess: &LeftData, question: Option<VolumeQuestion>) -> Option<Vec<LeftData>> {
    let call = FileCall::UnusedVolumes(guess.node.clone(), Box::new(question?));
    let Ok(Ok(FileReply::UnusedVolumes(unused))) = timeout(ANSWER_LIMIT, connection.file_call(call)).await else {
        return None;
    };
    let left = |volume| LeftData::new(guess.path.clone(), guess.node.clone(), LeftKind::Volume(volume));
    Some(unused.into_iter().map(left).collect())
}
