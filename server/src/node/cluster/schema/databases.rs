//! Writes `resp.databases = "linearizable"` into the definitions, so that all nodes follow it.
//!
//! The data cores of this node follow the setting from their start, before any definition has it.

use std::collections::BTreeSet;

use coronet_front_end::is_database;
use coronet_net::codec::KeyspaceAction;
use coronet_ring::KeyspaceId;
use coronet_ring::keyspace::KeyspaceDefinition;

use super::{Schema, alter_keyspace};
use crate::node::NodeEnv;
use crate::node::cluster::membership::Membership;
use crate::node::cluster::peers::PeerLinks;
use crate::node::keyspaces::{LINEARIZABLE, YES, is_linearizable};
use crate::node::message::KeyspaceCommand;

const SETTING: &str = "resp.databases";

/// Exists on a node that has the setting.
#[derive(Default)]
pub(super) struct LinearizableDatabases {
    /// The definitions that cannot take it, and have been logged.
    refused: BTreeSet<(KeyspaceId, u64)>,
}

fn build_option() -> (String, String) {
    (LINEARIZABLE.to_owned(), YES.to_owned())
}

impl<E: NodeEnv> Schema<E> {
    pub(in crate::node::cluster) fn require_linearizable_databases(&mut self) {
        self.databases.get_or_insert_default();
    }

    /// Adds the option to the creation of a database, unless that names it.
    pub(super) fn amend_request(&self, request: &mut KeyspaceCommand) {
        if self.databases.is_some()
            && request.action == KeyspaceAction::Create
            && is_database(&request.name)
        {
            request.settings.insert(0, build_option());
        }
    }

    pub(super) fn check_database(&self, keyspace: &KeyspaceDefinition) -> Result<(), String> {
        if self.databases.is_none() || !lacks_option(keyspace) {
            return Ok(());
        }
        Err(format!(
            "{SETTING} makes {} linearizable: use another keyspace, or restart all nodes without \
             that setting",
            keyspace.name
        ))
    }

    /// A new definition has the next version, so it loses against every change by a client.
    pub(super) fn switch_databases(
        &mut self,
        membership: &mut Membership<E>,
        links: &mut PeerLinks,
    ) {
        if self.databases.is_none() || membership.members().topology().is_none() {
            return;
        }
        let members = membership.members();
        let is_undefined =
            self.config.is_standalone() && members.keyspace(KeyspaceId::DEFAULT).is_none();
        let default = is_undefined.then(|| self.default_keyspace());
        let all = default.iter().chain(members.keyspaces());
        for present in Vec::from_iter(all.filter(|it| lacks_option(it)).cloned()) {
            let (name, settings) = (present.name.clone(), vec![build_option()]);
            let request = KeyspaceCommand { action: KeyspaceAction::Alter, name, settings };
            let altered = alter_keyspace(&request, &present, membership.members().topology());
            match altered.and_then(|definition| membership.define_keyspace(definition)) {
                Ok(id) => {
                    self.deploy_keyspace(id, membership.members());
                    membership.request_save();
                    membership.announce_keyspace(id, links);
                }
                Err(cause) => {
                    let refused = &mut self.databases.get_or_insert_default().refused;
                    if refused.insert((present.id(), present.version)) {
                        self.env.log(&format!("{SETTING} cannot switch {}: {cause}", present.name));
                    }
                }
            }
        }
    }
}

fn lacks_option(keyspace: &KeyspaceDefinition) -> bool {
    is_database(&keyspace.name) && !keyspace.dropped && !is_linearizable(keyspace)
}
