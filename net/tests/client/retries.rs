//! Which requests are repeated, and when.

use super::*;
use crate::fake::refuse_requests;

#[tokio::test]
async fn busy_is_retried_after_the_requested_delay_without_using_up_retries() {
    let tries = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&tries);
    let node = FakeNode::start(NodeConfig::default(), move |mut conn| {
        let count = Arc::clone(&count);
        async move {
            while let Some(request) = conn.next().await {
                assert!(!request.is_retry(), "never applied");
                match count.fetch_add(1, Ordering::SeqCst) {
                    0..=3 => conn.reply_error(&request, ErrorCode::Busy, 1).await,
                    _ => conn.reply_written(&request).await,
                }
            }
        }
    })
    .await;
    let client = Client::builder().max_retries(1).connect(&node.address).await.unwrap();
    assert_eq!(client.put(b"k", b"v").await.unwrap().hlc, Hlc(7));
    assert_eq!(tries.load(Ordering::SeqCst), 5);
    tries.store(0, Ordering::SeqCst);
    let options = RequestOptions::new().max_retries(1);
    let error = client.put_with(b"k", b"v", &options).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::Busy), "a limit for this request holds");
    assert_eq!(tries.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn busy_beyond_the_deadline_fails_immediately() {
    let (_node, client) =
        FakeNode::start_with_client(|conn| refuse_requests(conn, ErrorCode::Busy, 60_000)).await;
    let error = client.put(b"k", b"v").await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::Busy));
    assert!(error.is_retryable());
    assert!(!error.possibly_applied());
    assert_eq!(error.to_string(), "busy, not applied: as scripted");
}

#[tokio::test]
async fn permanent_error_is_not_retried() {
    let tries = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&tries);
    let (_node, client) = FakeNode::start_with_client(move |mut conn| {
        let count = Arc::clone(&count);
        async move {
            while let Some(request) = conn.next().await {
                count.fetch_add(1, Ordering::SeqCst);
                conn.reply_error(&request, ErrorCode::BadContext, 0).await;
            }
        }
    })
    .await;
    let options = RequestOptions::new().context(*b"malformed");
    let error = client.put_with(b"k", b"v", &options).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::BadContext));
    assert_eq!(tries.load(Ordering::SeqCst), 1);
}

/// Closes the first connection after one request and serves all others.
async fn drop_first_connection(mut conn: FakeConn, seen: Arc<Mutex<Vec<ReceivedRequest>>>) {
    let is_first = conn.number == 0;
    while let Some(request) = conn.next().await {
        seen.lock().unwrap().push(request.clone());
        if is_first {
            return;
        }
        match request.header.op {
            Op::Get => conn.reply_value(&request, b"v").await,
            _ => conn.reply_written(&request).await,
        }
    }
}

async fn start_node_that_disconnects_once() -> (FakeNode, Client, Arc<Mutex<Vec<ReceivedRequest>>>)
{
    let seen = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&seen);
    let serve = move |conn| drop_first_connection(conn, Arc::clone(&shared));
    let (node, client) = FakeNode::start_with_client(serve).await;
    (node, client, seen)
}

#[tokio::test]
async fn lost_write_is_retried_with_its_token() {
    let (node, client, seen) = start_node_that_disconnects_once().await;
    client.put(b"k", b"v").await.unwrap();
    let seen = seen.lock().unwrap();
    assert_eq!(seen.len(), 2);
    assert!(seen[0].token.is_some());
    assert_eq!(seen[0].token, seen[1].token);
    assert!(!seen[0].is_retry());
    assert!(seen[1].is_retry());
    assert_eq!(node.accepted(), 2);
}

#[tokio::test]
async fn lost_write_without_token_is_not_retried() {
    let (_node, client, seen) = start_node_that_disconnects_once().await;
    let options = RequestOptions::new().without_token();
    let error = client.put_with(b"k", b"v", &options).await.unwrap_err();
    assert!(matches!(error, ClientError::ConnectionLost { .. }), "{error}");
    assert!(error.possibly_applied());
    assert!(error.is_retryable());
    assert_eq!(seen.lock().unwrap().len(), 1);
    // The client remains usable.
    client.put(b"k", b"v").await.unwrap();
}

#[tokio::test]
async fn lost_read_is_retried() {
    let (_node, client, seen) = start_node_that_disconnects_once().await;
    assert_eq!(client.get(b"k").await.unwrap().into_value().unwrap(), Some(b"v".to_vec()));
    assert_eq!(seen.lock().unwrap().len(), 2);
}

#[tokio::test]
async fn write_in_doubt_is_retried_only_with_a_token() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&seen);
    let (_node, client) = FakeNode::start_with_client(move |mut conn| {
        let seen = Arc::clone(&shared);
        async move {
            while let Some(request) = conn.next().await {
                let is_retry = request.is_retry();
                seen.lock().unwrap().push((request.token.is_some(), is_retry));
                match is_retry {
                    true => conn.reply_written(&request).await,
                    false => conn.reply_error(&request, ErrorCode::InDoubt, 0).await,
                }
            }
        }
    })
    .await;
    let bare = RequestOptions::new().without_token();
    let error = client.delete_with(b"k", &bare).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::InDoubt));
    assert!(error.possibly_applied());
    client.delete(b"k").await.unwrap();
    assert_eq!(*seen.lock().unwrap(), [(false, false), (true, false), (true, true)]);
}

#[tokio::test]
async fn error_after_an_attempt_in_doubt_is_possibly_applied() {
    let (_node, client) = FakeNode::start_with_client(|mut conn| async move {
        while let Some(request) = conn.next().await {
            if request.is_retry() {
                conn.reply_error(&request, ErrorCode::DiskFull, 0).await;
            } else {
                conn.reply_error(&request, ErrorCode::InDoubt, 0).await;
            }
        }
    })
    .await;
    let error = client.put(b"k", b"v").await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::DiskFull));
    assert!(error.possibly_applied(), "the first attempt may have been applied");
    assert!(error.to_string().starts_with("in doubt, an earlier attempt"), "{error}");
}

#[tokio::test]
async fn change_of_the_cluster_that_is_refused_after_a_doubt_is_possibly_applied() {
    let (_node, client) = FakeNode::start_with_client(|mut conn| async move {
        let mut code = ErrorCode::InDoubt;
        while let Some(request) = conn.next().await {
            conn.reply_error(&request, code, 0).await;
            code = ErrorCode::InvalidArgument;
        }
    })
    .await;
    let cancel = coronet_ring::topology::Command::Cancel { epoch: coronet_ring::Epoch(2) };
    assert!(client.change_topology(&cancel).await.unwrap_err().possibly_applied());
    assert!(!client.change_topology(&cancel).await.unwrap_err().possibly_applied());
}

#[tokio::test]
async fn write_that_a_stopping_node_dismisses_is_not_in_doubt() {
    let (node, client) = FakeNode::start_with_client(|mut conn| async move {
        while let Some(mut request) = conn.next().await {
            assert!(!request.is_retry());
            if conn.number == 0 {
                request.header.request_id = 0;
                return conn.reply_error(&request, ErrorCode::ShuttingDown, 0).await;
            }
            conn.reply_written(&request).await;
        }
    })
    .await;
    assert_eq!(client.put(b"k", b"v").await.unwrap().hlc, Hlc(7));
    assert_eq!(node.accepted(), 2);
}
