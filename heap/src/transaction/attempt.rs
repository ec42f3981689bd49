//! One execution of a transaction's body: its snapshot, its validation and its commit (NOrec).

use std::ops::Range;

use scifs_client::primitives::ThreadId;

use super::log::{Log, Store, Watch, filter_bit};
use super::writes::WriteSet;
use super::{Bug, has_bug, reset};
use crate::Error;
use crate::region::{Region, Space};

/// The most words that a transaction may write, and the most loads that it may perform.
const STORES_MAX: usize = if cfg!(test) { 1 << 10 } else { 1 << 20 };
const LOADS_MAX: usize = if cfg!(test) { 1 << 12 } else { 1 << 24 };
/// After this many setbacks, a transaction takes the commit lock. Nothing can disturb it from then on.
pub(crate) const SETBACKS_MAX: u32 = if cfg!(test) { 3 } else { 8 };

#[derive(Clone, Copy, Debug)]
struct Load {
    address: usize,
    value: u64,
}

/// The part of a byte range that is in one word.
struct Piece {
    word: usize,
    in_word: Range<usize>,
    in_range: Range<usize>,
}

impl Piece {
    fn all(address: usize, length: usize) -> impl Iterator<Item = Self> {
        let end = address + length;
        (address & !7..end).step_by(8).map(move |word| {
            let first = word.max(address);
            let last = end.min(word + 8);
            Self { word, in_word: first - word..last - word, in_range: first - address..last - address }
        })
    }

    fn mask(&self) -> u8 {
        ((1_u32 << self.in_word.end) - (1 << self.in_word.start)) as u8
    }
}

#[derive(Debug)]
pub(super) struct Attempt {
    /// An even sequence at which all loads had their values.
    snapshot: u64,
    loads: Vec<Load>,
    pub(super) writes: WriteSet,
    /// The objects to free if the attempt fails, and those to free if it commits.
    pub(super) allocations: Vec<usize>,
    pub(super) frees: Vec<usize>,
    /// Counts the restarts, and the validations that another commit has overtaken.
    pub(super) setbacks: u32,
    /// Set while the thread holds the commit lock or is about to.
    locker: Option<ThreadId>,
}

impl Attempt {
    pub(super) const fn new() -> Self {
        Self {
            snapshot: 0,
            loads: Vec::new(),
            writes: WriteSet::new(),
            allocations: Vec::new(),
            frees: Vec::new(),
            setbacks: 0,
            locker: None,
        }
    }

    /// Forgets the accesses.
    #[inline]
    pub(super) fn clear(&mut self) {
        reset(&mut self.loads);
        reset(&mut self.allocations);
        reset(&mut self.frees);
        self.writes.clear();
    }

    #[inline]
    pub(super) fn begin(&mut self, region: &Region) -> Result<(), Error> {
        self.snapshot = Log(region).sequence().get();
        if !self.snapshot.is_multiple_of(2) || self.setbacks >= SETBACKS_MAX {
            self.snapshot = self.even_sequence(region)?;
        }
        Ok(())
    }

    /// Waits until no commit is in progress. A transaction that is starving keeps the lock.
    #[cold]
    fn even_sequence(&mut self, region: &Region) -> Result<u64, Error> {
        if self.setbacks >= SETBACKS_MAX && !has_bug(region, Bug::NoPriority) {
            return Ok(self.lock(region)?.1);
        }
        if let Some(sequence) = Log(region).await_even() {
            return Ok(sequence);
        }
        // The committer may have died.
        let (_, sequence) = self.lock(region)?;
        self.unlock(region);
        Ok(sequence)
    }

    /// Takes the commit lock unless the thread has it. Returns the thread's identity and the sequence.
    #[inline]
    fn lock(&mut self, region: &Region) -> Result<(ThreadId, u64), Error> {
        if let Some(me) = self.locker {
            return Ok((me, Log(region).sequence().get()));
        }
        let me = region.platform.thread()?;
        self.locker = Some(me);
        Ok((me, Log(region).lock(me)?))
    }

