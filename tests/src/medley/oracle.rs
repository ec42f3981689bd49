//! Knows which sizes, modes and bytes a call may find while other processes change the file.
//!
//! A worker announces each change before its system call, and confirms it afterwards. An observer samples the
//! oracle before and after its own call, and accepts every state in between. No check depends on time.
//!
//! All appends between two truncations write the same nonzero byte, so their order does not matter, and the
//! oracle has their bytes in advance.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use super::{Error, named};
use crate::shared::mapped::{Access, Mapped};

/// The file never grows beyond this size.
pub(super) const CAPACITY: usize = 256 << 10;

/// The cell of a byte has its value in the lowest 8 bits, and above them a sequence number that is odd during
/// a store.
const STORING: u64 = 1 << 8;

/// The words that follow the cells.
#[derive(Clone, Copy)]
enum Word {
    // The size lies between a floor and a ceiling. Each is the difference of two counters that only grow, so
    // that two samples give a bound for the whole time between them.
    FloorRaised,
    FloorLowered,
    CeilingRaised,
    CeilingLowered,
    ChmodsStarted,
    ChmodsReturned,
    AppendedByte,
    IsShrinking,
    AreAppendsPaused,
    IsOver,
}

const ORACLE_BYTES: usize = (CAPACITY + Word::IsOver as usize + 1) * size_of::<u64>();

/// Holds a local file lock until it is dropped or its process dies.
pub(super) struct Guard {
    _file: File,
}

#[derive(Clone, Copy)]
pub(super) struct Truncation {
    pub(super) old: usize,
    pub(super) new: usize,
    /// Appends continue, and each may take effect before or after the truncation, which must be a shrink.
    pub(super) races_with_appends: bool,
}

pub(super) struct Oracle {
    directory: PathBuf,
    memory: Mapped,
}

/// Returns the mode that the chmod with this number sets. Only the owner ever has the execute bit, so that
/// access(2) gives root the same answer.
pub(super) fn mode_of(chmod: u64) -> u32 {
    let bits = [0o100, 0o040, 0o020, 0o004, 0o002].into_iter().enumerate();
    bits.filter(|(index, _)| chmod & (1 << index) != 0).fold(0o600, |mode, (_, bit)| mode | bit)
}

