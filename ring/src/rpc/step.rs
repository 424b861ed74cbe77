//! The messages of rounds, and of the handover of their registers.

use std::sync::Arc;

use super::register::{Ballot, Register, RegisterRef};
use crate::Hlc;
use crate::bytes::{Reader, read_object, read_string, write_object, write_string, write_u64};
use crate::causality::object::hash_head;
use crate::causality::replacement::Base;

/// The first byte of a step.
const TAG_PREPARE: u8 = 1;
const TAG_VOTE: u8 = 2;
const TAG_CHOICE: u8 = 3;
const TAG_RELEASE: u8 = 4;
const TAG_PROPOSE: u8 = 5;
/// Another step follows it.
const TAG_SHORT: u8 = 6;

/// The bits of a promise's flags, which are left out if they are 0.
const FLAG_TIME_UNSTEADY: u8 = 1;
const FLAG_HEAD: u8 = 2;
const FLAG_HASH: u8 = 4;
const FLAG_SAME: u8 = 8;
const FLAG_DOUBT: u8 = 16;

/// A request of a proposer, borrowed from its bytes. Its key may be another one of the leaf than that of
/// the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step<'a> {
    /// The replica responds with a [`Promise`].
    Prepare { ballot: Ballot, key: &'a [u8], wish: Wish },
    /// Accept or commit: the replica merges the object, if any, and then stores the register.
    Store {
        register: RegisterRef<'a>,
        object: Option<&'a [u8]>,
        base: Option<Base>,
        role: StoreRole,
    },
    /// Prepare and accept in one: the replica stores the register if the premise holds for it.
    Propose { register: RegisterRef<'a>, premise: Premise },
    /// A replica that cannot expand it refuses with `MissingBase`, and gets the whole step next.
    Short(ShortStep<'a>),
}

/// A step that has, in place of its object, the difference from the replica's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShortStep<'a>(&'a [u8]);

impl<'a> ShortStep<'a> {
    /// Begins a short step. The caller appends the step that has the difference.
    pub fn write_start(into: &mut Vec<u8>) {
        into.push(TAG_SHORT);
    }

    fn decode(bytes: &'a [u8]) -> Option<Self> {
        (*bytes.first()? != TAG_SHORT).then_some(())?;
        Step::decode(bytes)?.find_object().map(|_| ShortStep(bytes))
    }

    /// The step with the difference in it.
    pub fn inner(self) -> Step<'a> {
        Step::decode(self.0).unwrap_or_else(|| unreachable!("`decode` has found a step"))
    }
}

/// What a [`Step::Store`] says about its round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreRole {
    /// The replica refuses it after a higher promise.
    Vote,
    /// The vote of a direct round's own replica. Once it is synced, the object is chosen.
    Choice,
    /// The object is chosen, so the replica merges it whatever it has promised.
    Release,
}

impl StoreRole {
    fn to_tag(self) -> u8 {
        match self {
            StoreRole::Vote => TAG_VOTE,
            StoreRole::Choice => TAG_CHOICE,
            StoreRole::Release => TAG_RELEASE,
        }
    }
}

/// What the replica that decides a direct round has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Premise {
    /// The ballot of its register, which was committed.
    pub previous: Ballot,
    /// The [hash](hash_head) of its copy.
    pub head: u64,
    pub wall_micros: u64,
    pub is_time_unsteady: bool,
}

impl Premise {
    /// Appends a [`Step::Propose`].
    pub fn write_step(self, register: &Register, into: &mut Vec<u8>) {
        into.reserve(26 + register.estimate_bytes());
        into.push(TAG_PROPOSE);
        register.write(into);
        [self.previous, self.head, self.wall_micros].into_iter().for_each(|it| write_u64(it, into));
        into.push(self.is_time_unsteady.into());
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let [previous, head, wall_micros] = [reader.u64()?, reader.u64()?, reader.u64()?];
        Some(Premise { previous, head, wall_micros, is_time_unsteady: reader.u8()? != 0 })
    }
}

/// Appends the [`Step::Store`] that commits a register with this object.
pub fn write_commit(
    (register, object): (RegisterRef<'_>, &[u8]),
    base: Option<Base>,
    role: StoreRole,
    into: &mut Vec<u8>,
) {
    into.push(role.to_tag());
    register.write_committed(into);
    write_change(Some(object), base, into);
}

fn write_change(object: Option<&[u8]>, base: Option<Base>, into: &mut Vec<u8>) {
    write_object(object, into);
    if let Some(Base { head, sum }) = base {
        [Some(head), sum].into_iter().flatten().for_each(|it| write_u64(it, into));
    }
}

/// What a promise may have in place of the whole copy, and what must precede it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Wish {
    pub wants_head: bool,
    /// The proposer has a copy whose head has this [hash](hash_head).
    pub known: Option<u64>,
    /// The round may extend a value, so the replica first stores a [note](super::register::Content::Noted).
    pub needs_note: bool,
}

