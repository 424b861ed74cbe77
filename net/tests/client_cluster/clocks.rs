//! The times in a write when the clocks of nodes differ or step.

use std::time::Duration;

use coronet_net::client::RequestOptions;
use coronet_net::{ErrorCode, RequestFlags, RequestHeader};
use coronet_ring::Expiry;

use super::cluster::{Action, Cluster, find_key_on};
use crate::fake::{NodeConfig, ReceivedRequest};

const HOUR_MICROS: u64 = 3_600_000_000;

fn set_hour(cluster: &Cluster, at: usize, hour: u64) {
    let node = &cluster.nodes[at];
    node.set_config(NodeConfig { wall_micros: hour * HOUR_MICROS, ..node.config() });
}

fn last_header(cluster: &Cluster) -> RequestHeader {
    cluster.log.lock().unwrap().last().unwrap().1.header
}

fn hour_of(header: RequestHeader) -> u64 {
    header.first_attempt.unwrap() / HOUR_MICROS
}

#[tokio::test]
async fn lifetime_is_sent_as_a_duration_and_rounded_up() {
    let cluster = Cluster::start(1, |_, _| Action::Serve).await;
    let options = RequestOptions::new().ttl(Duration::from_micros(4500));
    cluster.connect(0).await.put_with(b"k", b"v", &options).await.unwrap();
    assert_eq!(last_header(&cluster).expiry, Some(Expiry(5)));
    assert!(last_header(&cluster).flags.contains(RequestFlags::LIFETIME));
}

#[tokio::test]
async fn wrong_clock_of_one_node_is_not_sent_to_another() {
    let cluster = Cluster::start(2, |_, _| Action::Serve).await;
    set_hour(&cluster, 0, 9);
    let client = cluster.connect(0).await;
    for (at, hour) in [(0, 9), (1, 0), (0, 9)] {
        client.put(&find_key_on(&[at], 2), b"v").await.unwrap();
        assert_eq!(hour_of(last_header(&cluster)), hour);
    }
}

#[tokio::test]
async fn first_attempts_follow_a_clock_that_steps_back() {
    let cluster = Cluster::start(1, |_, _| Action::Serve).await;
    set_hour(&cluster, 0, 9);
    let client = cluster.connect(0).await;
    set_hour(&cluster, 0, 0);
    client.put(b"k", b"v").await.unwrap();
    tokio::time::sleep(Duration::from_millis(1100)).await;
    client.put(b"k", b"v").await.unwrap();
    assert_eq!(hour_of(last_header(&cluster)), 0);
    assert_eq!(client.estimate_server_micros() / HOUR_MICROS, 0);
}

#[tokio::test]
async fn write_that_is_too_old_starts_again_with_the_new_time() {
    let act = |_, write: &ReceivedRequest| match hour_of(write.header) {
        9 => Action::Serve,
        _ => Action::Refuse(ErrorCode::TooOld),
    };
    let cluster = Cluster::start(1, act).await;
    let client = cluster.connect(0).await;
    set_hour(&cluster, 0, 9);
    client.put_with(b"k", b"v", &RequestOptions::new().max_retries(1)).await.unwrap();
    assert_eq!(cluster.nodes[0].accepted(), 1);
}