    #[inline]
    pub(super) fn may_hold_lock(&self) -> bool {
        self.locker.is_some()
    }

    #[inline]
    pub(super) fn unlock(&mut self, region: &Region) {
        if let Some(me) = self.locker.take() {
            Log(region).unlock(me);
        }
    }

    fn are_loads_current(&self, region: &Region) -> bool {
        self.loads.iter().all(|load| region.memory.word(load.address).get() == load.value)
    }

    /// Moves the snapshot to the present, or fails if a value that was loaded has changed.
    #[cold]
    fn validate(&mut self, region: &Region) -> Result<(), Error> {
        loop {
            let sequence = self.even_sequence(region)?;
            let is_current = self.are_loads_current(region);
            if is_current && Log(region).sequence().get() == sequence {
                self.snapshot = sequence;
                return Ok(());
            }
            self.setbacks += 1;
            if !is_current {
                return Err(Error::Restart);
            }
        }
    }

    /// Loads a word from the snapshot.
    #[inline]
    fn load_shared(&mut self, region: &Region, address: usize) -> Result<u64, Error> {
        if self.loads.len() == LOADS_MAX {
            return Err(Error::TooLarge { verb: "read", limit: LOADS_MAX * 8 });
        }
        let mut has_validated = false;
        loop {
            let value = region.memory.word(address).get();
            if Log(region).sequence().get() == self.snapshot || has_bug(region, Bug::UncheckedLoads) {
                self.loads.push(Load { address, value });
                return Ok(value);
            }
            if has_validated {
                self.setbacks += 1;
            }
            self.validate(region)?;
            has_validated = true;
        }
    }

    /// Returns a word in which the bytes of `mask` are as this transaction sees them.
    #[inline]
    fn load_bytes(&mut self, region: &Region, address: usize, mask: u8) -> Result<u64, Error> {
        match self.writes.get(address) {
            None => self.load_shared(region, address),
            Some(own) if own.mask & mask == mask => Ok(own.value),
            Some(own) => Ok(own.applied_to(self.load_shared(region, address)?)),
        }
    }

    #[inline]
    pub(super) fn load(&mut self, region: &Region, address: usize) -> Result<u64, Error> {
        check_word(region, address)?;
        self.load_bytes(region, address, Store::WHOLE)
    }

    pub(super) fn read(&mut self, region: &Region, address: usize, to: &mut [u8]) -> Result<(), Error> {
        if to.is_empty() {
            return Ok(());
        }
        check_range(region, address, to.len())?;
        // Whole words are the usual case, and several times cheaper than pieces of unknown length.
        if address.is_multiple_of(8)
            && let (words, []) = to.as_chunks_mut()
        {
            for (index, word) in words.iter_mut().enumerate() {
                *word = self.load_bytes(region, address + index * 8, Store::WHOLE)?.to_ne_bytes();
            }
            return Ok(());
        }
        for piece in Piece::all(address, to.len()) {
            let word = self.load_bytes(region, piece.word, piece.mask())?;
            to[piece.in_range].copy_from_slice(&word.to_ne_bytes()[piece.in_word]);
        }
        Ok(())
    }

    #[inline]
    fn buffer(&mut self, region: &Region, store: Store) -> Result<(), Error> {
        // The later chunks of a run have no space.
        let space = region.chunk_of(store.address).and_then(|chunk| chunk.entry().space());
        if space.is_some_and(|space| space != Space::Manual) {
            return Err(self.unless_stale(region, Error::NotManual { address: store.address }));
        }
        self.writes.insert(store);
        if self.writes.stores().len() > STORES_MAX {
            return Err(Error::TooLarge { verb: "write", limit: STORES_MAX * 8 });
        }
        Ok(())
    }

    #[inline]
    pub(super) fn store(&mut self, region: &Region, address: usize, value: u64) -> Result<(), Error> {
        check_word(region, address)?;
        self.buffer(region, Store { address, value, mask: Store::WHOLE })
    }

