//! Flags, quorums and consistency options in frame headers.

use std::fmt;

use coronet_model::options::Durability;
use coronet_model::options::QuorumMode;

/// Defines a set of flags: each flag is one bit of a `u16`.
macro_rules! flag_set {
    ($(#[$doc:meta])* $name:ident { $($(#[$flag_doc:meta])* $flag:ident = $bit:expr,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
        pub struct $name(pub u16);

        impl $name {
            pub const NONE: Self = Self(0);
            $($(#[$flag_doc])* pub const $flag: Self = Self(1 << $bit);)*
            /// All flags of this protocol version.
            pub const KNOWN: Self = Self(0 $(| 1 << $bit)*);

            /// Whether all flags of `other` are set.
            #[inline]
            pub const fn contains(self, other: Self) -> bool {
                self.0 & other.0 == other.0
            }

            #[inline]
            pub fn set(&mut self, flags: Self, is_set: bool) {
                *self = if is_set { self.with(flags) } else { self.without(flags) };
            }

            /// The union of both sets.
            #[inline]
            #[must_use]
            pub const fn with(self, other: Self) -> Self {
                Self(self.0 | other.0)
            }

            /// The flags of `self` that are not in `other`.
            #[inline]
            #[must_use]
            pub const fn without(self, other: Self) -> Self {
                Self(self.0 & !other.0)
            }
        }

        impl std::ops::BitOr for $name {
            type Output = Self;
            fn bitor(self, other: Self) -> Self {
                self.with(other)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut unknown = self.0;
                f.write_str(stringify!($name))?;
                f.write_str("(")?;
                $(if self.contains(Self::$flag) {
                    unknown &= !Self::$flag.0;
                    f.write_str(concat!(stringify!($flag), " "))?;
                })*
                if unknown != 0 {
                    write!(f, "{unknown:#x}")?;
                }
                f.write_str(")")
            }
        }
    };
}

flag_set! {
    /// A node refuses a request with an unknown flag, which could change its meaning.
    RequestFlags {
        /// An idempotency token precedes the body.
        TOKEN = 0,
        /// An earlier attempt under the same token may have been applied.
        RETRY = 1,
        /// A keyspace id directly precedes the body. Without it the request uses the default
        /// keyspace.
        KEYSPACE = 2,
        /// The time of the first attempt precedes the body, after the token.
        FIRST_ATTEMPT = 3,
        /// The expiry of the value precedes the body, after the time of the first attempt.
        EXPIRY = 4,
        /// Refuse the write if the key has writes that the context does not cover.
        IF_UNCHANGED = 5,
        /// Send an explanation ahead of the last frame of the reply.
        EXPLAIN = 6,
        /// The expiry counts from now instead of from the Unix epoch.
        LIFETIME = 7,
        /// The application has chosen the token, and may repeat the write without the time of its
        /// first attempt. Only for nodes that understand `LIFETIME`.
        GIVEN_TOKEN = 8,
        /// A PUT only changes the expiry of the values that its context covers. Only for nodes that
        /// understand `LIFETIME`.
        TOUCH = 9,
        /// A GET is linearizable. A PUT has an encoded
        /// [`ConditionalWrite`](coronet_model::conditional::ConditionalWrite) as its value, and gets a
        /// [`ConditionalReply`](crate::codec::ConditionalReply).
        LINEARIZABLE = 10,
        /// A [`Selection`](coronet_model::data_types::Selection) follows the key of a GET. The reply
        /// may lack all other members or fields.
        SELECTION = 12,
    }
}

flag_set! {
    /// A client ignores unknown flags, so later versions can add some.
    ReplyFlags {
        /// The request reached a core that does not own the key and was forwarded to the owner.
        FORWARDED = 0,
        /// More frames follow for the same request.
        MORE = 1,
        /// At least one acknowledgment came from a fallback replica.
        SLOPPY = 2,
        /// The replicas disagreed: the reply merges their copies, and read repair updates them.
        REPAIRED = 3,
        /// The coordinator sent a second read request because a replica was slow.
        HEDGED = 4,
        /// The outcome of the write is unknown.
        IN_DOUBT = 5,
        /// Reserved for routing information.
        ROUTING = 6,
        /// The body is an explanation, not a part of the reply. Always together with `MORE`.
        EXPLANATION = 7,
    }
}

/// Set in the flags of replies, clear in those of requests.
pub(crate) const DIRECTION_REPLY: u16 = 1 << 15;

/// How many replicas must respond before a request succeeds: R of a read, W of a write.
///
/// `Quorum(n)` with `n` from 1 to 252 is an absolute number. It must not exceed the keyspace's
/// replicas.
///
/// ```
/// use coronet_wire::Quorum;
///
/// assert_eq!(Quorum::MAJORITY.resolve(3), Some(2));
/// assert_eq!(Quorum(4).resolve(3), None);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Quorum(pub u8);

impl Quorum {
    /// The keyspace's setting; a majority unless it was changed.
    pub const DEFAULT: Quorum = Quorum(0);
    /// A majority if that many nodes can be reached, otherwise all that can, at least one. A read
    /// that reaches no replica and finds nothing reports "no value" with 0 acknowledgments.
    pub const AVAILABLE: Quorum = Quorum(253);
    /// More than half of the replicas.
    pub const MAJORITY: Quorum = Quorum(254);
    /// Every replica.
    pub const ALL: Quorum = Quorum(255);

    /// Converts to a number of responses for a key with `replicas` replicas, taking
    /// [`DEFAULT`](Quorum::DEFAULT) and [`AVAILABLE`](Quorum::AVAILABLE) as a majority.
    /// `None` if the quorum exceeds `replicas`.
    pub fn resolve(self, replicas: u8) -> Option<u8> {
        match self {
            Quorum::DEFAULT | Quorum::AVAILABLE | Quorum::MAJORITY => Some(replicas / 2 + 1),
            Quorum::ALL => Some(replicas),
            Quorum(number) => (number <= replicas).then_some(number),
        }
    }
}

/// Consistency options of a request beyond R and W.
///
/// Two bytes on the wire: bits 0-1 durability, 2-3 quorum mode, 4 last write wins, 5 monotonic,
/// 8-11 racks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Consistency {
    /// When a replica acknowledges a write; `None` for the node's setting.
    pub durability: Option<Durability>,
    /// Whether fallback replicas count toward the quorum; `None` for the cluster's setting.
    pub mode: Option<QuorumMode>,
    /// A read returns only the latest sibling; a write replaces all siblings.
    pub lww: bool,
    /// No later strict read with the same R misses what this read returns.
    pub monotonic: bool,
    /// Distinct racks that acknowledgments must come from, at most 15; 0 for no requirement.
    pub racks: u8,
}

impl Consistency {
    /// Caps `racks` at 15.
    pub fn to_u16(self) -> u16 {
        let durability = match self.durability {
            None => 0,
            Some(Durability::Durable) => 1,
            Some(Durability::Buffered) => 2,
        };
        let mode = match self.mode {
            None => 0,
            Some(QuorumMode::Sloppy) => 1 << 2,
            Some(QuorumMode::Strict) => 2 << 2,
        };
        let options = u16::from(self.lww) << 4 | u16::from(self.monotonic) << 5;
        durability | mode | options | u16::from(self.racks.min(15)) << 8
    }

    /// `None` if a bit is set that this version does not know.
    pub fn from_u16(bits: u16) -> Option<Self> {
        if bits == 0 {
            return Some(Self::default());
        }
        let durability = match bits & 3 {
            0 => None,
            1 => Some(Durability::Durable),
            2 => Some(Durability::Buffered),
            _ => return None,
        };
        let mode = match bits >> 2 & 3 {
            0 => None,
            1 => Some(QuorumMode::Sloppy),
            2 => Some(QuorumMode::Strict),
            _ => return None,
        };
        if bits & !0x0f3f != 0 {
            return None;
        }
        let racks = (bits >> 8 & 15) as u8; // four bits
        let lww = bits & 1 << 4 != 0;
        let monotonic = bits & 1 << 5 != 0;
        Some(Self { durability, mode, lww, monotonic, racks })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consistency_round_trips_and_unknown_bits_are_refused() {
        let mut known = 0;
        for bits in 0..=u16::MAX {
            if let Some(consistency) = Consistency::from_u16(bits) {
                assert_eq!(consistency.to_u16(), bits);
                known += 1;
            }
        }
        assert_eq!(known, 3 * 3 * 2 * 2 * 16);
    }

    #[test]
    fn quorum_resolves_unless_it_exceeds_the_replicas() {
        assert_eq!(Quorum::DEFAULT.resolve(3), Some(2));
        assert_eq!(Quorum::MAJORITY.resolve(1), Some(1));
        assert_eq!(Quorum::ALL.resolve(5), Some(5));
        assert_eq!(Quorum(2).resolve(3), Some(2));
        assert_eq!(Quorum(2).resolve(1), None);
    }

    #[test]
    fn combined_flags_contain_and_print_each_member() {
        let flags = ReplyFlags::MORE | ReplyFlags::HEDGED;
        assert!(flags.contains(ReplyFlags::MORE));
        assert!(!flags.contains(ReplyFlags::SLOPPY));
        assert_eq!(flags.without(ReplyFlags::MORE), ReplyFlags::HEDGED);
        assert_eq!(format!("{flags:?}"), "ReplyFlags(MORE HEDGED )");
    }
}
