//! Writes that may have been applied before they are repeated.

use std::time::Duration;

use coronet_net::ErrorCode;
use coronet_net::client::{Client, ClientError, RequestOptions};
use coronet_ring::NodeId;

use super::cluster::{Action, Cluster, find_key_on, hang_at_node_0};
use crate::fake::{NodeConfig, ReceivedRequest};

/// Node 0 loses every request.
fn disconnect_node_0(at: usize, _: &ReceivedRequest) -> Action {
    if at == 0 { Action::Disconnect } else { Action::Serve }
}

#[tokio::test]
async fn lost_write_is_retried_on_the_next_replica_with_its_token() {
    let cluster = Cluster::start(3, disconnect_node_0).await;
    let stored = cluster.connect(1).await.put(&find_key_on(&[0, 2], 3), b"v").await.unwrap();
    assert_eq!(stored.info.node, NodeId(2));
    let log = cluster.log.lock().unwrap();
    let [(0, first), (2, second)] = log.as_slice() else { panic!("{log:?}") };
    assert!(first.token.is_some());
    assert_eq!(first.token, second.token);
    assert!(!first.is_retry());
    assert!(second.is_retry());
}

#[tokio::test]
async fn retry_caps_first_attempt_at_the_clock_of_its_node() {
    let cluster = Cluster::start(2, disconnect_node_0).await;
    let config = cluster.nodes[0].config();
    cluster.nodes[0].set_config(NodeConfig { wall_micros: 900_000_000, ..config });
    cluster.connect(0).await.put(&find_key_on(&[0], 2), b"v").await.unwrap();
    let log = cluster.log.lock().unwrap();
    let times: Vec<_> = log.iter().map(|(_, write)| write.header.first_attempt.unwrap()).collect();
    // The client connected to node 1, whose clock showed 1 s, after the first attempt.
    assert!(times[0] >= 900_000_000 && times[1] <= 1_000_000, "{times:?}");
}

#[tokio::test]
async fn lost_write_without_token_fails_in_doubt() {
    let cluster = Cluster::start(3, |_, _| Action::Disconnect).await;
    let options = RequestOptions::new().without_token();
    let error = cluster.connect(0).await.put_with(b"k", b"v", &options).await.unwrap_err();
    assert!(matches!(error, ClientError::ConnectionLost { possibly_applied: true }), "{error}");
    assert_eq!(cluster.list_receivers().len(), 1);
}

#[tokio::test]
async fn write_in_doubt_at_one_node_and_refused_by_the_next_stays_in_doubt() {
    let refuse = |at, _: &_| match at {
        0 => Action::Refuse(ErrorCode::InDoubt),
        _ => Action::Refuse(ErrorCode::DiskFull),
    };
    let cluster = Cluster::start(2, refuse).await;
    let error = cluster.connect(0).await.put(&find_key_on(&[0], 2), b"v").await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::DiskFull));
    assert!(error.possibly_applied());
    assert_eq!(cluster.list_receivers(), [0, 1]);
}

#[tokio::test]
async fn unresponsive_node_is_abandoned_after_the_attempt_timeout() {
    let cluster = Cluster::start(2, hang_at_node_0).await;
    let builder = Client::builder().attempt_timeout(Duration::from_millis(50));
    let client = cluster.connect_with(1, builder).await;
    assert_eq!(client.put(&find_key_on(&[0], 2), b"v").await.unwrap().info.node, NodeId(1));
    let log = cluster.log.lock().unwrap();
    let [(_, first), (_, second), ..] = log.as_slice() else { panic!("{log:?}") };
    assert_eq!(first.token, second.token);
    assert!(second.is_retry());
}

#[tokio::test]
async fn attempt_of_a_write_grows_with_its_size_up_to_half_of_its_timeout() {
    let cluster = Cluster::start(2, |_, _| Action::Serve).await;
    let attempt = Duration::from_secs(100);
    let builder = Client::builder().attempt_timeout(attempt).request_timeout(10 * attempt);
    let client = cluster.connect_with(0, builder).await;
    for bytes in [30_000, 40_000, 1_000_000, 4_000_000] {
        client.put(b"k", &vec![7; bytes]).await.unwrap();
    }
    let log = cluster.log.lock().unwrap();
    let attempts = log.iter().map(|(_, write)| write.header.deadline_us.div_ceil(100_000_000));
    assert_eq!(Vec::from_iter(attempts), [1, 2, 3, 5]);
}
