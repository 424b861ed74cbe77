//! The examples in the doc comments: `doc_examples ADDRESSES`.
#[tokio::main(flavor = "current_thread")]
async fn main() {
let addresses = std::env::args().nth(1).unwrap();
let client = coronet_net::client::Client::connect(addresses.as_str()).await.unwrap();
// ring/src/data_types/mutation.rs
{
use coronet_ring::data_types::Mutation;

let two_more_eggs = Mutation::increment(2).at(["items", "eggs"]);
assert_eq!(Mutation::decode(&two_more_eggs.encode()), Ok(two_more_eggs));
}
// ring/src/hash.rs
{
assert_eq!(coronet_ring::key_hash(b""), 0x2d06_8005_38d3_94c2);
}
// net/src/client/address.rs
{
use coronet_net::client::Addresses;

let addresses = Addresses::from("10.0.0.1,10.0.0.2:4730");
assert_eq!(addresses, Addresses::from(["10.0.0.1", "10.0.0.2:4730"]));
}
// net/src/client/blocking.rs
{
async fn unused() {
use coronet_net::client::blocking::Client;

fn main() -> Result<(), coronet_net::client::ClientError> {
let client = Client::connect("127.0.0.1:4720")?;
client.put(b"key", b"value")?;
assert_eq!(client.get(b"key")?.value(), Some(&b"value"[..]));
for entry in client.list(b"") {
    println!("{:?}", entry?.key);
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
let worker = client.clone();
std::thread::spawn(move || worker.put(b"key", b"value"));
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
    .request_timeout(Duration::from_secs(2))
    .connect("127.0.0.1:4720")
    .await?;
Ok(())
}
}
}
// net/src/client/conditional.rs
{
use coronet_net::client::Condition;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
if let Err(current) = client.put_if(b"seat/7", b"ann", Condition::Absent).await? {
    println!("taken by {:?}", current.value());
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/error.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
if let Err(error) = client.put(b"key", b"value").await {
    match error.possibly_applied() {
        true => println!("outcome unknown: {error}"),
        false if error.is_retryable() => println!("not written, try again later: {error}"),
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
let settings = [("ttl", "1h"), ("r", "one")];
let keyspace = client.create_keyspace("sessions", &settings).await?;
println!("{:?}", keyspace.settings);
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
let (partition, core) = layout.locate(b"key");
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
    let rest = ListOptions::new().resume_from(position.clone());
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
let mut total = 0;
while let Some(entry) = listing.next().await? {
    total += entry.bytes;
}
println!("{total} bytes");
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn unused() {
use coronet_net::client::Client;

async fn example() -> Result<(), coronet_net::client::ClientError> {
let client = Client::connect("10.0.0.1,10.0.0.2").await?;
client.put(b"greeting", b"hello").await?;
let response = client.get(b"greeting").await?;
assert_eq!(response.value(), Some(&b"hello"[..]));
Ok(())
}
}
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let (a, b) = tokio::join!(client.get(b"a"), client.get(b"b"));
println!("{:?} {:?}", a?.value(), b?.value());
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn unused() {
async fn example() -> Result<(), coronet_net::client::ClientError> {
let client = coronet_net::client::Client::connect("localhost").await?;
println!("{} data cores", client.layout().cores());
Ok(())
}
}
}
// net/src/client/mod.rs
{
async fn unused() {
use std::time::Duration;

use coronet_net::client::Client;

async fn example() -> Result<(), coronet_net::client::ClientError> {
let timeout = Duration::from_millis(200);
let client = Client::builder().request_timeout(timeout).connect("db1,db2").await?;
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
let nodes = client.cached_topology().map_or(1, |topology| topology.nodes.len());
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
let response = client.put(b"key", b"value").await?;
println!("written at {}", response.hlc);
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
let current = client.get(b"key").await?;
let options = RequestOptions::new()
    .w(Quorum::ALL)
    .durability(Durability::Durable)
    .context(current.context);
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
    None => println!("not found"),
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
let options = RequestOptions::new().r(Quorum::ALL);
let response = client.get_with(b"key", &options).await?;
println!("{} replicas responded", response.info.acks);
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
client.delete(b"key").await?;
assert!(!client.get(b"key").await?.exists());
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
use coronet_net::client::RequestOptions;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let current = client.get(b"key").await?;
let options = RequestOptions::new().context(current.context);
client.delete_with(b"key", &options).await?;
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
for response in client.multi_get(&[b"a", b"b"]).await {
    println!("{:?}", response?.value());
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
let options = RequestOptions::new().timeout(Duration::from_millis(50));
let responses = client.multi_get_with(&[b"a", b"b"], &options).await;
println!("{} keys read in time", responses.iter().filter(|r| r.is_ok()).count());
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let mut listing = client.list(b"docs/");
while let Some(entry) = listing.next().await? {
    println!("{} {}", String::from_utf8_lossy(&entry.key), entry.bytes);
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
let mut listing = client.list_with(b"docs/", ListOptions::new().page_size(100));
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
    println!("core {core} responds: {}", client.stats_from(CoreId(core)).await.is_ok());
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
use coronet_net::client::RequestOptions;
use coronet_net::codec::AdminRequest;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let result = client.admin(AdminRequest::ScrubNow, &RequestOptions::new()).await?;
println!("{:?}", result.counters);
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let view = client.cluster_view().await?;
println!("{:?}", coronet_ring::gossip::snapshot::decode(&view));
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/mod.rs
{
async fn unused() {
use coronet_ring::Epoch;
use coronet_ring::topology::Command;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
client.change_topology(&Command::Cancel { epoch: Epoch(7) }).await?;
Ok(())
}
}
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
// net/src/client/mutate.rs
{
use coronet_net::{Mutation, TypedValue};

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
client.mutate(b"visits", &Mutation::increment(1)).await?;
assert_eq!(client.get(b"visits").await?.typed_value(), Some(&TypedValue::Counter(1)));
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/options.rs
{
use std::time::Duration;

use coronet_net::Durability;
use coronet_net::client::RequestOptions;

let fast = RequestOptions::new()
    .timeout(Duration::from_millis(50))
    .durability(Durability::Buffered);
}
// net/src/client/options.rs
{
use coronet_net::client::ListOptions;

// Fetches no more than 20 keys to return the first 10.
let options = ListOptions::new().page_size(10).pages_per_request(1);
}
// net/src/client/raw.rs
{
use coronet_net::client::RequestOptions;
use coronet_net::codec::Request;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let reply = client.send_raw(&Request::Ping(b"echo"), &RequestOptions::new()).await?;
assert_eq!(reply.body, b"echo");
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/report.rs
{
use coronet_net::client::RequestOptions;

let options = RequestOptions::new().explain(|explanation| eprintln!("{explanation}"));
}
// net/src/client/salted.rs
{
use std::num::NonZeroU8;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let visitor = client.salted(b"last visitor", NonZeroU8::new(8).unwrap());
visitor.put(b"ada").await?;
assert_eq!(visitor.get().await?, Some(b"ada".to_vec()));
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/topology.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
if let Some(topology) = client.topology().await? {
    for id in topology.replicas_of(b"key") {
        println!("{id} at {:?}", topology.node(id).map(|node| &node.address));
    }
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/trace.rs
{
use coronet_net::codec::{TraceAction, TraceRequest};
use coronet_ring::CoreId;

async fn example(client: coronet_net::client::Client, session: u64)
-> Result<(), coronet_net::client::ClientError> {
client.trace(CoreId(0), TraceRequest { action: TraceAction::Start, session }).await?;
let stop = TraceRequest { action: TraceAction::Stop, session };
println!("{} requests", client.trace(CoreId(0), stop).await?.records.len());
Ok(())
}
}
// net/src/client/types.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let info = client.get(b"key").await?.info;
println!("{} replicas on {} racks, {:?}", info.acks, info.racks, info.server_time);
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/types.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
for sibling in client.get(b"key").await?.siblings {
    println!("{} bytes, written at {}", sibling.value.len(), sibling.hlc);
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/types.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let response = client.get(b"key").await?;
match response.siblings.len() {
    0 => println!("not found"),
    1 => println!("{:?}", response.value()),
    n => println!("{n} concurrent values to merge"),
}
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
let options = RequestOptions::new().context(first.context);
client.put_with(b"key", b"2", &options).await?;
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/types.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
if let Some(entry) = client.list(b"docs/").next().await? {
    println!("{:?}: {} bytes in {} siblings", entry.key, entry.bytes, entry.siblings);
}
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/update.rs
{
async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
// Merge to the highest score, at least 10.
let highest = |siblings: &[coronet_net::client::Sibling]| {
    let scores = siblings.iter().filter_map(|sibling| sibling.value.first().copied());
    Some(vec![scores.max().unwrap_or(0).max(10)])
};
let response = client.update(b"high score", highest).await?;
println!("{:?}", response.value());
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/update.rs
{
use coronet_net::Quorum;
use coronet_net::client::{RequestOptions, Sibling};

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let options = RequestOptions::new().w(Quorum::ALL);
let keep_first = |siblings: &[Sibling]| Some(siblings.first()?.value.clone());
client.update_with(b"key", &options, keep_first).await?;
Ok(())
}
example(client.clone()).await.unwrap();
}
// net/src/client/watch.rs
{
async fn unused() {
use coronet_net::client::FeedStart;

async fn example(client: coronet_net::client::Client)
-> Result<(), coronet_net::client::ClientError> {
let mut watch = client.watch(b"user/", FeedStart::Now).await?;
loop {
    for change in watch.next().await?.changes {
        println!("{:?} has {} values", change.key, change.siblings.len());
    }
}
}
}
}
// net/src/codec/object.rs
{
use coronet_net::codec::{GetReply, GetReplyWriter, ReplySibling};
use coronet_ring::{Expiry, Hlc};

let mut body = Vec::new();
let mut reply = GetReplyWriter::new(&mut body);
let hlc = Hlc(1);
let expiry = Expiry::NEVER;
reply.push(ReplySibling { hlc, tombstone: false, typed: false, expiry, value: b"v" });
reply.finish(|context| context.extend_from_slice(b"opaque"));
let decoded = GetReply::decode(&body).unwrap();
assert_eq!(decoded.iter().next().unwrap().value, b"v");
assert_eq!(decoded.context(), b"opaque");
}
// net/src/frame/flags.rs
{
use coronet_net::Quorum;

assert_eq!(Quorum::MAJORITY.resolve(3), Some(2));
assert_eq!(Quorum(4).resolve(3), None);
}
// net/src/frame/writer.rs
{
use coronet_net::{FrameWriter, Op, ReplyHeader, Status};

let mut output = Vec::new();
let header = ReplyHeader::new(Op::Ping.to_u8(), 7, Status::Ok);
let mut frame = FrameWriter::reply(&mut output, &header);
frame.body().extend_from_slice(b"pong");
assert_eq!(frame.finish(), 44);
assert_eq!(output.len(), 44);
}
println!("all examples have run");
}
pub fn run_main() -> std::process::ExitCode { std::process::Termination::report(main()) }
