//! Paths of release 57a38a05, by the public module that exports them.
//!
//! Enums are exported again instead of aliased, so that `use Old::Variant` works.
#![allow(deprecated)]

pub mod root {
    use crate::{CausalContext, PlacementTable};

    pub use super::causality_resolve::visible;
    pub use crate::MergeOutcome as Merged;
    pub use crate::PartitionMapError as PlacementError;
    pub use crate::PlacementTableError as TableError;
    #[deprecated(note = "use `CausalContext`")]
    pub type Context = CausalContext;
    #[deprecated(note = "use `PlacementTable`")]
    pub type Table = PlacementTable;
}

pub mod causality_context {
    use crate::causality::context::{CausalContext, MAX_VECTOR_ENTRIES};

    #[deprecated(note = "use `CausalContext`")]
    pub type Context = CausalContext;
    #[deprecated(note = "use `MAX_VECTOR_ENTRIES`")]
    pub const MAX_VECTOR: usize = MAX_VECTOR_ENTRIES;
}

pub mod causality_hlc {
    use crate::causality::hlc::ClockSkewError;

    #[deprecated(note = "use `ClockSkewError`")]
    pub type TooFarAhead = ClockSkewError;
}

pub mod causality_merge {
    use crate::ObjectRef;
    use std::cmp::Ordering;

    pub use crate::causality::merge::MergeOutcome as Merged;
    #[deprecated(note = "use `covers` of both contexts")]
    pub fn compare(a: &ObjectRef<'_>, b: &ObjectRef<'_>) -> Option<Ordering> {
        let (a, b) = (a.context(), b.context());
        crate::legacy::wrappers::to_order(a.covers(&b), b.covers(&a))
    }
}

pub mod causality_own {
    use crate::{Actor, CausalContext};

    pub use crate::Amnesia;
    #[deprecated(note = "use `causality::amnesia::detect`")]
    pub fn check(
        me: Actor,
        issued: u64,
        stored: Option<&CausalContext>,
        received: &CausalContext,
    ) -> Result<(), Amnesia> {
        crate::causality::amnesia::detect(me, issued, stored, received)
    }
}

pub mod causality_resolve {
    use crate::{Conflicts, ObjectError, ObjectRef, SiblingRef};

    #[deprecated(note = "use `summarize`")]
    pub fn outline(object: &ObjectRef<'_>) -> Result<Vec<u8>, ObjectError> {
        crate::causality::resolve::summarize(object)
    }
    #[deprecated(note = "use `read_summarized_len`")]
    pub fn outlined_length(sibling: &SiblingRef<'_>) -> u64 {
        crate::causality::resolve::read_summarized_len(sibling)
    }
    /// Includes siblings that have expired.
    #[deprecated(note = "use `select_visible`")]
    pub fn visible<'a>(object: &ObjectRef<'a>, conflicts: Conflicts) -> Vec<SiblingRef<'a>> {
        crate::select_visible(object, conflicts, 0).collect()
    }
}

pub mod causality_update {
    use crate::causality::update::{AppliedChange, MAX_WRITE_SIBLINGS};

    #[deprecated(note = "use `AppliedChange`")]
    pub type Applied = AppliedChange;
    #[deprecated(note = "use `MAX_WRITE_SIBLINGS`")]
    pub const MAX_VERSIONS: usize = MAX_WRITE_SIBLINGS;
    #[deprecated(note = "choose a limit of your own")]
    pub const SOFT_VERSIONS: usize = 16;
}

pub mod coordinate_get {
    use crate::coordinate::get::GetCoordinator;

    #[deprecated(note = "use `GetCoordinator`")]
    pub type Get = GetCoordinator;
    #[deprecated(note = "choose a limit of your own")]
    pub const INLINE: u32 = 4096;
}

pub mod coordinate_list {
    use crate::coordinate::list::ListCoordinator;
    use crate::coordinate::outcome::ListPosition;
    pub use crate::coordinate::outcome::{LiveKey, Page};

    #[deprecated(note = "use `ListCoordinator`")]
    pub type List = ListCoordinator;
    #[deprecated(note = "use `coordinate::outcome::ListPosition`")]
    pub type Position = ListPosition;
}

pub mod coordinate_message {
    use crate::coordinate::message::{ClientWrite, KeySummary};

