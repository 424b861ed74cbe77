//! Retries of conditional writes, and nodes that lack them.

use coronet_net::client::Condition;

use super::*;

/// Returns the error of a conditional write and its attempts, which get `codes` in turn.
async fn fail_write(codes: &'static [ErrorCode]) -> (ClientError, Vec<ReceivedRequest>) {
    let (sender, attempts) = std::sync::mpsc::channel();
    let serve = move |mut conn: FakeConn| {
        let sender = sender.clone();
        async move {
            for code in codes {
                let Some(request) = conn.next().await else { return };
                sender.send(request.clone()).unwrap();
                conn.reply_error(&request, *code, 0).await;
            }
        }
    };
    let (_node, client) = FakeNode::start_with_client(serve).await;
    let error = client.put_if(b"k", b"v", Condition::Absent).await.unwrap_err();
    (error, attempts.try_iter().collect())
}

#[tokio::test]
async fn write_in_doubt_is_repeated_with_its_token_and_condition() {
    let (error, attempts) = fail_write(&[ErrorCode::InDoubt, ErrorCode::DiskFull]).await;
    assert!(error.possibly_applied());
    let [first, second] = &attempts[..] else { panic!("{attempts:?}") };
    assert!(first.token.is_some() && second.is_retry());
    assert!(second.header.flags.contains(coronet_net::RequestFlags::LINEARIZABLE));
    assert_eq!((first.token, &first.body), (second.token, &second.body));
}

#[tokio::test]
async fn write_that_is_too_old_never_begins_anew() {
    let (error, attempts) = fail_write(&[ErrorCode::TooOld; 2]).await;
    assert_eq!((error.possibly_applied(), attempts.len()), (true, 1));
}

#[tokio::test]
async fn node_without_conditions_is_refused() {
    let node =
        FakeNode::start(NodeConfig { features: 2, ..NodeConfig::default() }, |_| async {}).await;
    let error = Client::connect(&node.address).await.unwrap_err().to_string();
    assert!(error.contains("release 0.1.0: upgrade it"), "{error}");
}
