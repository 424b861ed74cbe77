//! Paths of release 57a38a05, by the public module that exports them.
//!
//! Enums are exported again instead of aliased, so that `use Old::Variant` works.

pub mod daemon {
    use crate::config::Config;
    use crate::rt::preflight::Requirements;
    use std::path::PathBuf;

    #[deprecated(note = "use `read_environment`")]
    pub fn environment() -> impl Iterator<Item = (String, String)> {
        crate::daemon::read_environment()
    }
    #[deprecated(note = "use `derive_requirements`")]
    pub fn requirements(config: &Config, data_dir: PathBuf) -> Requirements {
        crate::daemon::derive_requirements(config, data_dir)
    }
}

pub mod data_dir {
    use crate::data_dir::{CleanShutdown, DataDirOptions, FileError};

    pub use crate::data_dir::FileErrorKind as Wrong;
    #[deprecated(note = "use `CleanShutdown`")]
    pub type CleanEnd = CleanShutdown;
    #[deprecated(note = "use `FileError`")]
    pub type Flaw = FileError;
    #[deprecated(note = "use `DataDirOptions`")]
    pub type Wanted = DataDirOptions;
}

pub mod node {
    use crate::node::state_file::CLUSTER_VIEW;
    use crate::node::{AdminResult, CoordinatedRequest, HintDelivery, ShardRequest};
    use coronet_lsm::env::Env;
    use std::path::Path;

    pub use crate::node::ConnKind as Door;
    #[deprecated(note = "use `CoordinatedRequest`")]
    pub type Coordinate = CoordinatedRequest;
    #[deprecated(note = "use `HintDelivery`")]
    pub type Handoff = HintDelivery;
    #[deprecated(note = "use `ShardRequest`")]
    pub type ShardAsk = ShardRequest;
    #[deprecated(note = "use `AdminResult`")]
    pub type Outcome = AdminResult;
    #[deprecated(note = "use `read_stored_cluster`")]
    pub async fn read_cluster_view<E: Env>(
        env: &E,
        dir: &Path,
    ) -> std::io::Result<Option<Vec<u8>>> {
        CLUSTER_VIEW.read(env, dir).await
    }
}

pub mod node_shard {

    pub use crate::node::BlindWrites;
}

pub mod rt_check {
    use crate::rt::preflight::{MIN_FREE_BYTES, StartResources};

    pub use crate::rt::preflight::DirLock;
    pub use crate::rt::preflight::Finding;
    pub use crate::rt::preflight::Requirements;
    pub use crate::rt::preflight::StartError;
    #[deprecated(note = "use `rt::preflight::MIN_FREE_BYTES`")]
    pub const FREE_BYTES: u64 = MIN_FREE_BYTES;
    #[deprecated(note = "use `rt::preflight::StartResources`")]
    pub type Prepared = StartResources;
    #[deprecated(note = "use `rt::preflight::check_all`")]
    pub fn doctor(requirements: &Requirements) -> Vec<Finding> {
        crate::rt::preflight::check_all(requirements)
    }
    #[deprecated(note = "use `rt::preflight::count_required_files`")]
    pub fn open_files(connections: u64, data_cores: usize) -> u64 {
        crate::rt::preflight::count_required_files(connections, data_cores)
    }
    #[deprecated(note = "use `rt::preflight::prepare_start`")]
    pub fn prepare(requirements: &Requirements) -> Result<StartResources, StartError> {
        crate::rt::preflight::prepare_start(requirements)
    }
}

pub mod rt_xcore {
    use crate::rt::mesh::{Doorbell, MeshPort};

    #[deprecated(note = "use `rt::mesh::Doorbell`")]
    pub type Bell = Doorbell;
    #[deprecated(note = "use `rt::mesh::MeshPort`")]
    pub type MeshEnd<M> = MeshPort<M>;
    #[deprecated(note = "use `rt::mesh::create_mesh`")]
    pub fn mesh<M: Send>(cores: usize) -> std::io::Result<Vec<MeshPort<M>>> {
        crate::rt::mesh::create_mesh(cores)
    }
}
