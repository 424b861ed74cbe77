//! A node refuses a request or does not reply in time: another one gets it.

use std::time::Duration;

use coronet_net::client::{Client, RequestOptions};
use coronet_net::{ErrorCode, Op};
use coronet_ring::NodeId;

use super::cluster::{Action, Cluster, find_key_on, hang_at_node_0};
use crate::fake::NodeConfig;

#[tokio::test]
async fn request_refused_by_one_node_is_retried_on_the_others() {
    for code in [ErrorCode::NotEnoughReplicas, ErrorCode::Busy, ErrorCode::ShuttingDown] {
        let refuse = move |at, _: &_| if at == 2 { Action::Serve } else { Action::Refuse(code) };
        let cluster = Cluster::start(3, refuse).await;
        cluster.connect(0).await.put(&find_key_on(&[0, 1], 3), b"v").await.unwrap();
        assert_eq!(
            cluster.list_receivers(),
            [0, 1, 2],
            "{code}: the replicas, then the remaining node"
        );
    }
}

#[tokio::test]
async fn request_refused_by_all_nodes_fails_after_the_retries() {
    let cluster = Cluster::start(3, |_, _| Action::Refuse(ErrorCode::NotEnoughReplicas)).await;
    let client = cluster.connect(0).await;
    let options = RequestOptions::new().max_retries(5);
    let error = client.put_with(b"k", b"v", &options).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::NotEnoughReplicas));
    assert!(error.is_retryable());
    assert!(!error.possibly_applied());
    assert_eq!(cluster.list_receivers().len(), 6);
    // Without explicit retries the request fails once every node has refused it.
    let error = client.put(&find_key_on(&[0, 1], 3), b"v").await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::NotEnoughReplicas));
    assert_eq!(cluster.list_receivers()[6..], [0, 1, 2]);
    assert!(cluster.connect_pinned(0).await.put(b"k", b"v").await.is_err());
    assert_eq!(cluster.list_receivers()[9..], [0]);
}

#[tokio::test]
async fn unknown_keyspace_fails_after_each_node_refused_it_once() {
    let cluster = Cluster::start(3, |_, _| Action::Refuse(ErrorCode::UnknownKeyspace)).await;
    let client = cluster.connect(0).await.keyspace("crats");
    let error = client.put(&find_key_on(&[0, 1], 3), b"v").await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::UnknownKeyspace));
    assert!(error.to_string().contains("\"crats\""), "{error}");
    assert!(!error.possibly_applied());
    assert_eq!(cluster.list_receivers(), [0, 1, 2], "each node once");
}

#[tokio::test]
async fn server_error_takes_precedence_over_unreachable_node() {
    let cluster = Cluster::start(2, |_, _| Action::Refuse(ErrorCode::NotEnoughReplicas)).await;
    let client = cluster.connect(0).await;
    // Another node has taken over the address of the second replica.
    cluster.nodes[1].set_config(NodeConfig { node_id: NodeId(99), ..NodeConfig::default() });
    let options = RequestOptions::new().max_retries(1);
    let error = client.put_with(&find_key_on(&[0, 1], 2), b"v", &options).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::NotEnoughReplicas));
    assert!(!error.possibly_applied());
}

/// With its jitter, each pause ends after half of the timeout, and three of four before its last quarter.
#[tokio::test]
async fn large_write_waits_for_a_busy_node_beyond_half_of_its_time_if_another_has_failed() {
    let cluster = Cluster::start(2, |_, _| Action::Postpone(1_000_000)).await;
    cluster.nodes[1].set_config(NodeConfig { node_id: NodeId(99), ..NodeConfig::default() });
    let (key, time) = (find_key_on(&[1, 0], 2), Duration::from_secs(1490));
    for _ in 0..20 {
        let builder = Client::builder().request_timeout(time).attempt_timeout(time);
        let client = cluster.connect_with(0, builder).await;
        let put = client.put(&key, &[7; 64 << 10]);
        match tokio::time::timeout(Duration::from_secs(1), put).await {
            Ok(result) => assert_eq!(result.unwrap_err().code(), Some(ErrorCode::Busy)),
            Err(_still_waits) => return,
        }
    }
    panic!("each write has given up");
}

