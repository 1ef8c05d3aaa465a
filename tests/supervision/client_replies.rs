//! Tests the order and the size limit of the replies that the cluster remembers for its clients.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::ClientId;
use pando_protocol::rejection::Rejection;
use pando_supervision::cluster::ClientReplies;
use pando_supervision::command::Done;
use pando_supervision::state::clients::{ALL_REPLY_BYTES_KEPT, REPLY_BYTES_KEPT, earlier_reply, remember};
use pando_supervision::{Cluster, parts};

#[test]
fn remembered_replies_are_found_and_dropped_by_request_number_whatever_their_arrival_order() {
    let reply = |event| Arc::new(Ok(Done::Observed(event)));
    let mut replies: ClientReplies = [3, 1, 7, 5, 7]
        .map(|number| (number, reply(number)))
        .into_iter()
        .collect();
    assert_eq!((replies.len(), replies.first(), replies.last()), (4, Some(1), Some(7)));
    assert_eq!(
        (replies.get(5), replies.get(4), replies.get(9)),
        (Some(&reply(5)), None, None)
    );
    assert!(replies.iter().map(|(number, _)| number).eq([1, 3, 5, 7]));
    assert_eq!((replies.remove_first(), replies.first()), (Some(reply(1)), Some(3)));
}

#[test]
fn remembered_replies_are_bounded_and_the_longest_idle_client_loses_its_replies_first() {
    let mut cluster = Cluster::default();

    let long = || {
        Err(Rejection::BadRequest(
            "x".repeat(usize::try_from(REPLY_BYTES_KEPT).unwrap()),
        ))
    };
    let clients = u128::from(ALL_REPLY_BYTES_KEPT / REPLY_BYTES_KEPT) + 2;
    for client in 0..clients {
        cluster.head.now += Duration::from_secs(1);
        remember(&mut cluster, ClientId(client), 1, 1, &long());
    }
    let ask_again = |client| earlier_reply(&cluster, ClientId(client), 1).unwrap();
    assert_eq!(ask_again(0), Err(Rejection::TooLateToTell));
    assert_eq!(ask_again(clients - 1), long());
    assert_eq!(
        (cluster.clients.len() as u128, cluster.client_ages.len() as u128),
        (clients, clients)
    );
    assert!(cluster.head.reply_bytes <= ALL_REPLY_BYTES_KEPT);
    assert_eq!(
        cluster.head.reply_bytes,
        cluster.clients.values().map(|record| record.weight()).sum::<u64>()
    );
    assert_eq!(parts::from_parts(parts::parts(&cluster)), Ok(cluster));
}
