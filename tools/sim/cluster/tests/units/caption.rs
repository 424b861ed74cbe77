use coronet_peer::Batch;
use coronet_peer::PeerMessage;
use coronet_peer::begin_batch;
use coronet_peer::finish_frame;
use coronet_ring::rpc::Reply;
use coronet_sim_cluster::caption::*;

fn encode_batch(messages: &[PeerMessage]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let at = begin_batch(&mut bytes);
    messages.iter().for_each(|m| Batch::push(&mut bytes, |into| m.write(into)));
    finish_frame(&mut bytes, at);
    bytes
}

#[test]
fn caption_lists_six_messages_and_counts_the_rest() {
    let stored = PeerMessage::Response { rpc_id: 7, response: Reply::Stored };
    let gossip = PeerMessage::Gossip(vec![1]);
    let mut bytes = encode_batch(std::slice::from_ref(&gossip));
    assert_eq!(describe_frames(&bytes), ("gossip".to_owned(), false));
    bytes.extend(encode_batch(&[stored.clone(), gossip]));
    assert_eq!(
        describe_frames(&bytes),
        ("gossip, stored (response to RPC 7), gossip".to_owned(), true)
    );
    bytes.pop();
    assert_eq!(describe_frames(&bytes), ("gossip, part of a frame".to_owned(), true));
    let many = encode_batch(&vec![stored; 9]);
    assert!(
        describe_frames(&many).0.ends_with("stored (response to RPC 7), 3 more"),
        "{}",
        describe_frames(&many).0
    );
}
