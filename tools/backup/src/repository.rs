//! The repository: sealed files in a directory or under a prefix of an S3 bucket.

use std::collections::BTreeMap;
use std::sync::Arc;

use coronet_net::codec::is_valid_checkpoint_name;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, PutMode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, ChunkId, StoredCatalog, StoredFile};
use super::cipher::Cipher;
use super::clutter::{has_only_clutter, is_clutter};
use super::store::{RetryPolicy, Store};
use super::store_failure::{StoreFailure, mark_in_doubt};
use super::{BackupError, Result};

pub(super) const FORMAT_VERSION: u32 = 1;
pub(super) const HEADER_PATH: &str = "repository.json";
/// The header stores the chunk id of this text, which distinguishes a wrong key from damage.
const KEY_CHECK: &[u8] = b"key check";
/// Clocks that are right differ by less than a minute.
const MAX_CLOCK_SKEW_MICROS: u64 = 60_000_000;

/// The only file without a seal.
#[derive(Serialize, Deserialize)]
struct Header {
    format: u32,
    id: String,
    /// `None` without encryption.
    key_check: Option<ChunkId>,
}

impl Header {
    /// Reads `format` first, because another format may have other members.
    fn decode(bytes: &[u8], location: &Location) -> Result<Self> {
        let damaged = |_| BackupError::Damaged(HEADER_PATH.to_owned());
        let members: serde_json::Value = serde_json::from_slice(bytes).map_err(damaged)?;
        let foreign = || BackupError::NotEmpty(location.name.clone());
        match u32::deserialize(members.get("format").ok_or_else(foreign)?).map_err(damaged)? {
            FORMAT_VERSION => Header::deserialize(members).map_err(damaged),
            other => Err(BackupError::Format(other)),
        }
    }
}

pub struct Location {
    /// The path or URL, for messages.
    pub name: String,
    pub store: Arc<dyn ObjectStore>,
    /// The content of the key file.
    pub secret: Option<Vec<u8>>,
}

#[derive(Clone)]
pub struct Repository {
    id: String,
    store: Arc<Store>,
    cipher: Arc<Cipher>,
}

impl Repository {
    /// Leaves retries and timeouts to the store of the location.
    pub async fn open(location: &Location) -> Result<Self> {
        Self::read_header(location, Store::new(&location.store, None)).await
    }

    pub async fn open_with(location: &Location, policy: RetryPolicy) -> Result<Self> {
        Self::read_header(location, Store::new(&location.store, Some(policy))).await
    }

    async fn read_header(location: &Location, store: Arc<Store>) -> Result<Self> {
        let bytes = store.read_file(HEADER_PATH).await?;
        let bytes = bytes.ok_or_else(|| BackupError::NoRepository(location.name.clone()))?;
        let header = Header::decode(&bytes, location)?;
        let cipher = Arc::new(Cipher::new(&header.id, location.secret.as_deref())?);
        match header.key_check {
            None if location.secret.is_some() => Err(BackupError::NotEncrypted),
            Some(check) if check != cipher.name_chunk(KEY_CHECK) => Err(BackupError::WrongKey),
            _ => Ok(Repository { id: header.id, store, cipher }),
        }
    }

    /// `random` becomes the id of a new repository.
    pub async fn open_or_create(location: &Location, random: u64) -> Result<Self> {
        Self::ensure_header(location, Store::new(&location.store, None), random).await
    }

    pub async fn open_or_create_with(
        location: &Location,
        random: u64,
        policy: RetryPolicy,
    ) -> Result<Self> {
        Self::ensure_header(location, Store::new(&location.store, Some(policy)), random).await
    }

    async fn ensure_header(location: &Location, store: Arc<Store>, random: u64) -> Result<Self> {
        match Self::read_header(location, Arc::clone(&store)).await {
            Err(BackupError::NoRepository(_)) => {}
            opened => return opened,
        }
        if !has_only_clutter(&store).await? {
            return Err(BackupError::NotEmpty(location.name.clone()));
        }
        let id = format!("{random:016x}");
        let cipher = Cipher::new(&id, location.secret.as_deref())?;
        let key_check = location.secret.as_ref().map(|_| cipher.name_chunk(KEY_CHECK));
        let header = encode_json(&Header { format: FORMAT_VERSION, id, key_check });
        match store.write_file(HEADER_PATH, header, PutMode::Create).await {
            // Another command has created the repository meanwhile.
            Err(object_store::Error::AlreadyExists { .. }) => {}
            written => written?,
        }
        Self::read_header(location, store).await
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    pub(super) async fn read_file(&self, path: &str) -> Result<Vec<u8>> {
        let sealed = self.store.read_file(path).await?;
        let sealed = sealed.ok_or_else(|| BackupError::Missing(path.to_owned()))?;
        self.cipher.unseal_file(path, sealed).ok_or_else(|| BackupError::Damaged(path.to_owned()))
    }

    async fn read_json<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        serde_json::from_slice(&self.read_file(path).await?).map_err(|_| BackupError::NEWER_FILE)
    }

    /// The file appears atomically and is durable on return.
    pub(super) async fn write_file(&self, path: &str, bytes: Vec<u8>, mode: PutMode) -> Result<()> {
        let sealed = self.cipher.seal_file(path, bytes)?;
        Ok(self.store.write_file(path, sealed, mode).await?)
    }

