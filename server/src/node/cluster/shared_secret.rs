//! Gives all nodes the same secret for masking keys: each sends its own to those that it connects
//! to, and keeps the oldest that it hears of.

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_peer::PeerMessage;
use coronet_ring::gossip::mask_secret::MaskSecret;
use coronet_ring::{CoreId, NodeId};

use super::peers::PeerLinks;
use crate::node::state_file::{MASK_SECRET, encode_mask_secret};
use crate::node::{CoreMessage, NodeEnv};

pub(super) struct SharedSecret<E: NodeEnv> {
    env: E,
    data_dir: PathBuf,
    data_cores: u16,
    /// `None` until the shell provides one.
    secret: Option<MaskSecret>,
    /// What the last save has tried to store. After a failure the next start tries again.
    saved: Option<MaskSecret>,
    is_saving: Rc<Cell<bool>>,
}

impl<E: NodeEnv> SharedSecret<E> {
    pub fn new(env: E, data_dir: PathBuf, data_cores: u16) -> Self {
        SharedSecret {
            env,
            data_dir,
            data_cores,
            secret: None,
            saved: None,
            is_saving: Rc::default(),
        }
    }

    pub fn start(&mut self, secret: MaskSecret, is_stored: bool) {
        (self.secret, self.saved) = (Some(secret), is_stored.then_some(secret));
    }

    pub fn get(&self) -> MaskSecret {
        self.secret.unwrap_or_default()
    }

    pub fn on_connected(&self, node: NodeId, links: &mut PeerLinks) {
        if let Some(secret) = self.secret {
            links.send(node, &PeerMessage::MaskSecret(secret));
        }
    }

    pub fn on_heard(&mut self, heard: MaskSecret, links: &mut PeerLinks) {
        if self.secret.is_some_and(|own| heard < own) {
            self.secret = Some(heard);
            for core in (0..self.data_cores).map(CoreId) {
                self.env.send(core, CoreMessage::MaskSecret(heard));
            }
            let connected: Vec<_> = links.connected_nodes().collect();
            connected.into_iter().for_each(|node| self.on_connected(node, links));
        }
    }

    pub fn tick(&mut self) {
        if self.secret == self.saved || self.is_saving.replace(true) {
            return;
        }
        self.saved = self.secret;
        let content = encode_mask_secret(self.get());
        let (env, dir, is_saving) =
            (self.env.clone(), self.data_dir.clone(), Rc::clone(&self.is_saving));
        self.env.spawn(TaskClass::Background, async move {
            if let Err(error) = MASK_SECRET.write(&env, &dir, &content).await {
                env.log(&format!(
                    "cannot store the secret that masks keys: {error}; after a restart `coronet \
                     debug find-key` may not find the keys in this log; check the disk"
                ));
            }
            is_saving.set(false);
        });
    }
}