impl<'a> Step<'a> {
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let reader = &mut Reader::new(bytes);
        match reader.u8()? {
            TAG_PREPARE => {
                let (ballot, key) = (reader.u64()?, read_string(reader)?);
                let flags = reader.u8().unwrap_or(0);
                let wish = Wish {
                    wants_head: flags & 1 != 0,
                    needs_note: flags & 2 != 0,
                    known: reader.u64(),
                };
                Some(Step::Prepare { ballot, key, wish })
            }
            TAG_PROPOSE => Some(Step::Propose {
                register: RegisterRef::read(reader).filter(|register| register.is_held())?,
                premise: Premise::read(reader)?,
            }),
            tag @ (TAG_VOTE | TAG_CHOICE | TAG_RELEASE) => Some(Step::Store {
                role: match tag {
                    TAG_VOTE => StoreRole::Vote,
                    TAG_CHOICE => StoreRole::Choice,
                    _ => StoreRole::Release,
                },
                register: RegisterRef::read(reader)?,
                object: Some(read_string(reader)?).filter(|object| !object.is_empty()),
                base: reader.u64().map(|head| Base { head, sum: reader.u64() }),
            }),
            TAG_SHORT => ShortStep::decode(reader.rest()).map(Step::Short),
            _ => None,
        }
    }

    /// The object that the replica is to merge, or else to store in its register.
    pub fn find_object(self) -> Option<&'a [u8]> {
        match self {
            Step::Store { register, object, .. } => object.or(register.find_proposal()),
            Step::Propose { register, .. } => register.find_proposal(),
            Step::Prepare { .. } | Step::Short(_) => None,
        }
    }

    pub fn ballot(self) -> Ballot {
        match self {
            Step::Prepare { ballot, .. } => ballot,
            Step::Store { register, .. } | Step::Propose { register, .. } => register.ballot,
            Step::Short(short) => short.inner().ballot(),
        }
    }

    pub fn key(self) -> &'a [u8] {
        match self {
            Step::Prepare { key, .. } => key,
            Step::Store { register, .. } | Step::Propose { register, .. } => register.key,
            Step::Short(short) => short.inner().key(),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Step::Prepare { .. } => "prepare",
            Step::Store { register, .. } if register.find_proposal().is_some() => "accept",
            Step::Store { .. } => "commit",
            Step::Propose { .. } => "propose",
            Step::Short(short) => short.inner().name(),
        }
    }
}

/// The bytes of a valid [`Step`], which the requests to all replicas share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedStep(Arc<Vec<u8>>);

impl EncodedStep {
    pub fn prepare(ballot: Ballot, key: &[u8], wish: Wish) -> Self {
        let mut bytes = Vec::with_capacity(22 + key.len());
        bytes.push(TAG_PREPARE);
        write_u64(ballot, &mut bytes);
        write_string(key, &mut bytes);
        if wish != Wish::default() {
            bytes.push(u8::from(wish.wants_head) | u8::from(wish.needs_note) << 1);
            wish.known.into_iter().for_each(|hash| write_u64(hash, &mut bytes));
        }
        EncodedStep(Arc::new(bytes))
    }

    pub fn store(
        register: &Register,
        object: Option<&[u8]>,
        base: Option<Base>,
        role: StoreRole,
    ) -> Self {
        let capacity = 21 + register.estimate_bytes() + object.map_or(0, <[u8]>::len);
        let mut bytes = Vec::with_capacity(capacity);
        bytes.push(role.to_tag());
        register.write(&mut bytes);
        write_change(object, base, &mut bytes);
        EncodedStep(Arc::new(bytes))
    }

    /// For a step whose object is a difference.
    pub fn to_short(&self) -> Self {
        Step::Short(ShortStep(&self.0)).into()
    }

    /// `None` unless the bytes are a step.
    pub fn copy_from(bytes: &[u8]) -> Option<Self> {
        Step::decode(bytes).map(|_| EncodedStep(Arc::new(bytes.to_vec())))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn is_prepare(&self) -> bool {
        self.0[0] == TAG_PREPARE
    }

    pub fn decode(&self) -> Step<'_> {
        Step::decode(&self.0).unwrap_or_else(|| unreachable!("each constructor writes a step"))
    }
}

