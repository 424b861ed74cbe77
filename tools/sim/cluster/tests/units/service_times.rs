use coronet_peer::PeerMessage;
use coronet_ring::Cycle;
use coronet_ring::PartitionId;
use coronet_ring::rpc::Call;
use coronet_ring::rpc::sums::SumsRequest;
use coronet_sim_cluster::service_times::*;

#[test]
fn request_about_full_sums_counts_as_a_comparison() {
    let mut bytes = Vec::new();
    let message = PeerMessage::Request {
        rpc_id: 1,
        topology: 1,
        timeout_us: 1,
        cycle: Cycle(1),
        keyspace: 0,
        partition: PartitionId(0),
        key: Vec::new(),
        request: Call::Sums(SumsRequest::Compare { known_total: None }),
    };
    message.write(&mut bytes);
    let mut traffic = PeerTraffic::default();
    traffic.add_message(&bytes);
    assert_eq!(traffic.comparisons, bytes.len() as u64);
}
