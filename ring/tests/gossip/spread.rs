//! Rounds until news has reached all nodes; the figures of docs/internals/MEMBERSHIP.md.

use super::*;

const TRIALS: usize = 10;

/// Returns the mean number of rounds. All nodes send their summaries at the same time, so a node
/// forwards news only in the round after it has received it: the slowest schedule.
fn measure_spread(mut cluster: Cluster, choose_partner: impl Fn(&Gossip, u64) -> usize) -> f64 {
    let mut rounds = 0;
    for trial in 0..TRIALS {
        let id = cluster.nodes[trial].define_keyspace(build_keyspace("news")).unwrap();
        let news = cluster.nodes[trial].keyspace(id).cloned();
        loop {
            let has_news: Vec<_> =
                cluster.nodes.iter().map(|node| node.keyspace(id) == news.as_ref()).collect();
            if !has_news.contains(&false) {
                break;
            }
            rounds += 1;
            assert!(rounds < 100 * TRIALS, "the news does not spread");
            for from in 0..has_news.len() {
                let to = choose_partner(&cluster.nodes[from], cluster.rng.next_u64());
                if has_news[from] != has_news[to] {
                    cluster.run_exchange(from, to, cluster.nodes[from].build_summary());
                }
            }
        }
    }
    rounds as f64 / TRIALS as f64
}

#[test]
fn news_reaches_100_members_in_about_7_rounds() {
    let mut cluster = Cluster::new(100, 3, 1, 0);
    cluster.await_convergence(30);
    let rounds = measure_spread(cluster, |node, random| match node.start_round(random)[0].0 {
        GossipTarget::Node(id) => id.0 as usize - 1,
        GossipTarget::Seed(_) => panic!("all seeds are known"),
    });
    println!("100 members: {rounds} rounds");
    assert!(rounds < 7.5);
}

/// A cluster has at most 4096 members, so the nodes are copies of one, and the test draws the
/// partners.
#[test]
fn news_reaches_10_000_nodes_within_14_rounds() {
    for count in [100, 1_000, 10_000] {
        let mut cluster = Cluster::new(1, 1, 1, 0);
        cluster.nodes = vec![cluster.nodes[0].clone(); count];
        let rounds = measure_spread(cluster, |_, random| random as usize % count);
        println!("{count} copies: {rounds} rounds");
        assert!(rounds <= 14.0);
    }
}
