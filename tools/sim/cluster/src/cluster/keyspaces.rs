//! The keyspace that clients use besides the default one, with settings that change what they may
//! expect.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{KeyspaceAction, KeyspaceRequest, Request, Settings};
use coronet_ring::KeyspaceId;
use coronet_sim::{Rng, SimEnv};

use super::history::{KeyRules, KeyStyle};
use super::requests::{connect, fetch_body};
use super::world::World;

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

    pub(super) fn to_setting(self) -> (&'static str, String) {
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
}

/// Creates a keyspace through the first host; retries until `timeout`.
pub(super) async fn create_keyspace(
    env: &SimEnv,
    world: &World,
    name: &str,
    setting: (&str, &str),
    timeout: Duration,
) -> Option<()> {
    let node = world.directory.borrow()[0].clone()?;
    let client = connect(env, &node).await?;
    let mut buffer = Vec::new();
    let settings = Settings::encode([setting], &mut buffer);
    let request = KeyspaceRequest { action: KeyspaceAction::Create, name, settings };
    let end = env.now().after(timeout);
    while env.now() < end {
        if fetch_body(env, &client, &Request::Keyspace(request)).await.is_some() {
            return Some(());
        }
        env.sleep(Duration::from_millis(100)).await;
    }
    None
}