    pub use crate::coordinate::message::ReplicaError as Refusal;
    pub use crate::coordinate::message::ReplicaRequest as Ask;
    pub use crate::coordinate::message::ReplicaResponse as Answer;
    #[deprecated(note = "use `KeySummary`")]
    pub type ListedKey = KeySummary;
    #[deprecated(note = "use `ClientWrite`")]
    pub type NewWrite = ClientWrite;
    #[deprecated(note = "use `hash_object`")]
    pub fn digest(object: &[u8]) -> u64 {
        crate::coordinate::message::hash_object(object)
    }
}

pub mod coordinate_put {
    use crate::coordinate::put::PutCoordinator;

    #[deprecated(note = "use `PutCoordinator`")]
    pub type Put = PutCoordinator;
}

pub mod coordinate_quorum {
    use crate::coordinate::quorum::{AckSummary, ReplicaSet};

    pub use crate::coordinate::outcome::RequestOutcome as Outcome;
    pub use crate::coordinate::quorum::CoordinationError as Failure;
    pub use crate::coordinate::quorum::QuorumMode as Mode;
    pub use crate::coordinate::quorum::QuorumSize as Need;
    #[deprecated(note = "use `AckSummary`")]
    pub type Proof = AckSummary;
    #[deprecated(note = "use `ReplicaSet`")]
    pub type Replicas = ReplicaSet;
}

pub mod gossip_codec {

    pub use crate::gossip::codec::FormatError as Unreadable;
}

pub mod gossip_keyspace {
    use crate::gossip::keyspace::{KeyspaceDefinition, MAX_NAME_BYTES, MAX_OPTION_BYTES};

    #[deprecated(note = "use `KeyspaceDefinition`")]
    pub type Keyspace = KeyspaceDefinition;
    #[deprecated(note = "use `MAX_NAME_BYTES`")]
    pub const MAX_NAME: usize = MAX_NAME_BYTES;
    #[deprecated(note = "use `MAX_OPTION_BYTES`")]
    pub const MAX_OPTION: usize = MAX_OPTION_BYTES;
}

pub mod gossip_member {
    use crate::gossip::member::{MAX_ADDRESS_BYTES, MemberVersion};

    pub use crate::gossip::member::MemberStatus as Standing;
    #[deprecated(note = "use `MAX_ADDRESS_BYTES`")]
    pub const MAX_ADDRESS: usize = MAX_ADDRESS_BYTES;
    #[deprecated(note = "use `MemberVersion`")]
    pub type Newness = MemberVersion;
}

pub mod gossip_message {
    use crate::gossip::message::ClusterFingerprint;

    #[deprecated(note = "use `ClusterFingerprint`")]
    pub type ClusterName = ClusterFingerprint;
}

pub mod gossip_snapshot {
    use crate::gossip::codec::FormatError;
    use crate::gossip::keyspace::KeyspaceDefinition;
    use crate::gossip::snapshot::Snapshot;

    #[deprecated(note = "use `Snapshot`")]
    pub type Stored = Snapshot;
    #[deprecated(note = "use `decode_keyspaces`")]
    pub fn keyspaces(stored: &[u8]) -> Result<Vec<KeyspaceDefinition>, FormatError> {
        crate::gossip::snapshot::decode_keyspaces(stored)
    }
}

pub mod gossip_state {
    use crate::gossip::exchange::MAX_DELTA_BYTES;
    use crate::gossip::state::BootstrapConfig;

    pub use crate::gossip::exchange::GossipEvent as Event;
    pub use crate::gossip::exchange::GossipTarget as Target;
    #[deprecated(note = "use `BootstrapConfig`")]
    pub type Founding = BootstrapConfig;
    #[deprecated(note = "use `gossip::exchange::MAX_DELTA_BYTES`")]
    pub const MAX_DELTA: usize = MAX_DELTA_BYTES;
}

pub mod placement_partition {

    pub use crate::placement::partition::PartitionMapError as PlacementError;
    #[deprecated(note = "use the default of the setting `partitions`")]
    pub const DEFAULT_PARTITIONS: u32 = 1024;
}

pub mod placement_table {
    use crate::placement::table::{MAX_RACK_BYTES, MAX_REPLICAS, PlacementTable};

    pub use crate::placement::table::PlacementTableError as TableError;
    #[deprecated(note = "use `MAX_REPLICAS`")]
    pub const MAX_DEPTH: u8 = MAX_REPLICAS;
    #[deprecated(note = "use `MAX_RACK_BYTES`")]
    pub const MAX_RACK: usize = MAX_RACK_BYTES;
    #[deprecated(note = "use `PlacementTable`")]
    pub type Table = PlacementTable;
}
