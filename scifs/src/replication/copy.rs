//! Reads and writes many runs of pages at once, for the copies between a file and its slots.

use std::sync::Arc;

use crossbeam_channel::bounded;
use scios::limits::PAGE_BYTES;

use super::host::PageData;
use super::limits::CUT_RUN_PAGES_MAX;
use super::wire::{Outcome, ReplicationError};
use crate::pager::{File, Pager};

/// Reads ascending pages. Blocks.
pub(super) fn read_pages(
    pager: &Pager,
    file: &Arc<File>,
    pages: &[u32],
) -> Result<Vec<PageData>, ReplicationError> {
    let mut reads = Vec::new();
    for run in pages.chunk_by(|a, b| a + 1 == *b).flat_map(|run| run.chunks(CUT_RUN_PAGES_MAX)) {
        let (sender, receiver) = bounded(1);
        let offset = u64::from(run[0]) * PAGE_BYTES as u64;
        pager.io().read(file, offset, run.len() * PAGE_BYTES, move |result| drop(sender.send(result)));
        reads.push((run[0], receiver));
    }
    let mut runs = Vec::new();
    for (first, read) in reads {
        let data = read.recv().map_err(|_| ReplicationError::Unreachable)??;
        runs.push(PageData { first, data });
    }
    Ok(runs)
}

/// Writes runs to their files. Blocks until all have ended, even after an error, because no write may outlast
/// the claim.
pub(super) fn write_runs<'a>(
    pager: &Pager,
    runs: impl IntoIterator<Item = (&'a Arc<File>, PageData)>,
) -> Outcome {
    let mut writes = Vec::new();
    for (file, run) in runs {
        let (sender, receiver) = bounded(1);
        pager.io().write(file, run.offset(), run.data, move |result| _ = sender.send(result));
        writes.push(receiver);
    }
    let mut outcome = Ok(());
    for write in writes {
        let result = write.recv().map_or(Err(ReplicationError::Unreachable), |result| Ok(result?));
        outcome = outcome.and(result);
    }
    outcome
}
