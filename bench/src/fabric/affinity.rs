//! Pins the client and the server to half of the CPUs each. Otherwise threads migrate during a measurement,
//! which penalizes the fabric because it has one more thread than the baseline.

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::FabricBenchError;

pub(super) struct Affinity {
    client: CpuSet,
    server: CpuSet,
}

impl Affinity {
    /// Splits the CPUs available to this process. A single CPU is shared.
    pub(super) fn halves() -> Result<Self, FabricBenchError> {
        let all = sched_getaffinity(None).map_err(failed)?;
        let usable: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|cpu| all.is_set(*cpu)).collect();
        let (client, server) = usable.split_at(usable.len() / 2);
        if client.is_empty() {
            return Ok(Self { client: all, server: all });
        }
        Ok(Self { client: set_of(client), server: set_of(server) })
    }

    /// Pins the calling thread to the client's CPUs. New threads and processes inherit the affinity.
    pub(super) fn pin_client(&self) -> Result<(), FabricBenchError> {
        sched_setaffinity(None, &self.client).map_err(failed)
    }

    pub(super) fn pin_server(&self) -> Result<(), FabricBenchError> {
        sched_setaffinity(None, &self.server).map_err(failed)
    }
}

fn set_of(cpus: &[usize]) -> CpuSet {
    let mut set = CpuSet::new();
    for cpu in cpus.iter() {
        set.set(*cpu);
    }
    set
}

fn failed(error: rustix::io::Errno) -> FabricBenchError {
    FabricBenchError::Affinity(error.into())
}
