//! The commands that Redis clients send in each kind of load.

const HASH_FIELDS: u64 = 10_000;
/// A rate limiter.
const SCRIPT: &str = "local count = redis.call('INCR', KEYS[1]) \
    if count == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end return count";

type Command = Vec<Vec<u8>>;

/// Reads are GET in all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum RedisLoad {
    /// Writes are SET.
    Strings,
    /// Writes are HSET of one field among 10,000. Needs --empty.
    Hashes,
    /// Writes are EXPIRE.
    Extensions,
    /// Writes are EVAL of a rate limiter. Needs --empty.
    Scripts,
}

impl RedisLoad {
    /// What a key needs before the load, beside the fill.
    pub(super) fn prepare_key(self, key: Vec<u8>, value: &[u8]) -> Option<Command> {
        let fields = (0..HASH_FIELDS).flat_map(|field| [format_field(field), value.to_vec()]);
        (self == RedisLoad::Hashes)
            .then(|| [b"HSET".to_vec(), key].into_iter().chain(fields).collect())
    }

    /// `random` varies the field or the lifetime.
    pub(super) fn build_write(self, key: Vec<u8>, value: &[u8], random: u64) -> Command {
        let seconds = || (3_600 + random % 3_600).to_string().into_bytes();
        match self {
            RedisLoad::Strings => vec![b"SET".to_vec(), key, value.to_vec()],
            RedisLoad::Hashes => {
                vec![b"HSET".to_vec(), key, format_field(random % HASH_FIELDS), value.to_vec()]
            }
            RedisLoad::Extensions => vec![b"EXPIRE".to_vec(), key, seconds()],
            RedisLoad::Scripts => {
                vec![b"EVAL".to_vec(), SCRIPT.into(), b"1".to_vec(), key, seconds()]
            }
        }
    }
}

fn format_field(field: u64) -> Vec<u8> {
    format!("field:{field}").into_bytes()
}
