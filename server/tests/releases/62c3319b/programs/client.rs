//! Uses the asynchronous and the blocking client on a cluster of three: `client ADDRESSES`.

use std::time::Duration;

use coronet_net::client::{
    Client, ClientBuilder, ClientError, GetResponse, ListOptions, Position, PutResponse,
    RequestOptions, Sibling, blocking,
};
use coronet_net::codec::AdminRequest;
use coronet_net::{Durability, Quorum};
use coronet_ring::CoreId;

fn build_settings() -> ClientBuilder {
    Client::builder()
        .name("sample")
        .request_timeout(Duration::from_secs(60))
        .stall_timeout(Duration::from_secs(60))
        .attempt_timeout(Duration::from_secs(30))
        .topology_max_age(Duration::from_secs(5))
        .max_retries(8)
        .max_in_flight(16)
}

fn concatenate(all: &[Sibling]) -> Option<Vec<u8>> {
    let mut bytes: Vec<u8> = all.iter().flat_map(|one| one.value.clone()).collect();
    bytes.sort();
    bytes.dedup();
    Some(bytes)
}

async fn write_and_read(client: &Client) -> Result<(), ClientError> {
    let all = RequestOptions::new()
        .w(Quorum::ALL)
        .durability(Durability::Durable)
        .min_racks(1)
        .max_retries(3)
        .timeout(Duration::from_secs(30));
    let first: PutResponse = client.put_with(b"key", b"0", &all).await?;
    assert_eq!(first.info.acks, 3);
    let after_first = all.context(first.context);
    client.put_with(b"key", b"a", &after_first).await?;
    client.put_with(b"key", b"b", &after_first).await?;
    let mut found: GetResponse = client.get(b"key").await?;
    found.siblings.sort_by_key(|one| one.value.clone());
    assert!(found.siblings.iter().map(|one| &one.value).eq([b"a", b"b"]));
    assert_eq!(client.list(b"key").next().await?.unwrap().siblings, 2);
    assert_eq!(client.update(b"key", concatenate).await?.value(), Some(&b"ab"[..]));

    let both = client.multi_get(&[b"key", b"not"]).await;
    assert!(both.into_iter().map(|found| found.unwrap().exists()).eq([true, false]));
    client.delete(b"key").await?;
    assert!(!client.get(b"key").await?.exists());
    let error = client.put(&vec![0; 1 << 20], b"").await.unwrap_err();
    assert!(!error.is_retryable() && !error.possibly_applied());
    Ok(())
}

async fn list_in_two_parts(client: &Client) -> Result<(), ClientError> {
    for n in 0..10 {
        client.put(&[b'l', n], b"value").await?;
    }
    let small = || ListOptions::new().page_size(1).pages_per_request(1);
    let mut listing = client.list_with(b"l", small());
    let mut numbers = vec![listing.next().await?.unwrap().key[1]];
    let position = Position::from_bytes(&listing.position().unwrap().to_bytes()).unwrap();
    let mut rest = client.list_with(b"l", small().resume_from(position));
    while let Some(listed) = rest.next().await? {
        numbers.push(listed.key[1]);
    }
    numbers.sort();
    // The page at the position comes again.
    numbers.dedup();
    assert_eq!(numbers, Vec::from_iter(0..10));
    Ok(())
}

async fn use_async_client(addresses: &str) -> Result<(), ClientError> {
    let client = build_settings().connect(addresses).await?;
    client.create_keyspace("sample", &[("n", "3"), ("conflicts", "siblings")]).await?;
    client.alter_keyspace("sample", &[("compression", "lz4")]).await?;
    write_and_read(&client.keyspace("sample")).await?;
    list_in_two_parts(&client.keyspace("sample")).await?;

    assert_eq!(client.topology().await?.unwrap().nodes.len(), 3);
    let partition = client.cached_topology().unwrap().partition_of(b"key").unwrap();
    assert_eq!(client.layout().locate(b"key").0, partition);
    assert_eq!(client.route(b"key").await?.partition, partition);
    assert!(!client.stats_from(CoreId(0)).await?.counters.is_empty());
    client.admin(AdminRequest::ScrubNow, &RequestOptions::new()).await?;
    Ok(())
}

fn use_blocking_client(addresses: &str) -> Result<(), ClientError> {
    let client = blocking::Client::connect_with(build_settings(), addresses)?;
    assert!(client.keyspaces()?.iter().any(|keyspace| keyspace.name == "sample"));
    let client = client.keyspace("sample");
    client.put(b"blocking", b"ba")?;
    client.update(b"blocking", concatenate)?;
    assert_eq!(client.get(b"blocking")?.siblings[0].value, b"ab");
    client.delete(&[b'l', 0])?;
    assert_eq!(client.list(b"l").collect::<Result<Vec<_>, _>>()?.len(), 9);
    client.ping(CoreId(0), b"ping").map(drop)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let addresses = std::env::args().nth(1).ok_or("usage: client ADDRESSES")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(use_async_client(&addresses))?;
    use_blocking_client(&addresses)?;
    println!("both clients work");
    Ok(())
}
pub fn run_main() -> std::process::ExitCode { std::process::Termination::report(main()) }
