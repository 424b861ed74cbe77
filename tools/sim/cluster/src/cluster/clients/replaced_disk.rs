//! Reads at a node that has lost its disk. Ordinary clients rarely read during the short rebuild.

use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_net::Quorum;

use super::Clients;
use crate::cluster::history::{KeyStyle, ReadResult};
use crate::cluster::requests::{self, GetRequest, connect};
use crate::{Client, NodeTransport};

/// Longer than the rebuild of a simulated node without further faults.
const REBUILD_TIME: Duration = Duration::from_millis(300);

impl Clients {
    /// Reads all keys with R = 1 at a node that has just started, and again after its rebuild.
    pub fn read_at_replaced_disk(&self, network: Rc<NodeTransport>) {
        let clients = self.clone();
        self.env.spawn(TaskClass::Foreground, async move {
            let Some(client) = connect(&clients.env, &network).await else { return };
            clients.read_single_copies(&client).await;
            clients.env.sleep(REBUILD_TIME).await;
            clients.read_single_copies(&client).await;
        });
    }

    async fn read_single_copies(&self, client: &Client) {
        let keys = self.history.borrow().keys();
        for key in &keys {
            let rules = self.history.borrow().rules(key);
            // Registers and last-write-wins keys are checked only under their own read options.
            if !matches!(rules.style, KeyStyle::Siblings | KeyStyle::Cart) {
                continue;
            }
            let since = self.env.now();
            let read = GetRequest::new_strict(rules.keyspace, key, Quorum(1));
            let Ok(found) = requests::get(&self.env, client, &read).await else { continue };
            let mut history = self.history.borrow_mut();
            let result = ReadResult {
                since,
                until: self.env.now(),
                ids: history.identify_writes(key, &found.values),
                responses: found.responses,
                copies: 1,
                by: client.node_id(),
                is_sloppy: found.is_sloppy,
                is_hedged: found.is_hedged,
            };
            history.check_read(key, &result);
        }
    }
}