    pub(super) fn write(&mut self, region: &Region, address: usize, from: &[u8]) -> Result<(), Error> {
        if from.is_empty() {
            return Ok(());
        }
        check_range(region, address, from.len())?;
        for piece in Piece::all(address, from.len()) {
            let mask = piece.mask();
            let mut bytes = [0; 8];
            bytes[piece.in_word].copy_from_slice(&from[piece.in_range]);
            self.buffer(region, Store { address: piece.word, value: u64::from_ne_bytes(bytes), mask })?;
        }
        Ok(())
    }

    /// Returns an error about the allocator's metadata, which is not part of the snapshot. If the transaction
    /// has seen it too late, it restarts instead.
    #[cold]
    fn unless_stale(&mut self, region: &Region, error: Error) -> Error {
        self.validate(region).err().unwrap_or(error)
    }

    pub(super) fn free(&mut self, region: &Region, address: usize) -> Result<(), Error> {
        if let Err(error) = check_allocated(region, address) {
            return Err(self.unless_stale(region, error));
        }
        self.frees.push(address);
        Ok(())
    }

    /// Commits the stores and frees, if there are any. It may leave the lock held after an error.
    #[inline]
    pub(super) fn commit(&mut self, region: &Region) -> Result<(), Error> {
        if self.writes.stores().is_empty() && self.frees.is_empty() {
            self.allocations.clear();
            return Ok(());
        }
        let (me, sequence) = self.lock(region)?;
        if sequence != self.snapshot
            && !has_bug(region, Bug::UncheckedCommit)
            && !self.are_loads_current(region)
        {
            self.setbacks += 1;
            return Err(Error::Restart);
        }
        if !self.frees.is_empty() {
            self.check_frees(region)?;
        }
        Log(region).prepare(me, self.writes.stores(), &self.frees)?;
        // Even if this thread fails from here on, another may complete the commit.
        self.allocations.clear();
        Log(region).commit(me)?;
        self.unlock(region);
        Ok(())
    }

    /// Detects an object that this transaction has freed twice, or that another has freed meanwhile.
    fn check_frees(&mut self, region: &Region) -> Result<(), Error> {
        self.frees.sort_unstable();
        if let Some(pair) = self.frees.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(Error::NotAllocated { address: pair[0] });
        }
        self.frees.iter().try_for_each(|address| check_allocated(region, *address))
    }

    /// Asks for a wakeup when a word that was loaded is written. Returns `None` if one has changed already.
    pub(super) fn watch(&mut self, region: &Region) -> Result<Option<Watch>, Error> {
        if self.loads.is_empty() {
            return Err(Error::EndlessRetry);
        }
        let filter = self.loads.iter().fold(0, |filter, load| filter | filter_bit(load.address));
        self.lock(region)?;
        let watch = self.are_loads_current(region).then(|| Log(region).watch(filter));
        self.unlock(region);
        Ok(watch)
    }
}

#[inline]
fn check_word(region: &Region, address: usize) -> Result<(), Error> {
    check_range(region, address, 8)?;
    if address.is_multiple_of(8) { Ok(()) } else { Err(Error::Misaligned { address }) }
}

#[inline]
fn check_range(region: &Region, address: usize, length: usize) -> Result<(), Error> {
    let lazy = region.lazy_addresses();
    if address >= region.chunk(0).start() && address.saturating_add(length) <= lazy.start {
        Ok(())
    } else if lazy.contains(&address) {
        Err(Error::Lazy { address })
    } else {
        Err(Error::Outside { address, length })
    }
}

fn check_allocated(region: &Region, address: usize) -> Result<(), Error> {
    match region.object_at(address) {
        Some((Space::Manual, _)) => Ok(()),
        None if region.chunk_of(address).is_some() => Err(Error::NotAllocated { address }),
        _ => Err(Error::Foreign { address }),
    }
}
