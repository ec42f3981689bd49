//! The contents of a checkpoint's files, in one *part* per rank.
//!
//! Rank R saves the R-th slice of each file, which its node is most likely to have. A part consists of the
//! data, an index in JSON, and the offset of the index as 8 bytes.

use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use rustix::fs::{OFlags, SeekFrom, seek};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::error::RunError;
use super::tree::{self, Guard, Kind, Tree};
use crate::error::IoContext;

/// The size of an extent, which has its own home and replicas.
const PIECE_BYTES: u64 = 2 << 20;
/// Blocks of this many zeros become holes.
const BLOCK_BYTES: usize = 32 << 10;
/// Enough to overlap the transfer of pieces with the copying of others.
const RESTORE_THREADS: usize = 4;

/// Consecutive bytes of one file.
#[derive(Debug, Serialize, Deserialize)]
struct Piece {
    /// The file's index in the tree.
    entry: usize,
    offset: u64,
    length: u64,
    offset_in_part: u64,
}

/// Returns the bytes of a file that a rank saves.
fn slice(entry: usize, file_bytes: u64, rank: u32, ranks: u32) -> Range<u64> {
    // Small files take turns.
    if file_bytes <= PIECE_BYTES {
        return if entry % ranks as usize == rank as usize { 0..file_bytes } else { 0..0 };
    }
    let pieces = file_bytes.div_ceil(PIECE_BYTES);
    let start = |rank: u32| (pieces * u64::from(rank) / u64::from(ranks) * PIECE_BYTES).min(file_bytes);
    start(rank)..start(rank + 1)
}

/// Writes the part of one of `ranks`, and waits for its replicas.
pub(super) fn save(
    tree: &Tree,
    (rank, ranks): (u32, u32),
    part_path: &Path,
    guard: Guard<'_>,
) -> Result<(), RunError> {
    let mut part = File::create_new(part_path).context("create", part_path)?;
    let mut pieces = Vec::new();
    let mut offset_in_part = 0;
    let mut buffer = vec![0; PIECE_BYTES as usize];
    for (index, entry) in tree.entries.iter().enumerate() {
        let Kind::File { size, .. } = entry.kind else { continue };
        let mut rest = slice(index, size, rank, ranks);
        if rest.is_empty() {
            continue;
        }
        let path = entry.path();
        let file = tree::open(path, OFlags::RDONLY)?;
        while let Some(data) = next_data(&file, &rest).context("read", path)? {
            for offset in data.clone().step_by(PIECE_BYTES as usize) {
                let length = PIECE_BYTES.min(data.end - offset);
                let bytes = &mut buffer[..length as usize];
                file.read_exact_at(bytes, offset).context("read", path)?;
                guard()?;
                for run in non_zero_runs(bytes) {
                    let length = run.len() as u64;
                    pieces.push(Piece {
                        entry: index,
                        offset: offset + run.start as u64,
                        length,
                        offset_in_part,
                    });
                    part.write_all(&bytes[run]).context("write", part_path)?;
                    offset_in_part += length;
                }
            }
            rest.start = data.end;
        }
    }
    let mut trailer = serde_json::to_vec(&pieces).context("write", part_path)?;
    trailer.extend(offset_in_part.to_le_bytes());
    Ok(part.write_all(&trailer).and_then(|()| part.sync_all()).context("write", part_path)?)
}

/// Returns the runs of blocks that contain more than zeros.
fn non_zero_runs(bytes: &[u8]) -> Vec<Range<usize>> {
    static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    let mut runs = Vec::<Range<usize>>::new();
    for (start, block) in (0..).step_by(BLOCK_BYTES).zip(bytes.chunks(BLOCK_BYTES)) {
        match runs.last_mut() {
            _ if *block == ZEROS[..block.len()] => {}
            Some(last) if last.end == start => last.end += block.len(),
            _ => runs.push(start..start + block.len()),
        }
    }
    runs
}

/// Returns the first bytes within a range that are not a hole. A hole that was read would take memory, and
/// count as data in the next checkpoint.
fn next_data(file: &File, range: &Range<u64>) -> Result<Option<Range<u64>>, Errno> {
    if range.is_empty() {
        return Ok(None);
    }
    match seek(file, SeekFrom::Data(range.start)) {
        Ok(start) if start < range.end => {
            let hole = seek(file, SeekFrom::Hole(start))?;
            Ok(Some(start..hole.max(start + 1).min(range.end)))
        }
        Ok(_) | Err(Errno::NXIO) => Ok(None),
        Err(errno) => Err(errno),
    }
}

/// Copies a part into the files that [`Tree::create`] has made.
pub(super) fn restore(tree: &Tree, part_path: &Path, guard: Guard<'_>) -> Result<(), RunError> {
    let part = File::open(part_path).context("open", part_path)?;
    let pieces = read_index(&part, part_path)?;
    let next = AtomicUsize::new(0);
    let copy_pieces = || {
        let mut buffer = vec![0; PIECE_BYTES as usize];
        let damaged = || RunError::Damaged(part_path.into());
        while let Some(piece) = pieces.get(next.fetch_add(1, Ordering::Relaxed)) {
            let bytes = buffer.get_mut(..piece.length as usize).ok_or_else(damaged)?;
            part.read_exact_at(bytes, piece.offset_in_part).context("read", part_path)?;
            let path = tree.entries.get(piece.entry).ok_or_else(damaged)?.path();
            let file = tree::open(path, OFlags::WRONLY)?;
            // If the step is still current, this is the file that was created for it.
            guard()?;
            file.write_all_at(bytes, piece.offset).context("write", path)?;
        }
        Ok(())
    };
    in_parallel(0..RESTORE_THREADS, |_| copy_pieces())
}

fn read_index(part: &File, path: &Path) -> Result<Vec<Piece>, RunError> {
    let damaged = || RunError::Damaged(path.into());
    let mut offset = [0; size_of::<u64>()];
    let size = part.metadata().context("look up", path)?.len();
    let end = size.checked_sub(offset.len() as u64).ok_or_else(damaged)?;
    part.read_exact_at(&mut offset, end).context("read", path)?;
    let start = u64::from_le_bytes(offset);
    let mut index = vec![0; end.checked_sub(start).ok_or_else(damaged)? as usize];
    part.read_exact_at(&mut index, start).context("read", path)?;
    serde_json::from_slice(&index).map_err(|_| damaged())
}

/// Runs a thread for each item, and returns the first error.
pub(super) fn in_parallel<T: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<(), RunError> + Sync,
) -> Result<(), RunError> {
    thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        for thread in threads {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_blocks_of_zeros_are_left_out() {
        let mut bytes = vec![0; 4 * BLOCK_BYTES + 3];
        for at in [BLOCK_BYTES, 3 * BLOCK_BYTES - 1, 4 * BLOCK_BYTES + 2] {
            bytes[at] = 1;
        }
        assert_eq!(non_zero_runs(&bytes), [BLOCK_BYTES..3 * BLOCK_BYTES, 4 * BLOCK_BYTES..bytes.len()]);
    }

    #[test]
    fn slices_cover_each_byte_once() {
        for bytes in [0, 1, PIECE_BYTES, PIECE_BYTES + 1, 7 * PIECE_BYTES - 5, 1 << 44] {
            for ranks in [1, 2, 3, 1000] {
                let mut end = 0;
                for slice in (0..ranks).map(|rank| slice(5, bytes, rank, ranks)).filter(|it| !it.is_empty()) {
                    assert_eq!(slice.start, end);
                    end = slice.end;
                }
                assert_eq!(end, bytes);
            }
        }
    }
}
