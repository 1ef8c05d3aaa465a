//! Measures the web page of a tree with 10,000 members, fetched as `pando dashboard` fetches it.

use std::sync::Arc;
use std::time::Duration;

use pando_client::Client;
use pando_client::page::PageRequest;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at};

use super::cost::scheduled;
use super::measured::Measured;
use super::rows::Row;
use pando_tests::overload::waiting;

const OPEN_PAGES: u32 = 100;
/// The script of a page asks this often.
const POLL: Duration = Duration::from_secs(1);
/// An unchanged page is rendered once a minute. The first load of each page stands for that.
const POLLS: u32 = 55;
const IDLE: Duration = Duration::from_secs(12);

pub async fn run() -> Measured {
    let mut cluster = super::cluster().await;
    cluster.apply(&waiting("large", 9_998)).await;
    let (client, mut measured) = (Arc::new(cluster.client_of("n1")), Measured::default());
    client.page(&PageRequest::default()).await.expect("the first page");
    for number in 1..=10 {
        // After a change, the node cannot reuse the reports of the last page.
        cluster.apply(&waiting("small", number)).await;
        tokio::time::sleep(POLL).await;
        let began = Instant::now();
        let response = client.page(&request(number)).await.expect("a page");
        measured.put(Row::PageTime, began.elapsed().as_secs_f64() * 1e3);
        assert!(
            response.status == 200 && response.body.contains(" of 9,998"),
            "{response:?}"
        );
        measured.put(Row::PageSize, response.body.len() as f64 / 1e3);
    }
    let node = cluster.node("n1").pid();
    let idle = share_of_a_core(node, tokio::time::sleep(IDLE)).await;
    let pages: JoinSet<()> = (1..=OPEN_PAGES)
        .map(|number| keep_open(number, client.clone()))
        .collect();
    let total = share_of_a_core(node, pages.join_all()).await;
    measured.put(Row::PagesCpu, total - idle);
    measured.notes.push(format!(
        "the node used {idle:.1} % of a core without open pages, and {total:.1} % with them"
    ));
    measured
}

async fn share_of_a_core(node: u32, meanwhile: impl Future) -> f64 {
    let (before, began) = (scheduled(node), Instant::now());
    meanwhile.await;
    scheduled(node).saturating_sub(before).div_duration_f64(began.elapsed()) * 100.0
}

/// Each number stands for another part of the tree.
fn request(number: u32) -> PageRequest {
    PageRequest {
        page: "tree".into(),
        query: format!("path=/large/pool&page={number}"),
        ..PageRequest::default()
    }
}

async fn keep_open(number: u32, client: Arc<Client>) {
    let (mut request, mut polls) = (
        request(number),
        interval_at(Instant::now() + POLL * number / OPEN_PAGES, POLL),
    );
    for _ in 0..POLLS {
        polls.tick().await;
        let response = client.page(&request).await.expect("a page");
        if response.status != 204 {
            let (_, rest) = response
                .body
                .split_once("data-version=\"")
                .expect("the version of the page");
            request.version = rest.split('"').next().map(str::to_owned);
        }
    }
}
