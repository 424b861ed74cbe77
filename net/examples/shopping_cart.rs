//! Two clients change one shopping cart concurrently. No item is lost, no removed item returns, and
//! the application merges nothing: the cart is a map of counters.
//!
//! Start a cluster, then the example with the addresses of its nodes:
//!
//! ```text
//! coronetd dev --nodes 3
//! cargo run -p coronet-net --example shopping_cart -- 127.0.0.1:4720,127.0.0.1:4730
//! ```
#![allow(clippy::print_stdout)]

use coronet_net::client::{Client, ClientError, GetResponse, RequestOptions};
use coronet_net::{Mutation, TypedValue};

const KEY: &[u8] = b"cart/alice";

async fn add_item(client: &Client, item: &str, quantity: i64) -> Result<(), ClientError> {
    client.mutate(KEY, &Mutation::increment(quantity).at([item])).await.map(drop)
}

/// Removes the quantity that the customer sees in `cart`; what was added since stays.
async fn remove_item(client: &Client, item: &str, cart: &GetResponse) -> Result<(), ClientError> {
    let options = RequestOptions::new().context(cart.context.clone());
    client.mutate_with(KEY, &Mutation::remove_fields([item]), &options).await.map(drop)
}

fn format_cart(cart: &GetResponse) -> String {
    let Ok(Some(TypedValue::Map(items))) = cart.typed_value() else { return "nothing".to_owned() };
    let mut lines = Vec::new();
    for (item, quantity) in items {
        if let TypedValue::Counter(quantity) = quantity {
            lines.push(format!("{quantity} {}", String::from_utf8_lossy(item)));
        }
    }
    lines.join(", ")
}

/// Returns the final content of the cart.
pub async fn fill_cart(addresses: &str) -> Result<String, ClientError> {
    let phone = Client::connect(addresses).await?;
    let laptop = Client::connect(addresses).await?;

    tokio::try_join!(add_item(&phone, "eggs", 6), add_item(&laptop, "eggs", 4))?;
    tokio::try_join!(add_item(&phone, "milk", 2), add_item(&laptop, "bread", 1))?;
    let cart = phone.get(KEY).await?;
    println!("the phone shows {}", format_cart(&cart));

    println!("the phone removes bread and milk, while the laptop adds 1 milk");
    tokio::try_join!(
        remove_item(&phone, "bread", &cart),
        remove_item(&phone, "milk", &cart),
        add_item(&laptop, "milk", 1),
    )?;
    Ok(format_cart(&laptop.get(KEY).await?))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), ClientError> {
    let addresses = std::env::args().nth(1);
    let cart = fill_cart(addresses.as_deref().unwrap_or("127.0.0.1:4720,127.0.0.1:4730")).await?;
    println!("the laptop shows {cart}");
    Ok(())
}
