//! The application merges concurrent writes itself, as it must if no data type fits its values.
//!
//! Start a cluster, then the example with the addresses of its nodes:
//!
//! ```text
//! coronetd dev --nodes 3
//! cargo run -p coronet-net --example merge_function -- 127.0.0.1:4720,127.0.0.1:4730
//! ```
//!
//! A cart is a text with one item per line. Two carts merge to the union of their items.
#![allow(clippy::print_stdout)]

use std::collections::BTreeSet;

use coronet_net::client::{Client, ClientError, GetResponse, RequestOptions, Sibling};

const KEY: &[u8] = b"cart/bob";

fn decode_cart(value: &[u8]) -> BTreeSet<String> {
    String::from_utf8_lossy(value).lines().map(str::to_owned).collect()
}

fn encode_cart(items: BTreeSet<String>) -> Vec<u8> {
    items.into_iter().collect::<Vec<_>>().join("\n").into_bytes()
}

fn merge_carts(siblings: &[Sibling]) -> BTreeSet<String> {
    siblings.iter().flat_map(|sibling| decode_cart(&sibling.value)).collect()
}

/// `update` reads the cart, merges its siblings, adds the item and writes the
/// result. Adding an item twice has no effect, so the closure may run several times.
pub async fn add_item(client: &Client, key: &[u8], item: &str) -> Result<GetResponse, ClientError> {
    let merge = |siblings: &[Sibling]| {
        let mut items = merge_carts(siblings);
        items.insert(item.to_owned());
        Some(encode_cart(items))
    };
    client.update(key, merge).await
}

fn print_cart(client: &str, cart: &GetResponse) {
    println!("{client} sees {} sibling(s):", cart.siblings.len());
    for sibling in &cart.siblings {
        println!("    {:?}", decode_cart(&sibling.value));
    }
}

/// Returns the cart after two concurrent writes, and its final state.
pub async fn fill_cart(addresses: &str) -> Result<(GetResponse, GetResponse), ClientError> {
    let phone = Client::connect(addresses).await?;
    let laptop = Client::connect(addresses).await?;

    // Both clients read the cart, which need not exist yet, then both write it.
    let phone_cart = phone.get(KEY).await?;
    let laptop_cart = laptop.get(KEY).await?;
    for (client, cart, item) in [(&phone, phone_cart, "eggs"), (&laptop, laptop_cart, "bread")] {
        let mut items = merge_carts(&cart.siblings);
        items.insert(item.to_owned());
        let options = RequestOptions::new().context(cart.context);
        client.put_with(KEY, &encode_cart(items), &options).await?;
    }

    // Neither write had seen the other, so the key now has two siblings.
    let concurrent = phone.get(KEY).await?;
    print_cart("phone", &concurrent);

    // The next update replaces both with their union.
    print_cart("laptop, with butter", &add_item(&laptop, KEY, "butter").await?);
    let merged = phone.get(KEY).await?;
    print_cart("phone", &merged);
    Ok((concurrent, merged))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), ClientError> {
    let addresses = std::env::args().nth(1);
    fill_cart(addresses.as_deref().unwrap_or("127.0.0.1:4720,127.0.0.1:4730")).await.map(drop)
}
