//! The repository: sealed files in a directory or under a prefix of an S3 bucket.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, ChunkId, StoredFile};
use super::cipher::Cipher;
use super::{BackupError, Result};

pub(super) const FORMAT_VERSION: u32 = 1;
pub(super) const HEADER_PATH: &str = "repository.json";
/// The header stores the chunk id of this text, which distinguishes a wrong key from damage.
const KEY_CHECK: &[u8] = b"key check";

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
    store: Arc<dyn ObjectStore>,
    cipher: Arc<Cipher>,
}

impl Repository {
    pub async fn open(location: &Location) -> Result<Self> {
        let bytes = fetch_bytes(&location.store, HEADER_PATH).await?;
        let bytes = bytes.ok_or_else(|| BackupError::NoRepository(location.name.clone()))?;
        let header = Header::decode(&bytes, location)?;
        let cipher = Arc::new(Cipher::new(&header.id, location.secret.as_deref())?);
        match header.key_check {
            None if location.secret.is_some() => Err(BackupError::NotEncrypted),
            Some(check) if check != cipher.name_chunk(KEY_CHECK) => Err(BackupError::WrongKey),
            _ => Ok(Repository { id: header.id, store: Arc::clone(&location.store), cipher }),
        }
    }

    /// `random` becomes the id of a new repository.
    pub async fn open_or_create(location: &Location, random: u64) -> Result<Self> {
        match Self::open(location).await {
            Err(BackupError::NoRepository(_)) => {}
            opened => return opened,
        }
        if location.store.list(None).try_next().await?.is_some() {
            return Err(BackupError::NotEmpty(location.name.clone()));
        }
        let id = format!("{random:016x}");
        let cipher = Cipher::new(&id, location.secret.as_deref())?;
        let key_check = location.secret.as_ref().map(|_| cipher.name_chunk(KEY_CHECK));
        let header = encode_json(&Header { format: FORMAT_VERSION, id, key_check });
        location.store.put_opts(&HEADER_PATH.into(), header.into(), PutMode::Create.into()).await?;
        Self::open(location).await
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    pub(super) async fn read_file(&self, path: &str) -> Result<Vec<u8>> {
        let sealed = fetch_bytes(&self.store, path).await?;
        let sealed = sealed.ok_or_else(|| BackupError::Missing(path.to_owned()))?;
        self.cipher.unseal_file(path, sealed).ok_or_else(|| BackupError::Damaged(path.to_owned()))
    }

    async fn read_json<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        serde_json::from_slice(&self.read_file(path).await?).map_err(|_| BackupError::NEWER_FILE)
    }

    /// The file appears atomically and is durable on return.
    pub(super) async fn write_file(&self, path: &str, bytes: Vec<u8>, mode: PutMode) -> Result<()> {
        let sealed = self.cipher.seal_file(path, bytes)?;
        self.store.put_opts(&path.into(), sealed.into(), mode.into()).await?;
        Ok(())
    }

    /// The files below a directory, sorted by path.
    pub(super) async fn list_files(&self, dir: &str) -> Result<Vec<ObjectMeta>> {
        let mut files: Vec<_> = self.store.list(Some(&dir.into())).try_collect().await?;
        files.sort_by(|a, b| a.location.cmp(&b.location));
        Ok(files)
    }

    pub(super) async fn delete_files(&self, paths: Vec<Path>) -> Result<()> {
        let mut deletions = self.store.delete_stream(stream::iter(paths).map(Ok).boxed());
        while deletions.try_next().await?.is_some() {}
        Ok(())
    }

    pub(super) fn name_chunk(&self, content: &[u8]) -> ChunkId {
        self.cipher.name_chunk(content)
    }

    pub(super) async fn read_chunk(&self, id: ChunkId) -> Result<Vec<u8>> {
        self.read_file(&format_chunk_path(id)).await
    }

    pub(super) async fn list_chunks(&self) -> Result<BTreeSet<ChunkId>> {
        let mut files = self.store.list(Some(&"chunks".into()));
        let mut chunks = BTreeSet::new();
        while let Some(file) = files.try_next().await? {
            chunks.extend(ChunkId::try_from(to_file_name(&file)));
        }
        Ok(chunks)
    }

    pub(super) async fn read_engine_files(&self, list: ChunkId) -> Result<Vec<StoredFile>> {
        self.read_json(&format_chunk_path(list)).await
    }

    pub async fn list_backup_names(&self) -> Result<Vec<String>> {
        Ok(self.list_files("backups").await?.iter().map(to_file_name).collect())
    }

    pub async fn read_catalog(&self, name: &str) -> Result<Catalog> {
        match self.read_json(&format_catalog_path(name)).await {
            Err(BackupError::Missing(_)) => Err(BackupError::Unknown(format!("backup {name}"))),
            read => read,
        }
    }

    /// All backups, oldest first.
    pub async fn read_catalogs(&self) -> Result<Vec<Catalog>> {
        let mut catalogs = Vec::new();
        for name in self.list_backup_names().await? {
            match self.read_catalog(&name).await {
                // Another command has removed the backup since the listing.
                Err(BackupError::Unknown(_)) => {}
                catalog => catalogs.push(catalog?),
            }
        }
        catalogs.sort_by_key(|catalog| catalog.started_micros);
        Ok(catalogs)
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

async fn fetch_bytes(store: &Arc<dyn ObjectStore>, path: &str) -> Result<Option<Vec<u8>>> {
    match store.get(&path.into()).await {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        file => Ok(Some(file?.bytes().await?.into())),
    }
}
