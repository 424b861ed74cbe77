//! A node that stops cleanly leaves no mutation in doubt, although no retry could apply it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use coronet_net::client::{Client, RequestOptions};
use coronet_net::{Mutation, TypedValue};

use super::run_line;
use crate::cluster::{Cluster, WAIT_TIMEOUT, wait_until, with_all_replicas};

#[derive(Default)]
struct Progress {
    increments: AtomicI64,
    is_over: AtomicBool,
}

async fn count_until_over(client: Client, key: u8, progress: Arc<Progress>) {
    let options = RequestOptions::new().timeout(WAIT_TIMEOUT);
    let mut count = 0;
    while !progress.is_over.load(Ordering::Relaxed) {
        client.mutate_with(&[key], &Mutation::increment(1), &options).await.unwrap();
        progress.increments.fetch_add(1, Ordering::Relaxed);
        count += 1;
    }
    let found = client.get_with(&[key], &with_all_replicas()).await.unwrap();
    assert_eq!(found.typed_value().unwrap(), Some(&TypedValue::Counter(count)));
}

fn restart_other_nodes(cluster: &mut Cluster, progress: &Progress) {
    for node in 1..4 {
        let goal = progress.increments.load(Ordering::Relaxed) + 500;
        wait_until("increments succeed", || progress.increments.load(Ordering::Relaxed) > goal);
        cluster.stop_node(node);
        cluster.restart_node(node);
        wait_until("all nodes are linked", || {
            (0..4).all(|at| {
                let topology = cluster.connect_client(at).topology().unwrap();
                topology.is_some_and(|it| it.nodes.iter().all(|node| node.alive))
            })
        });
    }
}

async fn run_counters(address: &str, progress: &Arc<Progress>) {
    let mut counters = tokio::task::JoinSet::new();
    // Like an HTTP or Redis client, the pinned one often has a coordinator that is no replica.
    for (builder, keys) in [(Client::builder(), 0..32), (Client::builder().pinned(), 32..64)] {
        let client = builder.attempt_timeout(WAIT_TIMEOUT).connect(address).await.unwrap();
        for key in keys {
            counters.spawn(count_until_over(client.clone(), key, Arc::clone(progress)));
        }
    }
    counters.join_all().await;
}

#[test]
fn rolling_restart_fails_no_increment() {
    let mut cluster = Cluster::start::<4>(3);
    let address = cluster.addresses().remove(0);
    run_line(&address, "put raised x --if-absent"); // waits until the cluster has formed
    let progress = Arc::new(Progress::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let shared = Arc::clone(&progress);
    let clients = std::thread::spawn(move || runtime.block_on(run_counters(&address, &shared)));
    restart_other_nodes(&mut cluster, &progress);
    progress.is_over.store(true, Ordering::Relaxed);
    clients.join().unwrap();
}
