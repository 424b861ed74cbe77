//! The other regions, as part of the topology.

use std::collections::{BTreeMap, BTreeSet};

use coronet_probe::{Bug, seeded};
use thiserror::Error;

use super::RegionId;
use crate::Cycle;

// Limits on regions; together they bound the size of the topology.
pub const MAX_PARTNERS: usize = 15;
const MAX_REGION_IDS: usize = 1024;
const MAX_NAME_BYTES: usize = 64;
const MAX_ADDRESS_BYTES: usize = 2048;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partner {
    /// Chosen by the operator of this region.
    pub name: String,
    /// Client addresses of some of its nodes, separated by commas.
    pub addresses: String,
    /// A node of the partner in an earlier cycle may hold values whose tombstones are gone.
    pub floor: Cycle,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Regions {
    pub partners: BTreeMap<RegionId, Partner>,
    pub removed: BTreeSet<RegionId>,
    /// The garbage of earlier cycles has no ghost in any partner.
    pub cleared_before: Cycle,
    /// The latest version of the topology that has added or removed a partner; 0 without one.
    pub paired_since: u64,
    /// The latest version of the topology that any [`RegionCommand`] has made; 0 without one.
    pub version: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegionCommand {
    /// Adds a partner, or changes its name and addresses.
    Add(RegionId, Partner),
    Remove(RegionId),
    /// Permits the collection of garbage before a cycle, and raises the floor of every partner.
    Clear {
        before: Cycle,
        floors: BTreeMap<RegionId, Cycle>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RegionError {
    #[error(
        "invalid region: use a name of 1 to {MAX_NAME_BYTES} letters, digits or '-', and at most \
         {MAX_ADDRESS_BYTES} bytes of addresses"
    )]
    Invalid,
    #[error("another region is called {0}: choose another name, or remove that region")]
    NameTaken(String),
    #[error(
        "that region was removed and could bring deleted keys back: bootstrap it again on empty \
         data directories"
    )]
    Removed,
    #[error(
        "the limit is {MAX_PARTNERS} other regions, and {MAX_REGION_IDS} with removed ones: remove \
         one, or move the data to a new cluster"
    )]
    TooMany,
    #[error("the regions have changed since: see `coronet region status`")]
    Outdated,
}

impl Partner {
    fn is_valid(&self) -> bool {
        (1..=MAX_NAME_BYTES).contains(&self.name.len())
            && self.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            && (1..=MAX_ADDRESS_BYTES).contains(&self.addresses.len())
    }
}

impl Regions {
    pub fn find_partner(&self, name: &str) -> Option<RegionId> {
        self.partners.iter().find(|(_, partner)| partner.name == name).map(|(id, _)| *id)
    }

    /// Whether the cluster has or had a partner. An imported write can be older than the stable
    /// point although some replicas lack it.
    pub fn can_have_imports(&self) -> bool {
        self.paired_since > 0
    }

    /// The newest cycle to collect, if this region alone could collect up to `local`.
    pub fn limit_collection(&self, local: Cycle) -> Option<Cycle> {
        if self.partners.is_empty() || seeded(Bug::PartnersNotAwaited) {
            return Some(local);
        }
        Some(local.min(Cycle(self.cleared_before.0.checked_sub(1)?)))
    }

    pub fn has_applied(&self, command: &RegionCommand) -> bool {
        match command {
            RegionCommand::Add(id, added) => self.partners.get(id).is_some_and(|known| {
                known.name == added.name && known.addresses == added.addresses
            }),
            RegionCommand::Remove(id) => self.removed.contains(id),
            RegionCommand::Clear { before, .. } => self.cleared_before >= *before,
        }
    }

    /// `version`: the version of the topology after the command.
    pub(crate) fn apply_command(
        &mut self,
        command: &RegionCommand,
        version: u64,
    ) -> Result<(), RegionError> {
        if self.has_applied(command) {
            return Err(RegionError::Outdated);
        }
        match command {
            RegionCommand::Add(id, partner) => {
                self.add_partner(*id, partner)?;
                self.paired_since = version;
            }
            RegionCommand::Remove(id) => {
                self.partners.remove(id).ok_or(RegionError::Outdated)?;
                self.removed.insert(*id);
                self.paired_since = version;
            }
            RegionCommand::Clear { before, floors } => {
                if !floors.keys().eq(self.partners.keys()) {
                    return Err(RegionError::Outdated);
                }
                for (partner, floor) in self.partners.values_mut().zip(floors.values()) {
                    partner.floor = partner.floor.max(*floor);
                }
                self.cleared_before = *before;
            }
        }
        self.version = version;
        Ok(())
    }

    fn add_partner(&mut self, id: RegionId, partner: &Partner) -> Result<(), RegionError> {
        if !partner.is_valid() {
            return Err(RegionError::Invalid);
        }
        if self.removed.contains(&id) {
            return Err(RegionError::Removed);
        }
        if self.find_partner(&partner.name).is_some_and(|other| other != id) {
            return Err(RegionError::NameTaken(partner.name.clone()));
        }
        let is_full = self.partners.len() >= MAX_PARTNERS
            || self.partners.len() + self.removed.len() >= MAX_REGION_IDS;
        let floor = match self.partners.get(&id) {
            Some(known) => known.floor,
            None if is_full => return Err(RegionError::TooMany),
            None => partner.floor,
        };
        self.partners.insert(id, Partner { floor, ..partner.clone() });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_addition(id: u64, name: &str) -> RegionCommand {
        let partner = Partner { name: name.into(), addresses: "a:1".into(), floor: Cycle(0) };
        RegionCommand::Add(RegionId(id), partner)
    }

    fn build_clearance(before: u64) -> RegionCommand {
        RegionCommand::Clear { before: Cycle(before), floors: [(RegionId(1), Cycle(40))].into() }
    }

    #[test]
    fn partner_limits_collection_until_it_is_removed_for_good() {
        let mut regions = Regions::default();
        regions.apply_command(&build_addition(1, "west"), 2).unwrap();
        assert_eq!(regions.limit_collection(Cycle(9)), None);
        regions.apply_command(&build_clearance(5), 3).unwrap();
        assert_eq!(regions.limit_collection(Cycle(9)), Some(Cycle(4)));
        assert_eq!(regions.limit_collection(Cycle(2)), Some(Cycle(2)));
        regions.apply_command(&RegionCommand::Remove(RegionId(1)), 4).unwrap();
        assert_eq!(regions.limit_collection(Cycle(9)), Some(Cycle(9)));
        assert_eq!(regions.apply_command(&build_addition(1, "new"), 5), Err(RegionError::Removed));
    }

    #[test]
    fn clearance_that_omits_a_partner_is_refused() {
        let mut regions = Regions::default();
        regions.apply_command(&build_addition(1, "west"), 2).unwrap();
        regions.apply_command(&build_addition(2, "north"), 3).unwrap();
        assert_eq!(regions.apply_command(&build_clearance(5), 4), Err(RegionError::Outdated));
    }

    #[test]
    fn renamed_partner_retains_its_floor() {
        let mut regions = Regions::default();
        regions.apply_command(&build_addition(1, "west"), 2).unwrap();
        regions.apply_command(&build_clearance(5), 3).unwrap();
        regions.apply_command(&build_addition(1, "new"), 4).unwrap();
        assert_eq!(regions.partners[&RegionId(1)].floor, Cycle(40));
    }
}