impl From<Step<'_>> for EncodedStep {
    fn from(step: Step<'_>) -> Self {
        match step {
            Step::Prepare { ballot, key, wish } => Self::prepare(ballot, key, wish),
            Step::Store { register, object, base, role } => {
                Self::store(&register.to_register(), object, base, role)
            }
            Step::Propose { register, premise } => {
                let mut bytes = Vec::new();
                premise.write_step(&register.to_register(), &mut bytes);
                EncodedStep(Arc::new(bytes))
            }
            Step::Short(ShortStep(inner)) => EncodedStep(Arc::new([&[TAG_SHORT], inner].concat())),
        }
    }
}

/// Register and copy were read after the promise.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Promise {
    pub register: Register,
    pub copy: Option<Vec<u8>>,
    pub extent: Extent,
    /// See [`Promises::highest`](crate::consensus::Promises::highest).
    pub highest: Ballot,
    pub wall_micros: u64,
    pub stable_point: Hlc,
    /// See [`TokenClock`](crate::causality::token_clock::TokenClock).
    pub is_time_unsteady: bool,
    /// The replica holds a record of the key or has a note of one, so its copy answers no read.
    pub has_doubt: bool,
}

/// How much of its copy a promise has. Less than the whole needs a [`Wish`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Extent {
    #[default]
    Whole,
    /// A [head](crate::causality::replacement). `hash` is the [`hash_head`] of the whole copy, if the
    /// replica has read that.
    Head { hash: Option<u64> },
    /// Nothing: the copy is the one that the proposer knows.
    Same,
}

impl Promise {
    /// At least the length of the encoding.
    pub fn estimate_bytes(&self) -> usize {
        40 + self.register.estimate_bytes() + self.copy.as_ref().map_or(0, Vec::len)
    }

    /// The [`hash_head`] of the replica's copy, if it has one and the promise tells.
    pub fn find_hash(&self) -> Option<u64> {
        match self.extent {
            Extent::Whole => self.copy.as_deref().map(|copy| hash_head(Some(copy))),
            Extent::Head { hash } => hash,
            Extent::Same => None,
        }
    }

    pub fn write(&self, into: &mut Vec<u8>) {
        self.register.write(into);
        write_object(self.copy.as_deref(), into);
        for number in [self.highest, self.wall_micros, self.stable_point.0] {
            write_u64(number, into);
        }
        let (of_extent, hash) = match self.extent {
            Extent::Whole => (0, None),
            Extent::Head { hash: None } => (FLAG_HEAD, None),
            Extent::Head { hash } => (FLAG_HEAD | FLAG_HASH, hash),
            Extent::Same => (FLAG_SAME, None),
        };
        let flags = (u8::from(self.is_time_unsteady) * FLAG_TIME_UNSTEADY)
            | (u8::from(self.has_doubt) * FLAG_DOUBT)
            | of_extent;
        into.extend((flags != 0).then_some(flags));
        hash.into_iter().for_each(|hash| write_u64(hash, into));
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let reader = &mut Reader::new(bytes);
        let (register, copy) = (Register::read(reader)?, read_object(reader)?);
        let [highest, wall_micros, stable_point] = [reader.u64()?, reader.u64()?, reader.u64()?];
        let flags = reader.u8().unwrap_or(0);
        let hash = if flags & FLAG_HASH != 0 { Some(reader.u64()?) } else { None };
        let extent = match flags {
            _ if flags & FLAG_SAME != 0 => Extent::Same,
            _ if flags & FLAG_HEAD != 0 => Extent::Head { hash },
            _ => Extent::Whole,
        };
        Some(Promise {
            register,
            copy,
            extent,
            highest,
            wall_micros,
            stable_point: Hlc(stable_point),
            is_time_unsteady: flags & FLAG_TIME_UNSTEADY != 0,
            has_doubt: flags & FLAG_DOUBT != 0,
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RegisterPage {
    /// The highest ballot that the source has seen; 0 if it has never taken part in a round.
    pub highest: Ballot,
    /// The first leaf of the next page; 0 after the last one.
    pub next: u8,
    /// With their notes.
    pub registers: Vec<Register>,
}

impl RegisterPage {
    pub fn write(&self, into: &mut Vec<u8>) {
        write_u64(self.highest, into);
        into.push(self.next);
        self.registers.iter().for_each(|register| register.write(into));
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let mut page = Self { highest: reader.u64()?, next: reader.u8()?, registers: Vec::new() };
        while !reader.is_empty() {
            page.registers.push(Register::read(reader)?);
        }
        Some(page)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HandoverRequest {
    /// The replica responds with a page that begins at this leaf.
    List(u8),
    /// The replica promises the ballot for the partition, and stores the registers whose ballot
    /// exceeds that of its own.
    Adopt(RegisterPage),
}
