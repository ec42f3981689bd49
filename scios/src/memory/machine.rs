//! Determines the memory available to this process: physical memory, capped by its cgroups.

use scios_machine::Gauge;
use serde::{Deserialize, Serialize};

use super::MemoryError;
use crate::limits::BUDGET_BYTES_MIN;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineMemory {
    pub total_bytes: u64,
    /// The lowest cgroup limit that applies to this process, if it is below `total_bytes`.
    pub cgroup_bytes: Option<u64>,
}

impl MachineMemory {
    pub fn read() -> Result<Self, MemoryError> {
        let gauge = Gauge::open().map_err(MemoryError::Machine)?;
        let total_bytes = gauge.read_machine().map_err(MemoryError::Machine)?.limit_bytes;
        Ok(Self { total_bytes, cgroup_bytes: gauge.cgroup_limit_bytes() })
    }

    /// Returns the largest valid memory budget.
    pub fn limit_bytes(&self) -> u64 {
        self.cgroup_bytes.unwrap_or(self.total_bytes)
    }

    /// Validates the value of the `memory=` option.
    pub fn check(&self, requested: u64) -> Result<(), MemoryError> {
        if requested < BUDGET_BYTES_MIN {
            return Err(MemoryError::TooSmall { requested, min: BUDGET_BYTES_MIN });
        }
        let limit = self.limit_bytes();
        if requested <= limit {
            return Ok(());
        }
        let source_name = match self.cgroup_bytes {
            Some(_) => "the control group of this process allows",
            None => "this machine has",
        };
        Err(MemoryError::LargerThanMachine { requested, limit, source_name })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_memory() {
        let machine = MachineMemory::read().unwrap();
        assert!(machine.limit_bytes() >= BUDGET_BYTES_MIN);
        assert!(machine.limit_bytes() <= machine.total_bytes);
    }

    #[test]
    fn an_excessive_budget_is_rejected_with_both_sizes() {
        let machine = MachineMemory { total_bytes: 8 << 30, cgroup_bytes: None };
        assert!(machine.check(8 << 30).is_ok());
        let message = machine.check((8 << 30) + 1).unwrap_err().to_string();
        assert!(message.contains("8589934593") && message.contains("8589934592 bytes"), "{message}");
        let grouped = MachineMemory { cgroup_bytes: Some(1 << 30), ..machine };
        let message = grouped.check(2 << 30).unwrap_err().to_string();
        assert!(message.contains("control group") && message.contains("1073741824"), "{message}");
        assert!(matches!(machine.check(0), Err(MemoryError::TooSmall { .. })));
    }
}