/// The first coordinator may wait for a slow replica that another coordinator does not need.
#[tokio::test]
async fn read_that_timed_out_on_one_node_is_retried_on_another() {
    let times_out = |at, _: &_| match at {
        0 => Action::Refuse(ErrorCode::DeadlineExceeded),
        _ => Action::Serve,
    };
    let cluster = Cluster::start(2, times_out).await;
    let key = find_key_on(&[0], 2);
    assert_eq!(cluster.connect(0).await.get(&key).await.unwrap().value().unwrap(), Some(&b"v"[..]));
    assert_eq!(cluster.list_receivers(), [0, 1]);
    let error = cluster.connect_pinned(0).await.get(&key).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::DeadlineExceeded), "there is no other node");
}

#[tokio::test]
async fn read_that_failed_early_is_retried_if_max_retries_is_set() {
    let cluster = Cluster::start(1, |_, _: &_| Action::Refuse(ErrorCode::DeadlineExceeded)).await;
    let options = RequestOptions::new().max_retries(2);
    cluster.connect_pinned(0).await.get_with(b"key", &options).await.unwrap_err();
    assert_eq!(cluster.list_receivers(), [0, 0, 0]);
}

#[tokio::test]
async fn unresponsive_node_leaves_time_for_another_one() {
    let cluster = Cluster::start(2, hang_at_node_0).await;
    let client = Client::connect(&cluster.nodes[1].address).await.unwrap();
    let options = RequestOptions::new().timeout(Duration::from_millis(600));
    let response = client.get_with(&find_key_on(&[0], 2), &options).await.unwrap();
    assert_eq!(response.value().unwrap(), Some(&b"v"[..]));
}

#[tokio::test]
async fn keyspace_request_goes_to_the_contact_and_then_to_another_node() {
    let no_keyspaces = || Action::Reply(0_u16.to_le_bytes().to_vec());
    let act = move |at, _: &_| if at == 1 { Action::Disconnect } else { no_keyspaces() };
    let cluster = Cluster::start(2, act).await;
    assert_eq!(cluster.connect(1).await.keyspaces().await.unwrap(), []);
    assert_eq!(cluster.list_receivers(), [1, 0]);
}

#[tokio::test]
async fn change_of_a_keyspace_that_may_have_arrived_is_not_repeated() {
    let cluster = Cluster::start(2, |_, _| Action::Disconnect).await;
    cluster.connect(1).await.alter_keyspace("carts", &[("ttl", "1h")]).await.unwrap_err();
    assert_eq!(cluster.list_receivers(), [1]);
}

#[tokio::test]
#[allow(clippy::disallowed_methods)]
async fn wait_behind_other_requests_takes_no_time_from_an_attempt() {
    let (attempt, wait) = (Duration::from_secs(100), Duration::from_secs(1));
    let cluster = Cluster::start(2, move |_, request| {
        if request.header.op == Op::Get {
            std::thread::sleep(wait);
        }
        Action::Serve
    })
    .await;
    let builder = Client::builder().max_in_flight(1).request_timeout(4 * attempt);
    let client = builder.attempt_timeout(attempt).connect(&cluster.nodes[0].address).await.unwrap();
    client.put(b"k", b"v").await.unwrap();
    let (read, write) = tokio::join!(biased; client.get(b"k"), client.put(b"k", b"v"));
    assert!(read.is_ok() && write.is_ok());
    let timeout = Duration::from_micros(cluster.log.lock().unwrap()[2].1.header.deadline_us.into());
    assert!((attempt - wait..attempt).contains(&timeout), "{timeout:?}");
}
