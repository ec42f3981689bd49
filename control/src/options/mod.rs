//! Node and mount options, from `-o` arguments and the configuration file.
//!
//! - The command line overrides the file, which overrides the defaults. Within one source the last value
//!   wins, because mount(8) appends `-o` options to those from fstab.
//! - `join=` may be repeated. Members on the command line replace the file's entire list.
//! - Escape a comma or backslash in a value as `\,` or `\\`. Double quotes also protect commas.
//! - Relative paths in the file are resolved against the file's directory.

mod address;
mod config;
mod error;
mod list;
mod mount;
mod table;

use std::path::{Path, PathBuf};
use std::time::Duration;

use scios::auth::Secret;
use scios::memory::MachineMemory;
use scios::node::{FabricKind, FoundingConfig, NodeConfig};
use scios::verbs::rdma::RdmaOptions;

pub use address::{AddressError, DEFAULT_PORT, HostPort};
pub use error::OptionsError;
pub use mount::{Access, FastPathUsers, MountOptions, UserIds};

use crate::files::{Consistency, Rollback};
pub use crate::size::{Amount, Size, SizeError};

use list::Entry;
use scios::limits::JOIN_ADDRESSES_MAX;

pub const REPLICATE_INTERVAL_DEFAULT: Duration = Duration::from_secs(1);

/// The options `state=` and `checkpoint_s=`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateConfig {
    pub dir: PathBuf,
    /// The time between periodic checkpoints, if there are any.
    pub interval: Option<Duration>,
}

/// The validated settings of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The node name. By default it is derived from the host name and PID.
    pub name: Option<String>,
    /// The listen address. A standalone node defaults to `127.0.0.1:7000`, or another port if that is in use.
    pub listen: Option<HostPort>,
    /// Members to join, in order. If empty, the node creates a new cluster.
    pub join: Vec<HostPort>,
    /// Dead machines, for which the node does not wait before it creates a cluster.
    pub found_without: Vec<HostPort>,
    /// The node uses the cluster, and contributes nothing to it.
    pub is_client: bool,
    pub fabric: FabricKind,
    /// `fabric=` was given, or `encrypt=on`, which only TCP offers.
    pub is_fabric_chosen: bool,
    pub rdma: RdmaOptions,
    /// The connections for pages to each member.
    pub lanes: u8,
    pub encrypts_pages: bool,
    /// The frame budget, validated against the host's memory.
    pub memory_bytes: u64,
    /// `memory=` was given.
    pub is_memory_chosen: bool,
    /// The directory for the pages that fit in no node's memory.
    pub spill_dir: Option<PathBuf>,
    pub secret: Option<PathBuf>,
    /// The consistency model of new files in directories that set none.
    pub consistency: Consistency,
    /// The number of replicas of new files in directories that set none.
    pub replicas: u8,
    /// The kind of rollback of new files in directories that set none.
    pub rollback: Rollback,
    /// The obsolete option `inotify=` was given, which only causes a warning.
    pub wants_inotify: bool,
    /// Whether the node may cache names and attributes.
    pub is_caching: bool,
    /// How often changes to replicated files are flushed in the background.
    pub replicate_interval: Duration,
    pub state: Option<StateConfig>,
    pub spin_us: u64,
    /// Whether the threads that move pages get real-time priority, where that is permitted.
    pub is_realtime: bool,
    pub failure_timeout_ms: u64,
    pub voters: usize,
    /// The address of the Prometheus endpoint, which is disabled by default.
    pub metrics: Option<HostPort>,
    pub mount: MountOptions,
}

/// The same default as tmpfs: the host stays usable when the file system is full.
const MEMORY_DEFAULT: &str = "50%";

impl Options {
    /// Returns the settings that concern the transport and the membership.
    pub fn node_config(&self, name: String, secret: Secret) -> NodeConfig {
        NodeConfig {
            name,
            listen: self.listen.as_ref().map(ToString::to_string),
            join: self.join.iter().map(ToString::to_string).collect(),
            founding: FoundingConfig {
                dead: self.found_without.iter().map(ToString::to_string).collect(),
                ..FoundingConfig::default()
            },
            fabric: self.fabric,
            rdma: self.rdma.clone(),
            memory_bytes: self.memory_bytes,
            secret: Some(secret),
            spin_us: self.spin_us,
            lanes: self.lanes,
            encrypts_lanes: self.encrypts_pages,
            failure_timeout: Duration::from_millis(self.failure_timeout_ms),
            voters_max: u8::try_from(self.voters).unwrap_or(u8::MAX),
            is_persistent: self.state.is_some(),
            is_client: self.is_client,
        }
    }

    /// Loads settings from the `-o` arguments, the mount source and the file named by `config=`.
    pub fn load(lists: &[impl AsRef<str>], source: Option<&str>) -> Result<Self, OptionsError> {
        let entries = list::split_all(lists)?;
        let file = match config::find_path(&entries) {
            Some(path) => config::read(&path)?,
            None => Vec::new(),
        };
        let current_dir = std::env::current_dir().map_err(OptionsError::CurrentDir)?;
        let machine = MachineMemory::read()?;
        Self::from_entries(file, entries, source, &current_dir, machine)
    }

