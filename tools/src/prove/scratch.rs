//! The keyspace of one run.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, SystemTime};

use coronet_net::codec::KeyspaceInfo;
use coronet_relay::SCRATCH_PREFIX;
use coronet_ring::KeyspaceId;

use super::block_on;
use crate::common::exit::CliError;
use crate::common::login::Login;
use crate::common::print_progress;

const MAX_DROP_RETRIES: usize = 4;
const DROP_RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Requests name a keyspace by the hash of its name, so the hash has to be new.
pub fn choose_name(existing: &[KeyspaceInfo]) -> String {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let date = now.split('T').next().unwrap_or_default();
    loop {
        let name = format!("{SCRATCH_PREFIX}{date}-{:08x}", RandomState::new().hash_one(0) as u32);
        if existing.iter().all(|keyspace| keyspace.id != KeyspaceId::of(&name)) {
            return name;
        }
    }
}

/// Is also removed by a panic.
pub struct ScratchKeyspace {
    addresses: String,
    name: String,
    may_exist: bool,
}

impl ScratchKeyspace {
    pub fn create(addresses: &str, name: &str) -> Result<ScratchKeyspace, CliError> {
        let mut keyspace =
            ScratchKeyspace { addresses: addresses.into(), name: name.into(), may_exist: false };
        block_on(async {
            let client = Login::current().client_builder().connect(addresses).await?;
            let created = client.create_keyspace(name, &[]).await;
            keyspace.may_exist = created.as_ref().err().is_none_or(|it| it.possibly_applied());
            Ok(created?)
        })?;
        print_progress(&format!("created the keyspace {name}"));
        Ok(keyspace)
    }

    pub fn remove(mut self) -> Result<(), CliError> {
        self.drop_on_nodes()
    }

    fn drop_on_nodes(&mut self) -> Result<(), CliError> {
        if !std::mem::take(&mut self.may_exist) {
            return Ok(());
        }
        let name = &self.name;
        let send_drop = async || {
            let client = Login::current().client_builder().connect(self.addresses.as_str()).await?;
            Ok(client.drop_keyspace(name).await?)
        };
        let mut retries = 0..MAX_DROP_RETRIES;
        while let Err(error) = block_on(send_drop()) {
            if retries.next().is_none() {
                let advice = format!("run `coronet keyspace drop {name} --yes`");
                let text = format!("cannot remove the keyspace ({error}): {advice}");
                return Err(CliError::new(error.exit, text));
            }
            std::thread::sleep(DROP_RETRY_PAUSE);
        }
        print_progress(&format!("removed the keyspace {name}"));
        Ok(())
    }
}

impl Drop for ScratchKeyspace {
    fn drop(&mut self) {
        if let Err(error) = self.drop_on_nodes() {
            print_progress(&format!("coronet: {error}"));
        }
    }
}
