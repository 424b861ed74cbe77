//! What a replica keeps on its disk for one leaf, and how a step changes it.

use super::config::Config;
use super::flaws::Flaw;

pub const KEYS: usize = 2;
pub const MAX_ROUNDS: usize = 3;

pub type Ballot = u8;
pub type Key = u8;
/// The set of the writes that an object has seen, so to merge is to unite. Bit n is round n's.
pub type Object = u8;

pub const ORDERED_WRITES: Object = (1 << MAX_ROUNDS) - 1;
pub const PLAIN_WRITE: Object = 1 << MAX_ROUNDS;
/// The only value that expires.
pub const FIRST_VALUE: Object = PLAIN_WRITE << 1;

/// In the order in which a survey prefers them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Content {
    Inherited,
    Proposed(Object),
    Held(Object),
    #[default]
    Committed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Register {
    pub ballot: Ballot,
    pub content: Content,
    pub key: Key,
}

impl Register {
    pub fn is_held(self) -> bool {
        matches!(self.content, Content::Held(_))
    }

    /// 0 without one.
    pub fn proposal(self) -> Object {
        match self.content {
            Content::Proposed(object) | Content::Held(object) => object,
            Content::Inherited | Content::Committed => 0,
        }
    }

    pub fn is_committed_in(self, ballot: Ballot) -> bool {
        self.ballot == ballot && self.content == Content::Committed
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Store {
    pub register: Register,
    pub copies: [Object; KEYS],
    /// 0 for a key without a note.
    pub notes: [Ballot; KEYS],
}

impl Store {
    pub fn copy(&self, key: Key) -> Object {
        self.copies[usize::from(key)]
    }

    pub fn merge(&mut self, key: Key, object: Object) {
        self.copies[usize::from(key)] |= object;
    }

    /// The ballot of the key's doubt, or 0.
    pub fn find_doubt(&self, key: Key) -> Ballot {
        let is_held = self.register.is_held() && self.register.key == key;
        self.notes[usize::from(key)].max(if is_held { self.register.ballot } else { 0 })
    }

    pub fn write_note(&mut self, key: Key, ballot: Ballot) {
        self.notes[usize::from(key)] = ballot.max(self.find_doubt(key));
    }

    pub fn write_register(&mut self, register: Register, config: &Config<'_>) {
        if self.register.is_held() && !config.has(Flaw::OverwriteEndsDoubt) {
            self.write_note(self.register.key, self.register.ballot);
        }
        self.register = register;
    }

    /// A choice or a release.
    pub fn write_chosen(&mut self, register: Register, object: Object, config: &Config<'_>) {
        self.merge(register.key, object);
        let is_overtaken = self.register.ballot > register.ballot;
        if !is_overtaken || config.has(Flaw::ReleaseOverwritesNewer) {
            self.write_register(register, config);
        }
        for key in 0..KEYS as Key {
            if (key == register.key || config.has(Flaw::OtherKeyEndsDoubt))
                && (self.find_doubt(key) <= register.ballot
                    || config.has(Flaw::OlderReleaseEndsDoubt))
            {
                self.notes[usize::from(key)] = 0;
            }
        }
    }
}
