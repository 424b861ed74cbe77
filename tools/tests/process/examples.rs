//! Runs the examples of the client library on a cluster of processes.

#[path = "../../../net/examples/merge_function.rs"]
#[allow(dead_code)]
mod merge_function;
#[path = "../../../net/examples/shopping_cart.rs"]
#[allow(dead_code)] // the test never calls the example's `main`
mod shopping_cart;

use std::collections::BTreeSet;

use coronet_net::client::{Client, GetResponse};

use crate::cluster;

fn collect_cart_values(response: &GetResponse) -> BTreeSet<&str> {
    response.siblings.iter().map(|sibling| std::str::from_utf8(&sibling.value).unwrap()).collect()
}

#[test]
fn concurrent_changes_of_a_cart_all_take_effect() {
    let cluster = cluster::Cluster::start::<3>(3);
    let addresses = cluster.addresses().join(",");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (siblings, merged) = merge_function::fill_cart(&addresses).await.unwrap();
        assert_eq!(collect_cart_values(&siblings), ["eggs", "bread"].into());
        assert_eq!(collect_cart_values(&merged), ["bread\nbutter\neggs"].into());
        check_concurrent_creation(&addresses).await;
        assert_eq!(shopping_cart::fill_cart(&addresses).await.unwrap(), "10 eggs, 1 milk");
    });
}

async fn check_concurrent_creation(addresses: &str) {
    let phone = Client::connect(addresses).await.unwrap();
    let laptop = Client::connect(addresses).await.unwrap();
    for n in 0..50 {
        let key = format!("cart/{n}").into_bytes();
        let milk = merge_function::add_item(&phone, &key, "milk");
        let (milk, eggs) = tokio::join!(milk, merge_function::add_item(&laptop, &key, "eggs"));
        milk.and(eggs).unwrap();
        let cart = merge_function::add_item(&phone, &key, "tea").await.unwrap();
        assert_eq!(collect_cart_values(&cart), ["eggs\nmilk\ntea"].into(), "cart {n}");
    }
}
