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
use crate::sim::Client;

const KEYSPACE_NAME: &str = "special";

/// The setting in which the keyspace differs from the default one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Special {
    LastWriteWins,
    TimeToLive(Duration),
    /// Each replica drops its oldest SSTables by age.
    FifoByAge(Duration),
    /// Each replica drops its oldest SSTables by size.
    FifoBySize,
}

impl Special {
    /// Half of the seeds use the default keyspace only.
    pub fn draw(rng: &mut Rng) -> Option<Special> {
        let time = Duration::from_millis(rng.range(500, 10_000));
        match rng.below(8) {
            0 => Some(Special::LastWriteWins),
            1 => Some(Special::TimeToLive(time)),
            2 => Some(Special::FifoByAge(time)),
            3 => Some(Special::FifoBySize),
            _ => None,
        }
    }

    /// Rules of a key that would have this style in the default keyspace.
    pub fn rules(self, style: KeyStyle) -> KeyRules {
        let keyspace = KeyspaceId::of(KEYSPACE_NAME);
        // Items of a cart may not get lost, and a register must keep its value.
        let style = match (self, style) {
            (Special::LastWriteWins, _) => KeyStyle::LastWriteWins,
            (_, KeyStyle::Cart | KeyStyle::Register) => KeyStyle::Siblings,
            (_, style) => style,
        };
        let rules = KeyRules { keyspace, ..KeyRules::new(style) };
        match self {
            Special::LastWriteWins => rules,
            Special::TimeToLive(time) => KeyRules { time_to_live: Some(time), ..rules },
            Special::FifoByAge(_) | Special::FifoBySize => KeyRules { is_fifo: true, ..rules },
        }
    }

    fn setting(self) -> (&'static str, String) {
        let millis = |time: Duration| format!("{}ms", time.as_millis());
        match self {
            Special::LastWriteWins => ("conflicts", "lww".to_owned()),
            Special::TimeToLive(time) => ("ttl", millis(time)),
            Special::FifoByAge(time) => ("compaction", format!("fifo(ttl={})", millis(time))),
            Special::FifoBySize => ("compaction", "fifo(max=8KiB)".to_owned()),
        }
    }

    /// Creates the keyspace; retries until `timeout`. Returns whether the cluster has it.
    pub async fn create(self, env: &SimEnv, client: &Client, timeout: Duration) -> bool {
        let (name, value) = self.setting();
        let mut buffer = Vec::new();
        let settings = Settings::encode([(name, value.as_str())], &mut buffer);
        let request =
            KeyspaceRequest { action: KeyspaceAction::Create, name: KEYSPACE_NAME, settings };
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
}
