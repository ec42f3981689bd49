//! Workloads that bypass the page cache: locks, and small reads and writes.

use std::fs::File;
use std::os::unix::fs::FileExt;

use rustix::fs::{FlockOperation, flock};

use super::{SharedFile, for_writing};
use crate::error::{BenchError, io_error};
use crate::mount::workload::{SMALL_BYTES, Workload};
use crate::sweep::{Measurement, PAGE_BYTES, Samples};

/// Times acquiring a lock that the same node held last.
pub(super) fn lock_again(shared: &SharedFile<'_>) -> Result<Measurement, BenchError> {
    let file = shared.first(&for_writing())?;
    lock_alternately(&[file], shared.repeats)
}

/// Times acquiring a lock that the other node has just released.
pub(super) fn lock_hand_over(shared: &SharedFile<'_>) -> Result<Measurement, BenchError> {
    let files = [shared.first(&for_writing())?, shared.second(&for_writing())?];
    lock_alternately(&files, shared.repeats)
}

fn lock_alternately(files: &[File], repeats: usize) -> Result<Measurement, BenchError> {
    let mut times = Samples::new(repeats);
    for file in files.iter().cycle().take(repeats) {
        times.time(|| flock(file, FlockOperation::LockExclusive)).map_err(io_error("lock"))?;
        flock(file, FlockOperation::Unlock).map_err(io_error("unlock"))?;
    }
    Ok(times.measured())
}

fn bytes_of(workload: Workload) -> Vec<u8> {
    match workload {
        Workload::ReadSmall | Workload::WriteSmall => vec![1; SMALL_BYTES],
        _ => vec![1; PAGE_BYTES],
    }
}

pub(super) fn reads(shared: &SharedFile<'_>, workload: Workload) -> Result<Measurement, BenchError> {
    let file = shared.first(&for_writing())?;
    let mut times = Samples::new(shared.repeats);
    let mut bytes = bytes_of(workload);
    for _ in 0..shared.repeats {
        times.time(|| file.read_exact_at(&mut bytes, 0)).map_err(io_error("read"))?;
    }
    Ok(times.measured())
}

pub(super) fn writes(shared: &SharedFile<'_>, workload: Workload) -> Result<Measurement, BenchError> {
    let file = shared.first(&for_writing())?;
    let mut times = Samples::new(shared.repeats);
    let bytes = bytes_of(workload);
    let mut step = 0;
    if workload == Workload::AppendPage {
        // After truncation every write extends the file.
        file.set_len(0).map_err(io_error("truncate the file"))?;
        step = bytes.len();
    }
    for round in 0..shared.repeats {
        times.time(|| file.write_all_at(&bytes, (round * step) as u64)).map_err(io_error("write"))?;
    }
    Ok(times.measured())
}
