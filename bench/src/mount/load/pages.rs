//! Page-fault workloads: loads and stores through mappings on both mounts.

use super::{SharedFile, for_reading, for_writing};
use crate::error::{BenchError, io_error};
use crate::mapped::{Access, Mapping};
use crate::sweep::{Measurement, Samples, load_all, store_all, strided};

impl SharedFile<'_> {
    fn first_mapped(&self) -> Result<Mapping, BenchError> {
        Mapping::new(&self.first(&for_writing())?, self.pages, Access::ReadWrite).map_err(io_error("mmap"))
    }

    fn second_mapped(&self, access: Access) -> Result<Mapping, BenchError> {
        let flags = if access == Access::Read { for_reading() } else { for_writing() };
        Mapping::new(&self.second(&flags)?, self.pages, access).map_err(io_error("mmap"))
    }

    fn order(&self) -> impl Iterator<Item = usize> {
        strided(self.pages)
    }

    /// Returns the number of passes over the file.
    fn sweeps(&self) -> u64 {
        (self.repeats / self.pages) as u64
    }
}

/// Times loads on the second node from pages that only the first holds.
pub(super) fn cold_faults(shared: &SharedFile<'_>) -> Result<Measurement, BenchError> {
    let second = shared.second_mapped(Access::Read)?;
    let mut times = Samples::new(shared.repeats);
    load_all(&second, shared.order(), 0, &mut times)?;
    Ok(times.measured())
}

/// Times stores to every page, switching mounts after each pass.
pub(super) fn dirty_migrations(shared: &SharedFile<'_>) -> Result<Measurement, BenchError> {
    let first = shared.first_mapped()?;
    let second = shared.second_mapped(Access::ReadWrite)?;
    let mut times = Samples::new(shared.repeats);
    // Untimed: the pages are still local in this pass.
    store_all(&first, shared.order(), 0, &mut Samples::new(shared.pages))?;
    for (sweep, mount) in (1..=shared.sweeps()).zip([&second, &first].into_iter().cycle()) {
        store_all(mount, shared.order(), sweep, &mut times)?;
    }
    Ok(times.measured())
}

/// Times loads on alternating mounts. Both mappings are writable, so each load migrates the page.
pub(super) fn clean_migrations(shared: &SharedFile<'_>) -> Result<Measurement, BenchError> {
    let first = shared.first_mapped()?;
    let second = shared.second_mapped(Access::ReadWrite)?;
    let mut times = Samples::new(shared.repeats);
    load_all(&first, shared.order(), 0, &mut Samples::new(shared.pages))?;
    for (_, mount) in (0..shared.sweeps()).zip([&second, &first].into_iter().cycle()) {
        load_all(mount, shared.order(), 0, &mut times)?;
    }
    Ok(times.measured())
}

/// Times stores on the first mount to pages that the second shares read-only.
pub(super) fn write_upgrades(shared: &SharedFile<'_>) -> Result<Measurement, BenchError> {
    let first = shared.first_mapped()?;
    let second = shared.second_mapped(Access::Read)?;
    let mut times = Samples::new(shared.repeats);
    for sweep in 0..shared.sweeps() {
        load_all(&second, shared.order(), sweep, &mut Samples::new(shared.pages))?;
        store_all(&first, shared.order(), sweep, &mut times)?;
    }
    Ok(times.measured())
}
