//! Divides the memory of a host between its nodes and the processes of a job.

use std::fmt::Debug;

use rustix::process::{Resource, getrlimit};
use scifs_control::options::Options;
use scios::limits::{MEMFD_START, SEGMENT_BYTES_MAX};
use scios::memory::MachineMemory;
use serde::{Deserialize, Serialize};

/// A program whose processes may grow to a size that is known in advance, such as a JVM. A node gives way to
/// other processes, but only as fast as it can move pages, so it must leave that memory free from the start.
pub trait Tenant: Debug + Send + Sync {
    /// Returns the largest `memory=` for each node of a machine with so many ranks and nodes. An error has the
    /// form "problem; remedy".
    fn node_bytes_max(&self, machine: MachineMemory, ranks: u32) -> Result<u64, String>;
}

/// What a node would get on its host.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct NodeMemory {
    machine: MachineMemory,
    bytes: u64,
}

impl NodeMemory {
    /// Applies the lists of mount options to this machine.
    pub(crate) fn resolve(options: &[String]) -> Result<Self, String> {
        let bytes = Options::load(options, None).map_err(|error| error.to_string())?.memory_bytes;
        Ok(Self { machine: MachineMemory::read().map_err(|error| error.to_string())?, bytes })
    }

    /// Returns the option that makes the node small enough for the tenant, unless it already is.
    pub(crate) fn yield_to(self, tenant: &dyn Tenant, ranks: u32) -> Result<Option<String>, String> {
        let bytes_max = tenant.node_bytes_max(self.machine, ranks)?;
        Ok((bytes_max < self.bytes).then(|| format!("memory={bytes_max}")))
    }
}

/// Checks that the hard limit on the size of files lets a node start. The kernel applies that limit to the sparse
/// memfds in which a node keeps its pages. An error has the form "problem; remedy".
pub fn check_file_size_limit() -> Result<(), String> {
    match getrlimit(Resource::Fsize).maximum {
        Some(limit) if limit < MEMFD_START + SEGMENT_BYTES_MAX => Err(format!(
            "a node keeps its pages in sparse files of {} TiB, which exceed the hard limit of `ulimit -f`; have root \
             remove fsize from /etc/security/limits.conf, or, except for scifs spread, set only the soft limit with \
             `ulimit -S -f`",
            SEGMENT_BYTES_MAX >> 40
        )),
        _ => Ok(()),
    }
}

/// Returns the lists with a `memory=` that suits every machine, for a use that does not depend on the size.
pub(crate) fn with_any_size(options: &[String]) -> Vec<String> {
    [options, &["memory=50%".into()]].concat()
}
