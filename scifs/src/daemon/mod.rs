//! Assembles the SciFS services into a running node: a [`Mount`], or a [`Donor`] if nothing is mounted.

mod checkpointer;
mod cluster_link;
pub mod control;
mod damage;
pub mod departure;
mod donor;
mod drain;
mod hooks;
mod incarnation;
pub mod monitor;
mod rejoin;
mod resize;
mod roster;
mod shutdown;
mod spill_dir;
mod startup;
mod state_dir;
pub mod suspender;
mod transport;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use scifs_control::options::{FastPathUsers, StateConfig};
use scifs_control::reports::status::MountStatus;
use scios::node::{Node, NodeConfig, NodeError};
use thiserror::Error;

use self::hooks::{ServiceConfig, StartFrontend};
use crate::fuse::{FuseConfig, FuseService, KernelMountOptions, MountError, Session};
use crate::namespace::{Consistency, Rollback};

pub use departure::{Departure, StopReason};
pub use donor::Donor;
pub use resize::ResizeError;
pub use spill_dir::SpillError;
pub use startup::Startup;
pub use state_dir::StateError;

/// The configuration of a mounted node.
#[derive(Clone, Debug)]
pub struct MountConfig {
    pub node: NodeConfig,
    /// `memory=` was given.
    pub is_memory_chosen: bool,
    pub state: Option<StateConfig>,
    pub spill_dir: Option<PathBuf>,
    pub mountpoint: PathBuf,
    pub kernel_options: KernelMountOptions,
    pub fast_path_users: FastPathUsers,
    /// The number of FUSE worker threads, or 0 for the default.
    pub workers: usize,
    /// The consistency model of new files in directories that set none.
    pub consistency: Consistency,
    /// The number of replicas of new files in directories that set none.
    pub replicas: u8,
    /// The kind of rollback of new files in directories that set none.
    pub rollback: Rollback,
    pub is_caching: bool,
    /// How often changes to replicated files are flushed in the background.
    pub replicate_interval: Duration,
}

#[derive(Debug, Error)]
pub enum StartError {
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Spill(#[from] SpillError),
    #[error("cannot start the file system services: {0}")]
    Services(String),
}

const WORKERS_DEFAULT: usize = 4;

/// A node with a mounted file system. Dropping it unmounts, and looks like a crash to its peers unless it has
/// left first.
#[derive(Debug)]
pub struct Mount {
    mountpoint: PathBuf,
    session: Session,
    fuse: Arc<FuseService>,
    donor: Donor,
}

impl Mount {
    /// Joins or creates the cluster and mounts. The file system is ready when this returns.
    pub fn start(config: MountConfig, startup: &Arc<Startup>) -> Result<Self, StartError> {
        let workers = if config.workers == 0 { WORKERS_DEFAULT } else { config.workers.max(2) };
        let fuse_config = FuseConfig {
            consistency: config.consistency,
            replicas: config.replicas,
            rollback: config.rollback,
            is_caching: config.is_caching,
            workers,
            fault_threads: config.node.lanes.into(),
            default_memory_bytes: (!config.is_memory_chosen).then_some(config.node.memory_bytes),
        };
        if let Some(state) = &config.state {
            state_dir::check_outside(&state.dir, &config.mountpoint)?;
        }

        // The first incarnation starts the file system layer, because its pager needs the page cache.
        let (started_tx, started_rx) = crossbeam_channel::bounded(1);
        let start_frontend: StartFrontend = Box::new(move |node, gateway| {
            let fuse = FuseService::start(fuse_config, node, gateway).map_err(|error| error.to_string())?;
            let fuse = Arc::new(fuse);
            let _ = started_tx.try_send(Arc::clone(&fuse));
            Ok(fuse)
        });
        let services = ServiceConfig { replicate_interval: config.replicate_interval, start_frontend };
        let donor =
            Donor::start_with(config.node, config.state, config.spill_dir.as_deref(), services, startup)?;
        let fuse = started_rx.try_recv().map_err(|_| StartError::Services("service not started".into()))?;

        let registry = donor.node().registry();
        let session =
            fuse.mount(&config.mountpoint, &config.kernel_options, config.fast_path_users, registry)?;
        Ok(Self { mountpoint: config.mountpoint, session, fuse, donor })
    }

    pub fn node(&self) -> &Arc<Node> {
        self.donor.node()
    }

    pub fn donor(&self) -> &Donor {
        &self.donor
    }

    /// Returns the end of the lease under which the mount serves requests. It is zero during a rejoin.
    /// A new lease ends the suspension, so the mappings of earlier incarnations must have been revoked by then.
    pub fn lease_until(&self) -> scios::Nanos {
        self.donor.lease_until()
    }

    /// See [`FuseService::guard_descriptors`].
    pub fn guard_descriptors(&self) -> Option<[std::os::fd::BorrowedFd<'_>; 2]> {
        self.fuse.guard_descriptors()
    }

    pub fn mountpoint(&self) -> &Path {
        &self.mountpoint
    }

    /// Blocks until the file system is unmounted, by this process or another.
    pub fn wait(&self) {
        self.session.wait();
    }

    /// Detaches the mount, even if it is in use.
    pub fn unmount(&self) -> Result<(), MountError> {
        self.session.unmount()
    }

    pub fn status(&self) -> MountStatus {
        MountStatus { mountpoint: self.mountpoint.clone(), files: self.fuse.status() }
    }
}
