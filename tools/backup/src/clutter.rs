//! What file systems, file managers and consoles put into a folder that people consider empty.

use object_store::path::Path;

use super::Result;
use super::store::Store;

const NAMES: [&str; 8] = [
    "lost+found",
    "Thumbs.db",
    "desktop.ini",
    "$RECYCLE.BIN",
    "System Volume Information",
    "@eaDir",
    "#recycle",
    "#snapshot",
];

pub(super) fn is_clutter(path: &Path) -> bool {
    path.as_ref().split('/').any(|name| {
        name.is_empty()
            || name.starts_with('.')
            || name.ends_with("_$folder$")
            || NAMES.contains(&name)
    })
}

/// Does not enter folders that are clutter: only root may read `lost+found`.
pub(super) async fn has_only_clutter(store: &Store) -> Result<bool> {
    let top = store.list_top_level().await?;
    if top.objects.iter().any(|file| !is_clutter(&file.location)) {
        return Ok(false);
    }
    for dir in top.common_prefixes.iter().filter(|dir| !is_clutter(dir)) {
        let files = store.list_files(dir, 1, |file| (!is_clutter(&file.location)).then_some(()));
        if !files.await?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}
