//! The keyspace that clients use besides the default one, with settings that change what they may
//! expect.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{KeyspaceAction, KeyspaceRequest, Request, Settings};
use coronet_net::{Op, RequestHeader, Status};
use coronet_ring::KeyspaceId;
use coronet_sim::{Rng, SimEnv};

use super::history::{KeyRules, KeyStyle};
use super::requests::{RESPONSE_TIMEOUT, with_timeout};
use crate::Client;

pub(super) const KEYSPACE_NAME: &str = "special";

/// The setting in which the keyspace differs from the default one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpecialKeyspace {
    LastWriteWins,
    TimeToLive(Duration),
    /// A time to live, as a parameter of FIFO compaction.
    FifoByAge(Duration),
    /// Each replica drops its oldest SSTables by size.
    FifoBySize,
}

impl SpecialKeyspace {
    /// Half of the seeds use the default keyspace only.
    pub fn draw(rng: &mut Rng) -> Option<SpecialKeyspace> {
        let time = Duration::from_millis(rng.range(500, 10_000));
        match rng.below(8) {
            0 => Some(SpecialKeyspace::LastWriteWins),
            1 => Some(SpecialKeyspace::TimeToLive(time)),
            2 => Some(SpecialKeyspace::FifoByAge(time)),
            3 => Some(SpecialKeyspace::FifoBySize),
            _ => None,
        }
    }

    /// Rules of a key that would have this style in the default keyspace.
    pub fn to_rules(self, style: KeyStyle) -> KeyRules {
        let keyspace = KeyspaceId::of(KEYSPACE_NAME);
        // Items of a cart and the value of a register must survive, which rules out expiry.
        let style = match (self, style) {
            (SpecialKeyspace::LastWriteWins, _) => KeyStyle::LastWriteWins,
            (_, KeyStyle::Cart | KeyStyle::Register) => KeyStyle::Siblings,
            (_, style) => style,
        };
        let rules = KeyRules { keyspace, ..KeyRules::new(style) };
        match self {
            SpecialKeyspace::LastWriteWins => rules,
            SpecialKeyspace::TimeToLive(time) | SpecialKeyspace::FifoByAge(time) => {
                KeyRules { time_to_live: Some(time), ..rules }
            }
            SpecialKeyspace::FifoBySize => KeyRules { is_fifo: true, ..rules },
        }
    }

    fn to_setting(self) -> (&'static str, String) {
        let millis = |time: Duration| format!("{}ms", time.as_millis());
        match self {
            SpecialKeyspace::LastWriteWins => ("conflicts", "lww".to_owned()),
            SpecialKeyspace::TimeToLive(time) => ("ttl", millis(time)),
            SpecialKeyspace::FifoByAge(time) => {
                ("compaction", format!("fifo(ttl={})", millis(time)))
            }
            SpecialKeyspace::FifoBySize => ("compaction", "fifo(max=8KiB)".to_owned()),
        }
    }

    /// Creates the keyspace; retries until `timeout`. Returns whether the cluster has it.
    pub async fn create(self, env: &SimEnv, client: &Client, timeout: Duration) -> bool {
        let (name, value) = self.to_setting();
        create_keyspace(env, client, KEYSPACE_NAME, (name, &value), timeout).await
    }
}

pub(super) async fn create_keyspace(
    env: &SimEnv,
    client: &Client,
    name: &str,
    setting: (&str, &str),
    timeout: Duration,
) -> bool {
    let mut buffer = Vec::new();
    let settings = Settings::encode([setting], &mut buffer);
    let request = KeyspaceRequest { action: KeyspaceAction::Create, name, settings };
    let request = Request::Keyspace(request);
    let header = RequestHeader::new(Op::Keyspace, 0);
    let end = env.now().after(timeout);
    while env.now() < end {
        let reply = client.call(&request, &header, None);
        let reply = with_timeout(env, RESPONSE_TIMEOUT, reply).await.flatten();
        if reply.is_some_and(|reply| reply.header.status == Status::Ok) {
            return true;
        }
        env.sleep(Duration::from_millis(100)).await;
    }
    false
}
