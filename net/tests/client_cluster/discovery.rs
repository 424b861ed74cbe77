//! How the client learns and follows the cluster's nodes.

use std::time::Duration;

use coronet_net::ErrorCode;
use coronet_net::client::{Client, ClientError};
use coronet_ring::{Epoch, NodeId};

use super::cluster::{Action, Cluster, find_key_on};
use crate::fake::{FakeNode, NodeConfig, allocate_address, refuse_requests};

#[tokio::test]
async fn one_reachable_address_is_enough_to_connect() {
    let cluster = Cluster::start(2, |_, _| Action::Serve).await;
    let closed = tokio::net::TcpListener::bind(allocate_address()).await.unwrap();
    let closed_address = closed.local_addr().unwrap().to_string();
    drop(closed);
    let client = Client::connect([&closed_address, &cluster.nodes[1].address]).await.unwrap();
    client.put(b"k", b"v").await.unwrap();
    let error = Client::connect(vec![closed_address.clone(), closed_address]).await.unwrap_err();
    assert!(matches!(error, ClientError::Connect { .. }), "{error}");
}

#[tokio::test]
async fn connect_error_names_all_unreachable_addresses() {
    let gone = Cluster::start(2, |_, _| Action::Serve).await.stop().await;
    let refused = Client::connect(gone.clone()).await.unwrap_err().to_string();
    assert!(gone.iter().all(|address| refused.contains(address.as_str())), "{refused}");
}

#[tokio::test]
async fn reply_with_newer_epoch_triggers_a_topology_refresh() {
    let cluster = Cluster::start(3, |_, _| Action::Serve).await;
    let settings = Client::builder().topology_max_age(Duration::from_secs(3600));
    let client = cluster.connect_with(0, settings).await;
    let epoch = |client: &Client| client.cached_topology().unwrap().epoch();
    client.get(b"k").await.unwrap();
    assert_eq!(epoch(&client), Epoch(1));
    cluster.announce_topology(2, &[]);
    while epoch(&client) != Epoch(2) {
        client.get(b"k").await.unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    client.get(b"k").await.unwrap();
    let (_, request) = cluster.log.lock().unwrap().pop().unwrap();
    assert_eq!(request.header.epoch, Epoch(2));
    // An older epoch does not replace the cached topology.
    cluster.announce_topology(1, &[]);
    client.topology().await.unwrap();
    assert_eq!(epoch(&client), Epoch(2));
}

#[tokio::test]
async fn topology_is_refreshed_after_its_max_age() {
    let cluster = Cluster::start(2, |_, _| Action::Serve).await;
    let settings = Client::builder().topology_max_age(Duration::from_millis(20));
    let client = cluster.connect_with(0, settings).await;
    cluster.announce_topology(1, &[1]);
    while !has_dead_node(&client) {
        client.get(b"k").await.unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn has_dead_node(client: &Client) -> bool {
    client.cached_topology().unwrap().nodes.iter().any(|node| !node.alive)
}

/// Requests may fail until the client has discovered the moved nodes on its own.
async fn put_until_success(client: &Client) {
    while client.put(b"k", b"v").await.is_err() {}
}

#[tokio::test]
async fn client_finds_moved_cluster_through_its_seed_address() {
    let first = Cluster::start(3, |_, _| Action::Serve).await;
    // The client connects through a forwarded port that no node announces.
    let refuse_all = |conn| refuse_requests(conn, ErrorCode::Busy, 0);
    let forwarded = FakeNode::start(first.nodes[0].config(), refuse_all).await;
    let client = Client::connect(&forwarded.address).await.unwrap();
    forwarded.stop().await;
    client.put(b"k", b"v").await.unwrap();
    let topology = client.topology().await.unwrap().unwrap();
    assert!(topology.nodes.iter().all(|node| node.address != forwarded.address));
    first.stop().await;
    let second = Cluster::start(3, |_, _| Action::Serve).await;
    let _forwarded =
        FakeNode::start_at(&forwarded.address, second.nodes[0].config(), refuse_all).await;
    put_until_success(&client).await;
    assert!(!second.list_receivers().is_empty());
}

#[tokio::test]
async fn client_finds_moved_cluster_through_a_learned_address() {
    let first = Cluster::start(3, |_, _| Action::Serve).await;
    let client = first.connect(0).await;
    let second = Cluster::start(3, |_, _| Action::Serve).await;
    for (node, moved) in first.nodes.iter().zip(&second.nodes) {
        node.set_config(moved.config());
    }
    client.topology().await.unwrap();
    let old = first.stop().await;
    put_until_success(&client).await;
    second.stop().await;
    // The seed address stays closed.
    let elsewhere = [allocate_address(), old[1].clone(), old[2].clone()];
    let third = Cluster::start_at(&elsewhere, |_, _| Action::Serve).await;
    put_until_success(&client).await;
    assert!(!third.list_receivers().is_empty());
}

#[tokio::test]
async fn another_cluster_at_the_seed_address_is_rejected() {
    let cluster = Cluster::start(2, |_, _| Action::Serve).await;
    let client = Client::builder().max_retries(3).connect(&cluster.nodes[0].address).await.unwrap();
    let mut other = cluster.nodes[0].config();
    let address = cluster.stop().await.remove(0);
    other.node_id = NodeId(99);
    for (node, id) in other.topology.as_mut().unwrap().nodes.iter_mut().zip([99, 98]) {
        node.id = NodeId(id);
    }
    let _other = FakeNode::start_at(&address, other, |mut conn| async move {
        while let Some(request) = conn.next().await {
            conn.reply_written(&request).await;
        }
    })
    .await;
    for _ in 0..3 {
        let refused = client.put(b"k", b"v").await.unwrap_err();
        assert!(matches!(refused, ClientError::Connect { .. }), "{refused}");
    }
    assert!(client.topology().await.is_err());
}

#[tokio::test]
async fn another_node_at_the_address_of_a_member_is_rejected() {
    let cluster = Cluster::start(2, |_, _| Action::Serve).await;
    let client = cluster.connect(1).await;
    cluster.nodes[0].set_config(NodeConfig { node_id: NodeId(99), ..NodeConfig::default() });
    client.put(&find_key_on(&[0], 2), b"v").await.unwrap();
    assert_eq!(cluster.list_receivers(), [1]);
}
