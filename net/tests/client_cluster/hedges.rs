//! A node hangs: reads ask a second replica, long before their attempt ends.

use std::time::Duration;

use coronet_net::ErrorCode;
use coronet_net::client::{Client, RequestOptions};
use coronet_ring::NodeId;
use tokio::task::JoinSet;

use super::cluster::{Action, Cluster, find_key_on, hang_at_node_0};

/// Its reads ask a second node after 0.6 s.
async fn connect(cluster: &Cluster) -> Client {
    let builder = Client::builder().attempt_timeout(Duration::from_secs(60));
    cluster.connect_with(1, builder.request_timeout(Duration::from_secs(600))).await
}

#[tokio::test]
async fn more_reads_than_the_budget_leave_a_silent_node() {
    let cluster = Cluster::start(2, hang_at_node_0).await;
    let (client, key) = (connect(&cluster).await, find_key_on(&[0], 2));
    let read = |_| {
        let (client, key) = (client.clone(), key.clone());
        async move { client.get(&key).await.unwrap().info.node }
    };
    assert_eq!(JoinSet::from_iter((0..300).map(read)).join_all().await, [NodeId(1); 300]);
    let counters = client.counters();
    assert_eq!([counters.requests, counters.hedges_won, counters.retries], [300, 300, 0]);
}

#[tokio::test]
async fn refusal_of_the_second_node_does_not_end_a_read() {
    let act =
        |at, _: &_| if at == 0 { Action::Ignore } else { Action::Refuse(ErrorCode::Corruption) };
    let cluster = Cluster::start(2, act).await;
    let options = RequestOptions::new().timeout(Duration::from_secs(3)).max_retries(0);
    let client = connect(&cluster).await;
    let error = client.get_with(&find_key_on(&[0], 2), &options).await.unwrap_err();
    assert_eq!((error.code(), client.counters().hedges, client.counters().failures), (None, 1, 1));
}

#[tokio::test]
async fn writes_and_linearizable_reads_ask_one_node_at_a_time() {
    let cluster = Cluster::start(2, |_, _| Action::Ignore).await;
    let (client, key) = (connect(&cluster).await, find_key_on(&[0], 2));
    let options = RequestOptions::new().timeout(Duration::from_secs(2)).max_retries(0);
    let (write, read) = tokio::join!(
        client.put_with(&key, b"v", &options),
        client.get_linearizable_with(&key, &options)
    );
    assert!(write.is_err() && read.is_err() && !cluster.list_receivers().contains(&1));
}