impl Oracle {
    /// Creates the oracle of an empty file in a local directory.
    pub(super) fn create(directory: &Path) -> io::Result<Self> {
        File::create(directory.join("oracle"))?.set_len(ORACLE_BYTES as u64)?;
        let oracle = Self::open(directory)?;
        oracle.change_appended_byte(0);
        Ok(oracle)
    }

    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(directory.join("oracle"))?;
        Ok(Self {
            directory: directory.into(),
            memory: Mapped::shared(file, ORACLE_BYTES, Access::ReadWrite)?,
        })
    }

    pub(super) fn end_round(&self) {
        self.set(Word::IsOver, 1);
    }

    pub(super) fn is_over(&self) -> bool {
        self.get(Word::IsOver) != 0
    }

    /// Keeps other truncations from starting.
    pub(super) fn lock_truncations(&self) -> io::Result<Guard> {
        self.lock("truncations", File::lock)
    }

    /// Lets the caller append or access bytes. A truncation may be running, but none is announced or settled.
    pub(super) fn use_data(&self) -> io::Result<Guard> {
        // Without the queue, overlapping users would keep `exclude_data_users` waiting for ever.
        let _queue = self.lock("queue", File::lock)?;
        self.lock("data", File::lock_shared)
    }

    pub(super) fn exclude_data_users(&self) -> io::Result<Guard> {
        let _queue = self.lock("queue", File::lock)?;
        self.lock("data", File::lock)
    }

    /// Returns the size that the returned appends and truncations guarantee. The caller must use the data.
    pub(super) fn floor(&self) -> usize {
        (self.get(Word::FloorRaised) - self.get(Word::FloorLowered)) as usize
    }

    /// Returns how many bytes of an observed size no running truncation removes.
    pub(super) fn lasting(&self, size: usize) -> usize {
        if self.get(Word::IsShrinking) == 0 { size } else { self.floor() }
    }

    /// Runs an append, unless the file is full or a truncation has paused appends.
    pub(super) fn append(
        &self,
        bytes: usize,
        write: impl FnOnce(&[u8]) -> io::Result<()>,
    ) -> Result<(), Error> {
        let _user = self.use_data()?;
        if self.get(Word::AreAppendsPaused) != 0 {
            return Ok(());
        }
        self.add(Word::CeilingRaised, bytes);
        if self.ceiling() > CAPACITY {
            self.add(Word::CeilingLowered, bytes);
            return Ok(());
        }
        named("append", write(&vec![self.get(Word::AppendedByte) as u8; bytes]))?;
        if self.get(Word::IsShrinking) == 0 {
            self.add(Word::FloorRaised, bytes);
        }
        Ok(())
    }

    /// Announces a truncation. The caller must have excluded the users of the data.
    pub(super) fn announce(&self, Truncation { old, new, races_with_appends }: Truncation) {
        self.set(Word::AreAppendsPaused, u64::from(!races_with_appends));
        if new < old {
            self.set(Word::IsShrinking, 1);
            self.add(Word::FloorLowered, old - new);
            self.fill(new..old, self.get(Word::AppendedByte));
        } else {
            self.add(Word::CeilingRaised, new - old);
            self.fill(old..new, 0);
        }
    }

    /// Records that a truncation has returned.
    pub(super) fn confirm(&self, Truncation { old, new, .. }: Truncation) {
        if new < old {
            self.add(Word::CeilingLowered, old - new);
        } else {
            self.add(Word::FloorRaised, new - old);
        }
    }

    /// Records the exact size after a truncation. The caller must have excluded the users of the data.
    pub(super) fn settle(&self, size: usize) {
        self.add(Word::FloorRaised, size - self.floor());
        self.add(Word::CeilingLowered, self.ceiling() - size);
        self.change_appended_byte(size);
        self.set(Word::IsShrinking, 0);
        self.set(Word::AreAppendsPaused, 0);
    }

    /// Stores one byte, unless another process is storing to it.
    pub(super) fn store(&self, mapping: &Mapped, offset: usize, value: u8) {
        let before = self.cell(offset).fetch_or(STORING, SeqCst);
        if before & STORING == 0 {
            mapping.copy_to(offset, &[value]);
            self.cell(offset).store((before & !0xff) + 2 * STORING + u64::from(value), SeqCst);
        }
    }

    /// Runs the next chmod. Those of different processes take turns, so that their order is known.
    pub(super) fn chmod(&self, chmod: impl FnOnce(u32) -> io::Result<()>) -> Result<(), Error> {
        let _turn = self.lock("chmods", File::lock)?;
        self.add(Word::ChmodsStarted, 1);
        named("chmod", chmod(mode_of(self.get(Word::ChmodsStarted))))?;
        self.add(Word::ChmodsReturned, 1);
        Ok(())
    }

    /// Reads a range, and checks each byte to which no process has stored meanwhile.
    pub(super) fn check_bytes(
        &self,
        call: &'static str,
        range: Range<usize>,
        read: impl FnOnce(&mut [u8]) -> io::Result<()>,
    ) -> Result<(), Error> {
        let cells: Vec<_> = range.clone().map(|offset| self.cell(offset).load(SeqCst)).collect();
        let mut data = vec![0; range.len()];
        named(call, read(&mut data))?;
        Mapped::fence();
        for ((offset, cell), found) in range.clone().zip(cells).zip(data) {
            let expected = cell as u8;
            if found != expected && cell & STORING == 0 && cell == self.cell(offset).load(SeqCst) {
                return Err(Error::Byte { call, offset, end: range.end, found, expected });
            }
        }
        Ok(())
    }

    /// Samples the oracle before a call that reports attributes. This needs no lock.
    pub(super) fn observe(&self, call: &'static str) -> Observation<'_> {
        Observation {
            oracle: self,
            call,
            floor_raised: self.get(Word::FloorRaised),
            ceiling_lowered: self.get(Word::CeilingLowered),
            chmods_returned: self.get(Word::ChmodsReturned),
        }
    }

    fn ceiling(&self) -> usize {
        // In this order, a concurrent change can only make the result too high.
        let lowered = self.get(Word::CeilingLowered);
        (self.get(Word::CeilingRaised) - lowered) as usize
    }

    /// Chooses another byte for the next appends, so that truncated data is noticed if it reappears. The
    /// values from 128 on are left to stores.
    fn change_appended_byte(&self, size: usize) {
        let byte = self.get(Word::AppendedByte) % 127 + 1;
        self.set(Word::AppendedByte, byte);
        self.fill(size..CAPACITY, byte);
    }

    fn fill(&self, range: Range<usize>, byte: u64) {
        for offset in range {
            // The release of the lock publishes these stores.
            self.cell(offset).store(byte, Relaxed);
        }
    }

    fn lock(&self, name: &str, lock: fn(&File) -> io::Result<()>) -> io::Result<Guard> {
        let file = File::options().append(true).create(true).open(self.directory.join(name))?;
        lock(&file)?;
        Ok(Guard { _file: file })
    }

    fn cell(&self, index: usize) -> &AtomicU64 {
        self.memory.word(index * size_of::<u64>())
    }

    fn get(&self, word: Word) -> u64 {
        self.cell(CAPACITY + word as usize).load(SeqCst)
    }

    fn set(&self, word: Word, value: u64) {
        self.cell(CAPACITY + word as usize).store(value, SeqCst);
    }

    fn add(&self, word: Word, amount: usize) {
        self.cell(CAPACITY + word as usize).fetch_add(amount as u64, SeqCst);
    }
}

/// The changes that had returned when a call started.
pub(super) struct Observation<'a> {
    oracle: &'a Oracle,
    call: &'static str,
    floor_raised: u64,
    ceiling_lowered: u64,
    chmods_returned: u64,
}

impl Observation<'_> {
    /// Checks the size that the call has found, and returns it.
    pub(super) fn check_size(&self, found: u64) -> Result<usize, Error> {
        let floor = self.floor_raised.saturating_sub(self.oracle.get(Word::FloorLowered));
        let ceiling = self.oracle.get(Word::CeilingRaised) - self.ceiling_lowered;
        let allowed = floor..=ceiling.min(CAPACITY as u64);
        if !allowed.contains(&found) {
            return Err(Error::Size { call: self.call, found, allowed });
        }
        Ok(found as usize)
    }

    /// Checks those bits of the mode that `mask` selects.
    pub(super) fn check_mode(&self, mode: u32, mask: u32) -> Result<(), Error> {
        let found = mode & mask;
        let chmods = self.chmods_returned..=self.oracle.get(Word::ChmodsStarted);
        if !chmods.clone().any(|chmod| mode_of(chmod) & mask == found) {
            return Err(Error::Mode { call: self.call, found, chmods });
        }
        Ok(())
    }
}
