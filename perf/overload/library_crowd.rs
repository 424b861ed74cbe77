//! The load of `pipelines.py`: many tasks share one client with the default settings.
//!
//! Arguments: address, tasks, bytes of a value, keys, percent of reads, seconds. Prints how each request
//! has ended, one per line.
#![allow(clippy::print_stdout, clippy::disallowed_types, clippy::disallowed_methods)]

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use coronet_net::client::{Client, ClientError};

fn describe(result: Result<(), ClientError>) -> String {
    match result {
        Ok(()) => "served".to_owned(),
        Err(error) if error.possibly_applied() => "in doubt".to_owned(),
        Err(error) => error.code().map_or_else(|| error.to_string(), |code| code.to_string()),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().unwrap_or_default();
    let numbers: Vec<u64> = arguments.map(|it| it.parse()).collect::<Result<_, _>>()?;
    let [tasks, bytes, keys @ (1..), read_percent, seconds] = numbers[..] else {
        return Err("use: ADDRESS TASKS BYTES KEYS READ_PERCENT SECONDS".into());
    };
    let client = Client::connect(address.as_str()).await?;
    let random = RandomState::new();
    let value: Arc<[u8]> = (0..bytes).map(|at| random.hash_one(at) as u8).collect();
    let end = Instant::now() + Duration::from_secs(seconds);
    let mut crowd = tokio::task::JoinSet::new();
    for _ in 0..tasks {
        let (client, value) = (client.clone(), Arc::clone(&value));
        crowd.spawn(async move {
            while Instant::now() < end {
                let draw = RandomState::new().hash_one(0);
                let key = format!("k{}", draw / 100 % keys);
                let result = match draw % 100 < read_percent {
                    true => client.get(key.as_bytes()).await.map(drop),
                    false => client.put(key.as_bytes(), &value[..]).await.map(drop),
                };
                println!("{}", describe(result));
            }
        });
    }
    crowd.join_all().await;
    Ok(())
}