    fn from_entries(
        file: Vec<Entry>,
        command_line: Vec<Entry>,
        source: Option<&str>,
        current_dir: &Path,
        machine: MachineMemory,
    ) -> Result<Self, OptionsError> {
        let mut builder = OptionsBuilder::new(current_dir)?;
        if let Some(path) = config::find_path(&command_line) {
            let path = current_dir.join(path);
            let mut in_file = OptionsBuilder { base: path.parent().unwrap_or(current_dir).into(), ..builder };
            for entry in file {
                in_file.apply(&entry).map_err(|source| OptionsError::InFile {
                    path: path.clone(),
                    source: Box::new(source),
                })?;
            }
            builder = OptionsBuilder { base: current_dir.into(), ..in_file };
        }
        let from_file = std::mem::take(&mut builder.options.join);
        if let Some(member) = source.map(source_member).transpose()?.flatten() {
            builder.options.join.push(member);
        }
        for entry in command_line {
            builder.apply(&entry)?;
        }
        if builder.options.join.is_empty() {
            builder.options.join = from_file;
        }
        builder.finish(machine)
    }
}

/// Parses the mount source as a member to join. Returns `None` for `scifs`, `none` or an empty source.
pub fn source_member(source: &str) -> Result<Option<HostPort>, OptionsError> {
    // mount(8) turns the source `scifs` into an absolute path if the working directory contains that name.
    let name = if source.starts_with('/') { source.rsplit('/').next().unwrap_or(source) } else { source };
    if source.is_empty() || matches!(name, "none" | "scifs") {
        return Ok(None);
    }
    HostPort::parse_join(source).map(Some).map_err(OptionsError::Source)
}

/// Returns the default busy-polling time.
///
/// Polling takes CPU time from applications, so it is disabled on a single CPU. Two are enough, because the
/// TCP receive thread backs off when other threads need its CPU.
fn spin_us_default() -> u64 {
    match std::thread::available_parallelism() {
        Ok(cpus) if cpus.get() >= SPIN_CPUS_MIN => SPIN_US_DEFAULT,
        _ => 0,
    }
}

/// Returns the default number of lanes, which leaves half of the CPUs to applications during a transfer.
fn lanes_default() -> u8 {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    (cpus / 2).clamp(1, LANES_DEFAULT_MAX) as u8
}

const LANES_DEFAULT_MAX: usize = 8;

const CHECKPOINT_S_DEFAULT: u64 = 300;

const SPIN_CPUS_MIN: usize = 2;
const SPIN_US_DEFAULT: u64 = 200;

/// Accumulates options as they are applied.
struct OptionsBuilder {
    options: Options,
    memory: Size,
    state_dir: Option<PathBuf>,
    checkpoint_s: Option<u64>,
    encrypt: Option<bool>,
    /// The directory against which relative paths are resolved.
    base: PathBuf,
}

impl OptionsBuilder {
    fn new(base: &Path) -> Result<Self, OptionsError> {
        let options = Options {
            name: None,
            listen: None,
            join: Vec::new(),
            found_without: Vec::new(),
            is_client: false,
            fabric: FabricKind::Tcp,
            is_fabric_chosen: false,
            rdma: RdmaOptions::default(),
            lanes: lanes_default(),
            encrypts_pages: true,
            memory_bytes: 0,
            is_memory_chosen: false,
            spill_dir: None,
            secret: None,
            consistency: Consistency::Strict,
            replicas: 1,
            rollback: Rollback::Pages,
            wants_inotify: false,
            is_caching: true,
            replicate_interval: REPLICATE_INTERVAL_DEFAULT,
            state: None,
            spin_us: spin_us_default(),
            is_realtime: true,
            failure_timeout_ms: 10_000,
            voters: 3,
            metrics: None,
            mount: MountOptions::default(),
        };
        Ok(Self {
            options,
            memory: Size::parse(MEMORY_DEFAULT)?,
            state_dir: None,
            checkpoint_s: None,
            encrypt: None,
            base: base.into(),
        })
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), OptionsError> {
        table::apply(self, entry)?;
        if self.options.join.len().max(self.options.found_without.len()) > JOIN_ADDRESSES_MAX {
            return Err(OptionsError::TooManyJoins { max: JOIN_ADDRESSES_MAX });
        }
        Ok(())
    }

    fn finish(mut self, machine: MachineMemory) -> Result<Options, OptionsError> {
        self.options.memory_bytes = self.memory.resolve(machine)?;
        if self.state_dir.is_none() && self.checkpoint_s.is_some() {
            return Err(OptionsError::CheckpointWithoutState);
        }
        if self.options.is_client && self.options.join.is_empty() {
            return Err(OptionsError::ClientWithoutJoin);
        }
        if self.options.is_client && self.state_dir.is_some() {
            return Err(OptionsError::ClientWithState);
        }
        if self.options.fabric == FabricKind::Tcp && self.options.rdma != RdmaOptions::default() {
            return Err(OptionsError::RdmaOverTcp);
        }
        if self.options.mount.map_user.is_some() && self.options.mount.access == Access::AllUsers {
            return Err(OptionsError::MappedUserWithOthers);
        }
        self.options.is_fabric_chosen |= self.encrypt == Some(true);
        let can_encrypt = self.options.fabric == FabricKind::Tcp;
        self.options.encrypts_pages = self.encrypt.unwrap_or(can_encrypt);
        if self.options.encrypts_pages && !can_encrypt {
            return Err(OptionsError::EncryptionOverVerbs);
        }
        let seconds = self.checkpoint_s.unwrap_or(CHECKPOINT_S_DEFAULT);
        let interval = (seconds > 0).then(|| Duration::from_secs(seconds));
        self.options.state = self.state_dir.map(|dir| StateConfig { dir, interval });
        Ok(self.options)
    }
}

#[cfg(test)]
mod tests;