    /// The files below a directory, sorted by path.
    pub(super) async fn list_files(&self, dir: &str) -> Result<Vec<ObjectMeta>> {
        let mut files = self.store.list_files(&dir.into(), usize::MAX, Some).await?;
        files.sort_by(|a, b| a.location.cmp(&b.location));
        Ok(files)
    }

    pub(super) async fn delete_files(&self, paths: Vec<Path>) -> Result<()> {
        Ok(self.store.delete_files(&paths).await?)
    }

    pub(super) fn name_chunk(&self, content: &[u8]) -> ChunkId {
        self.cipher.name_chunk(content)
    }

    pub(super) async fn read_chunk(&self, id: ChunkId) -> Result<Vec<u8>> {
        self.read_file(&format_chunk_path(id)).await
    }

    pub(super) fn seal_bytes(&self) -> usize {
        self.cipher.seal_bytes()
    }

    /// With the size of each file, which includes the seal.
    pub(super) async fn list_chunks(&self) -> Result<BTreeMap<ChunkId, u64>> {
        let select = |file: ObjectMeta| {
            let id = ChunkId::try_from(to_file_name(&file)).ok()?;
            (file.location.as_ref() == format_chunk_path(id)).then_some((id, file.size))
        };
        let chunks = self.store.list_files(&"chunks".into(), usize::MAX, select).await?;
        Ok(chunks.into_iter().collect())
    }

    pub(super) async fn read_engine_files(&self, list: ChunkId) -> Result<Vec<StoredFile>> {
        self.read_json(&format_chunk_path(list)).await
    }

    pub async fn list_backup_names(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for file in self.list_files("backups").await? {
            if !is_clutter(&file.location) || self.is_catalog(&file).await? {
                names.push(to_file_name(&file));
            }
        }
        Ok(names)
    }

    /// A backup may have a name like `Thumbs.db`; only the seal tells it from clutter.
    async fn is_catalog(&self, file: &ObjectMeta) -> Result<bool> {
        if !is_valid_checkpoint_name(&to_file_name(file)) {
            return Ok(false);
        }
        match self.read_file(file.location.as_ref()).await {
            Err(BackupError::Damaged(_) | BackupError::Missing(_)) => Ok(false),
            read => read.map(|_| true),
        }
    }

    pub async fn read_catalog(&self, name: &str) -> Result<Catalog> {
        Ok(self.read_stored_catalog(name).await?.catalog)
    }

    pub(super) async fn read_stored_catalog(&self, name: &str) -> Result<StoredCatalog> {
        match self.read_json(&format_catalog_path(name)).await {
            Err(BackupError::Missing(_)) => Err(BackupError::Unknown(format!("backup {name}"))),
            read => read,
        }
    }

    /// All backups, in the order of their creation.
    pub async fn read_catalogs(&self) -> Result<Vec<Catalog>> {
        Ok(self.read_stored_catalogs().await?.into_iter().map(|stored| stored.catalog).collect())
    }

    /// A backup whose place in that order is unknown. Only their times order the backups of older
    /// releases, and this one's is in the future.
    pub async fn find_misdated_backup(&self, now_micros: u64) -> Result<Option<Catalog>> {
        let mut catalogs = self.read_stored_catalogs().await?;
        catalogs.retain(|stored| stored.order.is_none());
        let limit = now_micros.saturating_add(MAX_CLOCK_SKEW_MICROS);
        let last = catalogs.pop().map(|stored| stored.catalog);
        Ok(last.filter(|last| last.started_micros > limit && !catalogs.is_empty()))
    }

    pub(super) async fn read_stored_catalogs(&self) -> Result<Vec<StoredCatalog>> {
        let mut catalogs = Vec::new();
        for name in self.list_backup_names().await? {
            match self.read_json(&format_catalog_path(&name)).await {
                // Another command has removed the backup since the listing.
                Err(BackupError::Missing(_)) => {}
                catalog => catalogs.push(catalog?),
            }
        }
        catalogs.sort_by_key(StoredCatalog::order);
        Ok(catalogs)
    }

    pub(super) async fn write_catalog(&self, stored: &StoredCatalog) -> Result<()> {
        let path = format_catalog_path(&stored.catalog.name);
        match self.write_file(&path, encode_json(stored), PutMode::Create).await {
            Err(BackupError::Store(error))
                if StoreFailure::of(&error) == StoreFailure::Temporary =>
            {
                Err(mark_in_doubt(error).into())
            }
            written => written,
        }
    }
}

/// The first byte of the id selects one of 256 directories.
pub(super) fn format_chunk_path(id: ChunkId) -> String {
    format!("chunks/{:02x}/{id}", id.0 >> 120)
}

pub(super) fn format_catalog_path(name: &str) -> String {
    format!("backups/{name}")
}

pub(super) fn encode_json(value: &impl Serialize) -> Vec<u8> {
    // Strings and numbers can always be encoded.
    serde_json::to_vec(value).unwrap_or_default()
}

pub(super) fn to_file_name(file: &ObjectMeta) -> String {
    file.location.filename().unwrap_or_default().to_owned()
}
