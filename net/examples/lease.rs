//! A lease with a fencing number: one worker at a time, and a worker that stalls does no harm.
//!
//! The key of the lease holds the number, and never expires: an expiry would lose the number. The
//! holder rewrites the key to renew the lease. A contender takes over, with the next number, once
//! it has seen the key unchanged for the lease's duration, so no two clocks are compared. A holder
//! can stall at any moment; therefore the resource refuses numbers below the highest that it knows.
//!
//! ```text
//! coronetd dev --nodes 3
//! cargo run -p coronet-net --example lease -- 127.0.0.1:4720,127.0.0.1:4730
//! ```
#![allow(clippy::print_stdout)]

use std::time::Duration;

use coronet_net::client::{Client, Condition, GetResponse};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// In a keyspace without a `ttl`. Holds the number, then `HELD` or `FREE`.
const LEASE_KEY: &[u8] = b"lease/report";
/// Holds the number of its last writer, then the text.
const REPORT_KEY: &[u8] = b"report";
const HELD: &str = "held";
const FREE: &str = "free";
/// The same for all workers. Short for the demonstration; services use some seconds.
const LEASE_DURATION: Duration = Duration::from_millis(300);

struct Lease<'a> {
    client: &'a Client,
    number: u64,
    /// Of the holder's last write.
    context: Vec<u8>,
}

impl<'a> Lease<'a> {
    /// Waits until the lease is free or its holder has stopped renewing it. Safe to call again
    /// after any error: a lease that was taken unknowingly runs out.
    async fn acquire(client: &'a Client) -> Result<Self> {
        let mut seen = client.get_linearizable(LEASE_KEY).await?;
        loop {
            let (previous, state) = split_number(&seen)?;
            if state == HELD {
                tokio::time::sleep(LEASE_DURATION).await;
            }
            let number = previous + 1;
            let value = format!("{number} {HELD}");
            match client.put_if(LEASE_KEY, value.as_bytes(), seen.unchanged()).await? {
                Ok(written) => return Ok(Lease { client, number, context: written.context }),
                Err(current) => seen = current,
            }
        }
    }

    /// Extends the lease by its duration, counted from the call. False if it is lost.
    async fn renew(&mut self) -> Result<bool> {
        self.write_state(HELD).await
    }

    async fn release(mut self) -> Result<()> {
        self.write_state(FREE).await.map(drop)
    }

    /// Counts as a change even if the bytes are the same.
    async fn write_state(&mut self, state: &str) -> Result<bool> {
        let value = format!("{} {state}", self.number);
        let unchanged = Condition::Unchanged(&self.context);
        let Ok(written) = self.client.put_if(LEASE_KEY, value.as_bytes(), unchanged).await? else {
            return Ok(false);
        };
        self.context = written.context;
        Ok(true)
    }
}

fn split_number(found: &GetResponse) -> Result<(u64, &str)> {
    let Some(value) = found.value()? else { return Ok((0, "")) };
    let (number, rest) = str::from_utf8(value)?.split_once(' ').ok_or("the value has no number")?;
    Ok((number.parse()?, rest))
}

/// The protected resource. False if a later holder has written it.
async fn write_report(lease: &Lease<'_>, text: &str) -> Result<bool> {
    let value = format!("{} {text}", lease.number);
    let mut seen = lease.client.get_linearizable(REPORT_KEY).await?;
    while split_number(&seen)?.0 <= lease.number {
        match lease.client.put_if(REPORT_KEY, value.as_bytes(), seen.unchanged()).await? {
            Ok(_) => return Ok(true),
            Err(current) => seen = current,
        }
    }
    Ok(false)
}

async fn work(name: &str, lease: &mut Lease<'_>) -> Result<String> {
    let write = if write_report(lease, name).await? { "writes" } else { "is fenced off" };
    let renewal = if lease.renew().await? { "renews" } else { "has lost the lease" };
    Ok(format!("{name} with number {} {write} and {renewal}", lease.number))
}

/// Returns what has happened.
pub async fn share_lease(addresses: &str) -> Result<Vec<String>> {
    let ann = Client::connect(addresses).await?;
    let bob = Client::connect(addresses).await?;
    let mut stalled = Lease::acquire(&ann).await?;
    let mut events = vec![work("ann", &mut stalled).await?];

    // Ann stalls, Bob takes over, and Ann continues as if she still had the lease.
    let mut lease = Lease::acquire(&bob).await?;
    events.push(work("bob", &mut lease).await?);
    events.push(work("ann", &mut stalled).await?);
    lease.release().await?;

    let mut lease = Lease::acquire(&ann).await?;
    events.push(work("ann", &mut lease).await?);
    lease.release().await?;
    Ok(events)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let addresses = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:4720".to_owned());
    println!("{}", share_lease(&addresses).await?.join("\n"));
    Ok(())
}
