//! Nodes that the client can reach report each other as down.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use coronet_net::ErrorCode;
use coronet_net::client::Client;
use coronet_ring::NodeId;

use super::cluster::{Action, Cluster, find_key_on};
use crate::fake::ReceivedRequest;

const REFUSE: Action = Action::Refuse(ErrorCode::NotEnoughReplicas);

fn refuse_at_node_0(at: usize, _: &ReceivedRequest) -> Action {
    if at == 0 { REFUSE } else { Action::Serve }
}

fn cut_off_node_0(cluster: &Cluster, its_epoch: u64) {
    cluster.announce_topology(its_epoch, &[1, 2]);
    let config = cluster.nodes[0].config();
    cluster.announce_topology(1, &[0]);
    cluster.nodes[0].set_config(config);
}

async fn connect_to_node_0(cluster: &Cluster) -> Client {
    let long = Duration::from_secs(90);
    let builder = Client::builder().request_timeout(long).attempt_timeout(long);
    cluster.connect_with(0, builder).await
}

#[tokio::test]
async fn client_of_a_cut_off_node_turns_to_the_majority() {
    let cluster = Cluster::start(3, |_, _| Action::Serve).await;
    cut_off_node_0(&cluster, 1);
    let client = connect_to_node_0(&cluster).await;
    assert_eq!(client.get(&find_key_on(&[0, 1], 3)).await.unwrap().info.node, NodeId(1));
}

#[tokio::test]
async fn client_is_served_if_the_cut_off_node_has_the_newest_table() {
    let cluster = Cluster::start(3, refuse_at_node_0).await;
    cut_off_node_0(&cluster, 2);
    let client = connect_to_node_0(&cluster).await;
    client.put(b"k", b"v").await.unwrap();
    assert!(client.multi_get(&[b"a", b"b", b"c"]).await.iter().all(Result::is_ok));
}

#[tokio::test]
async fn request_that_the_majority_refuses_goes_to_the_minority() {
    let cluster = Cluster::start(3, |at, _| if at == 2 { Action::Serve } else { REFUSE }).await;
    cluster.announce_topology(1, &[2]);
    connect_to_node_0(&cluster).await.put(&find_key_on(&[0], 3), b"v").await.unwrap();
    assert_eq!(cluster.list_receivers(), [0, 1, 2]);
}

#[tokio::test]
async fn refusal_of_a_cut_off_node_is_not_final_while_the_others_are_busy() {
    let refusals = AtomicUsize::new(0);
    let act = move |at, _: &_| match refusals.fetch_add(usize::from(at == 0), Ordering::SeqCst) {
        _ if at == 0 => REFUSE,
        0 => Action::Refuse(ErrorCode::Busy),
        _ => Action::Serve,
    };
    let cluster = Cluster::start(3, act).await;
    cut_off_node_0(&cluster, 1);
    cluster.connect(1).await.put(b"k", b"v").await.unwrap();
}

#[tokio::test]
async fn refusal_is_not_final_if_the_others_have_only_lost_a_connection() {
    let requests = AtomicUsize::new(0);
    let act = move |at, _: &_| match requests.fetch_add(1, Ordering::SeqCst) {
        _ if at == 2 => REFUSE,
        0 | 1 => Action::Disconnect,
        _ => Action::Serve,
    };
    let cluster = Cluster::start(3, act).await;
    connect_to_node_0(&cluster).await.put(&find_key_on(&[0, 1], 3), b"v").await.unwrap();
}

#[tokio::test]
async fn refusal_is_final_if_the_others_are_down() {
    let cluster = Cluster::start(3, refuse_at_node_0).await;
    cut_off_node_0(&cluster, 1);
    cluster.nodes[1].stop().await;
    cluster.nodes[2].stop().await;
    let error = connect_to_node_0(&cluster).await.put(b"k", b"v").await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::NotEnoughReplicas));
    assert_eq!(cluster.list_receivers(), [0]);
}
