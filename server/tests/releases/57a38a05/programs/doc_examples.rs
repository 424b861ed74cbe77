//! The examples in the doc comments: `doc_examples ADDRESSES`.
#[tokio::main(flavor = "current_thread")]
async fn main() {
let addresses = std::env::args().nth(1).unwrap();
let client = coronet_net::client::Client::connect(addresses.as_str()).await.unwrap();
// ring/src/hash.rs
{
assert_eq!(coronet_ring::key_hash(b""), 0x2d06_8005_38d3_94c2);
}
// net/src/client/address.rs
{
use coronet_net::client::Addresses;

let text = Addresses::from("10.0.0.1,10.0.0.2:4730");
assert_eq!(text, Addresses::from(["10.0.0.1", "10.0.0.2:4730"]));
}
// net/src/client/blocking.rs
{
async fn unused() {
use coronet_net::client::blocking::Client;

fn main() -> Result<(), coronet_net::client::ClientError> {
let client = Client::connect("127.0.0.1:4720")?;
client.put(b"key", b"value")?;
assert_eq!(client.get(b"key")?.value(), Some(&b"value"[..]));
for listed in client.list(b"") {
    println!("{:?}", listed?.key);
}
Ok(())
}
}
}
// net/src/client/blocking.rs
{
async fn unused() {
use coronet_net::client::blocking::Client;

fn main() -> Result<(), coronet_net::client::ClientError> {
let client = Client::connect("127.0.0.1:4720")?;
let other = client.clone();
std::thread::spawn(move || other.put(b"key", b"value"));
Ok(())
}
}
}
// net/src/client/blocking.rs
{
async fn unused() {
use coronet_net::client::{Client, blocking};

fn main() -> Result<(), coronet_net::client::ClientError> {
let settings = Client::builder().name("importer");
let client = blocking::Client::connect_with(settings, "127.0.0.1:4720")?;
Ok(())
}
}
}
// net/src/client/blocking.rs
{
async fn unused() {
use coronet_net::client::blocking::Client;

fn main() -> Result<(), coronet_net::client::ClientError> {
let client = Client::connect("127.0.0.1:4720")?;
let keys: Result<Vec<_>, _> = client.list(b"docs/").collect();
println!("{} keys", keys?.len());
Ok(())
}
}
}
// net/src/client/builder.rs
{
async fn unused() {
use std::time::Duration;
use coronet_net::client::Client;

async fn example() -> Result<(), coronet_net::client::ClientError> {
let client = Client::builder()
    .name("importer")
    .timeout(Duration::from_secs(2))
    .connect("127.0.0.1:4720")
    .await?;
Ok(())
}
}
}
// net/src/client/error.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
if let Err(error) = client.put(b"key", b"value").await {
    match error.possibly_applied() {
        true => println!("nobody knows: {error}"),
        false if error.retryable() => println!("not written, try later: {error}"),
        false => println!("not written: {error}"),
    }
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/keyspace.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
client.create_keyspace("carts", &[("n", "3"), ("conflicts", "siblings")]).await?;
let carts = client.keyspace("carts");
carts.put(b"anna", b"milk").await?;
assert!(!client.get(b"anna").await?.exists());
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/keyspace.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
assert_ne!(client.keyspace("carts").keyspace_id(), client.keyspace_id());
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/keyspace.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let made = client.create_keyspace("sessions", &[("ttl", "1h"), ("r", "one")]).await?;
println!("{} is keyspace {:?}", made.name, made.id);
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/keyspace.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
client.alter_keyspace("sessions", &[("ttl", "2h"), ("compression", "lz4")]).await?;
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/keyspace.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
for keyspace in client.keyspaces().await? {
    println!("{}", keyspace.name);
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/layout.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let layout = client.layout();
let (partition, core) = layout.place(b"key");
println!("{partition} of {}, {core} of {}", layout.partitions(), layout.cores());
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/list.rs
{
use coronet_net::client::ListOptions;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let mut listing = client.list(b"docs/");
listing.next().await?;
if let Some(position) = listing.position() {
    let rest = ListOptions::new().start(position.clone());
    client.list_with(b"docs/", rest).next().await?;
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/list.rs
{
use coronet_net::client::Position;

let start = Position::default();
assert_eq!(Position::from_bytes(&start.to_bytes()), Some(start));
assert_eq!(Position::from_bytes(&[1]), None);
}
// net/src/client/list.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let mut listing = client.list(b"");
let mut bytes = 0;
while let Some(listed) = listing.next().await? {
    bytes += listed.bytes;
}
println!("{bytes} bytes");
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn unused() {
use coronet_net::client::Client;

async fn example() -> Result<(), coronet_net::client::ClientError> {
let client = Client::connect("127.0.0.1:4720").await?;
client.put(b"greeting", b"hello").await?;
let found = client.get(b"greeting").await?;
assert_eq!(found.value(), Some(&b"hello"[..]));
Ok(())
}
}
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let second = client.clone();
tokio::join!(client.get(b"a"), second.get(b"b"));
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn unused() {
async fn example() -> Result<(), coronet_net::client::ClientError> {
let client = coronet_net::client::Client::connect("localhost").await?;
println!("{} cores", client.layout().cores());
Ok(())
}
}
}
// net/src/client/mod.rs
{
async fn unused() {
use std::time::Duration;

use coronet_net::client::Client;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let hasty = Client::builder().timeout(Duration::from_millis(200)).connect("db1,db2").await?;
hasty.put(b"key", b"value").await?;
Ok(())
}
}
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
println!("values of up to {} bytes", client.layout().limits().max_value);
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let nodes = client.known_topology().map_or(1, |topology| topology.nodes.len());
println!("{nodes} nodes");
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
if let Some(topology) = client.topology().await? {
    for node in &topology.nodes {
        println!("{} {} alive: {}", node.id, node.address, node.alive);
    }
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let stored = client.put(b"key", b"value").await?;
println!("written at {}", stored.hlc);
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
use coronet_net::client::RequestOptions;
use coronet_net::{Durability, Quorum};

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let seen = client.get(b"key").await?;
let options = RequestOptions::new()
    .w(Quorum::ALL)
    .durability(Durability::Durable)
    .context(seen.context.clone());
client.put_with(b"key", b"value", &options).await?;
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
match client.get(b"key").await?.into_value() {
    Some(value) => println!("{} bytes", value.len()),
    None => println!("nothing there"),
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
use coronet_net::Quorum;
use coronet_net::client::RequestOptions;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let all = RequestOptions::new().r(Quorum::ALL);
let found = client.get_with(b"key", &all).await?;
println!("{} replicas answered", found.info.acks);
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
client.delete(b"key").await?;
assert!(client.get(b"key").await?.value().is_none());
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
use coronet_net::client::RequestOptions;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let seen = client.get(b"key").await?;
let options = RequestOptions::new().context(seen.context);
client.delete_with(b"key", &options).await?;
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
for found in client.multi_get(&[b"a", b"b"]).await {
    println!("{:?}", found?.value());
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
use std::time::Duration;

use coronet_net::client::RequestOptions;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let options = RequestOptions::new().deadline(Duration::from_millis(50));
for found in client.multi_get_with(&[b"a", b"b"], &options).await {
    println!("{}", found.is_ok_and(|found| found.exists()));
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let mut listing = client.list(b"docs/");
while let Some(listed) = listing.next().await? {
    println!("{} {}", String::from_utf8_lossy(&listed.key), listed.bytes);
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
use coronet_net::client::ListOptions;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let mut listing = client.list_with(b"docs/", ListOptions::new().page(100));
if let Some(first) = listing.next().await? {
    println!("{} bytes", first.bytes);
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
for (name, value) in client.stats().await?.counters {
    println!("{name} {value}");
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
use coronet_ring::CoreId;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
for core in 0..client.layout().cores() {
    println!("{} counters", client.stats_of(CoreId(core)).await?.counters.len());
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
use coronet_net::client::RequestOptions;
use coronet_net::codec::Admin;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let options = RequestOptions::new();
let told = client.admin(Admin::ScrubNow, &options).await?;
println!("{:?}", told.counters);
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
use coronet_ring::CoreId;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
println!("{:?}", client.ping(CoreId(0), b"").await?);
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let route = client.route(b"key").await?;
println!("{} on {}", route.partition, route.core);
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/options.rs
{
use std::time::Duration;
use coronet_net::Durability;
use coronet_net::client::RequestOptions;

let quick = RequestOptions::new()
    .deadline(Duration::from_millis(50))
    .durability(Durability::Buffered);
}
// net/src/client/options.rs
{
use coronet_net::client::ListOptions;

// Small pages, one at a time: for who wants few keys.
let options = ListOptions::new().page(10).pages(1);
let _ = options;
}
// net/src/client/topology.rs
#[cfg(feature = "release-57a38a05")]
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
if let Some(topology) = client.topology().await?
    && let Some(partition) = topology.partition_of(b"key")
{
    for id in topology.replicas_of(partition) {
        println!("{id} at {:?}", topology.node(id).map(|node| &node.address));
    }
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/types.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let info = client.get(b"key").await?.info;
println!("{} replicas on {} racks in {:?}", info.acks, info.racks, info.server_time);
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/types.rs
#[cfg(feature = "release-57a38a05")]
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
for version in client.get(b"key").await?.versions {
    println!("{} bytes, written at {}", version.value.len(), version.hlc);
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/types.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let found = client.get(b"key").await?;
if found.versions.len() > 1 {
    println!("written by several clients at the same time");
}
println!("{}", found.exists());
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/types.rs
{
use coronet_net::client::RequestOptions;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let first = client.put(b"key", b"1").await?;
let after = RequestOptions::new().context(first.context);
client.put_with(b"key", b"2", &after).await?;
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/types.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
if let Some(listed) = client.list(b"docs/").next().await? {
    println!("{:?}: {} bytes in {} versions", listed.key, listed.bytes, listed.versions);
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/update.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
// The largest of all versions, and at least 10.
let largest = |versions: &[coronet_net::client::Version]| {
    let numbers = versions.iter().filter_map(|v| v.value.first().copied());
    Some(vec![numbers.max().unwrap_or(0).max(10)])
};
let found = client.update(b"high score", largest).await?;
println!("{:?}", found.value());
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/update.rs
{
use coronet_net::Quorum;
use coronet_net::client::{RequestOptions, Version};

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let options = RequestOptions::new().w(Quorum::ALL);
let keep_first = |versions: &[Version]| Some(versions.first()?.value.clone());
client.update_with(b"key", &options, keep_first).await?;
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/codec/object.rs
// not restored: the literal lacks two fields
#[cfg(false)]
{
use coronet_net::codec::{VersionRef, Versions, VersionsWriter};
use coronet_ring::Hlc;

let mut body = Vec::new();
let mut versions = VersionsWriter::new(&mut body);
versions.push(VersionRef { hlc: Hlc(1), tombstone: false, value: b"v" });
versions.finish(|context| context.extend_from_slice(b"opaque"));
let read = Versions::decode(&body).unwrap();
assert_eq!(read.iter().next().unwrap().value, b"v");
assert_eq!(read.context(), b"opaque");
}
// net/src/frame/writer.rs
{
use coronet_net::{FrameWriter, Op, ReplyHead, Status};

let mut output = Vec::new();
let mut frame = FrameWriter::reply(&mut output, &ReplyHead::new(Op::Ping.to_u8(), 7, Status::Ok));
frame.body().extend_from_slice(b"pong");
assert_eq!(frame.finish(), 44);
assert_eq!(output.len(), 44);
}
println!("all examples have run");
}
pub fn run_main() -> std::process::ExitCode { std::process::Termination::report(main()) }
