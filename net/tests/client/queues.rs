//! Requests that wait for a busy node, or behind others of their connection.

use super::*;
use crate::fake::refuse_requests;

#[tokio::test]
async fn write_behind_others_is_busy_while_the_node_replies() {
    let config = NodeConfig { in_flight: 1, ..NodeConfig::default() };
    let node = FakeNode::start(config, |mut conn| async move {
        let Some(mut unknown) = conn.next().await else { return };
        unknown.header.request_id += 100;
        loop {
            conn.reply_written(&unknown).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    let client = Client::connect(&node.address).await.unwrap();
    let options = RequestOptions::new().timeout(Duration::from_secs(2));
    // For a lifetime, the client first reads the clock of this node.
    let expiring = options.clone().ttl(Duration::from_secs(60));
    let put = |options| client.put_with(b"k", b"v", options);
    let (first, second, third) = tokio::join!(biased; put(&options), put(&options), put(&expiring));
    assert!(first.unwrap_err().possibly_applied());
    for error in [second.unwrap_err(), third.unwrap_err()] {
        assert_eq!((error.code(), error.possibly_applied()), (Some(ErrorCode::Busy), false));
    }
}

#[tokio::test]
async fn write_behind_a_large_one_that_the_node_does_not_read_is_not_in_doubt() {
    let (_node, client) = FakeNode::start_with_client(|mut conn| async move {
        let Some(request) = conn.next().await else { return };
        conn.reply_written(&request).await;
        std::future::pending::<()>().await;
    })
    .await;
    client.put(b"k", b"v").await.unwrap();
    let options = RequestOptions::new().timeout(Duration::from_millis(50));
    for (value, is_in_doubt) in [(vec![7; 16 << 20], true), (vec![7], false)] {
        let error = client.put_with(b"k", &value, &options).await.unwrap_err();
        assert!(matches!(error, ClientError::Timeout { .. }), "{error}");
        assert_eq!(error.possibly_applied(), is_in_doubt);
    }
}

/// With its jitter, about half of the pauses would end within that part: a quarter, or half for the large one.
#[tokio::test]
async fn busy_is_not_retried_in_the_last_part_of_the_time() {
    let node = FakeNode::start(NodeConfig::default(), |conn| {
        refuse_requests(conn, ErrorCode::Busy, 1_000_000)
    })
    .await;
    for (value, seconds) in [(vec![7], 1000), (vec![7; 1 << 20], 1490)] {
        let time = Duration::from_secs(seconds);
        let builder = Client::builder().request_timeout(time).attempt_timeout(time);
        let client = builder.connect(&node.address).await.unwrap();
        for _ in 0..20 {
            let put = tokio::time::timeout(Duration::from_secs(60), client.put(b"k", &value));
            assert_eq!(put.await.unwrap().unwrap_err().code(), Some(ErrorCode::Busy));
        }
    }
}
