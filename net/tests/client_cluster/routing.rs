//! Which node receives a request.

use coronet_net::client::ClientError;
use coronet_ring::{Epoch, NodeId};

use super::cluster::{Action, Cluster, find_replicas};

#[tokio::test]
async fn request_goes_to_the_first_replica_of_its_key() {
    let cluster = Cluster::start(4, |_, _| Action::Serve).await;
    let client = cluster.connect_patient(2).await;
    let topology = client.topology().await.unwrap().unwrap();
    assert_eq!(topology.replicas, 2);
    assert_eq!(topology.nodes.len(), 4);
    assert_eq!(topology.epoch(), Epoch(1));
    for n in 0..60_u32 {
        let key = n.to_le_bytes();
        let found = client.get(&key).await.unwrap();
        let first = find_replicas(&key, 4)[0];
        assert_eq!(found.info.node, NodeId(first as u128));
        let (at, request) = cluster.log.lock().unwrap().pop().unwrap();
        assert_eq!(at, first);
        assert_eq!(Some(request.header.partition), topology.partition_of(&key));
        assert_eq!(request.header.epoch, Epoch(1));
    }
}

#[tokio::test]
async fn pinned_client_uses_only_its_node() {
    let cluster = Cluster::start(4, |_, _| Action::Serve).await;
    let client = cluster.connect_pinned(2).await;
    for n in 0..60_u32 {
        client.get(&n.to_le_bytes()).await.unwrap();
    }
    assert_eq!(cluster.list_receivers(), [2; 60]);
    assert_eq!(client.topology().await.unwrap().unwrap().nodes.len(), 4);
}

#[tokio::test]
async fn dead_nodes_receive_no_requests() {
    let cluster = Cluster::start(3, |_, _| Action::Serve).await;
    cluster.announce_topology(1, &[1]);
    let client = cluster.connect_patient(0).await;
    for n in 0..60_u32 {
        client.put(&n.to_le_bytes(), b"v").await.unwrap();
    }
    assert!(!cluster.list_receivers().contains(&1));
    assert_eq!(cluster.nodes[1].accepted(), 0);
}

#[tokio::test]
async fn multi_get_sends_each_key_to_its_first_replica() {
    let cluster = Cluster::start(3, |_, _| Action::Serve).await;
    let client = cluster.connect_patient(0).await;
    let mut keys: Vec<Vec<u8>> = (0..600_u32).map(|n| n.to_le_bytes().to_vec()).collect();
    keys.push(Vec::new());
    let results = client.multi_get(&keys).await;
    assert!(
        results[..600].iter().all(|found| found.as_ref().unwrap().value().unwrap() == Some(b"v"))
    );
    assert!(matches!(results[600], Err(ClientError::InvalidSize { .. })));
    for (at, request) in cluster.log.lock().unwrap().iter() {
        assert_eq!(*at, find_replicas(request.key(), 3)[0]);
    }
}
