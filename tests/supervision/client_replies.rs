//! The replies to one client stay in the order of its requests.

use std::sync::Arc;

use pando_supervision::cluster::ClientReplies;
use pando_supervision::command::Done;

#[test]
fn replies_are_found_by_number_and_go_in_order_however_they_came() {
    let reply = |event| Arc::new(Ok(Done::Observed(event)));
    let mut replies: ClientReplies = [3, 1, 7, 5, 7].map(|number| (number, reply(number))).into_iter().collect();
    assert_eq!((replies.len(), replies.first(), replies.last()), (4, Some(1), Some(7)));
    assert_eq!((replies.get(5), replies.get(4), replies.get(9)), (Some(&reply(5)), None, None));
    assert!(replies.iter().map(|(number, _)| number).eq([1, 3, 5, 7]));
    assert_eq!((replies.remove_first(), replies.first()), (Some(reply(1)), Some(3)));
}
