//! futex(2) across ranks.
//!
//! A thread sleeps in the kernel of the rank on which it runs, and a waker tries its own kernel first. A
//! table in shared memory says which ranks may have further sleepers on a word. It seldom changes, so every
//! rank has a copy, and threads of one rank sleep and wake each other without the network.
//!
//! No wakeup is lost, because shared memory is sequentially consistent: a sleeper sets its rank's bit before
//! the kernel compares the word, and a waker reads the bits after it has changed the word.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use rustix::io::{Errno, Result};
use scifs_spread_abi::RANKS_MAX;
use serde::{Deserialize, Serialize};

use crate::clocks::{self, SECOND};
use crate::cpu::{Call, Context};
use crate::lock;
use crate::memory::paging::Pin;
use crate::memory::{self, FUTEX_TABLE_WORDS};

const BUCKET_BITS: u32 = 14;
const BUCKETS: usize = 1 << BUCKET_BITS;
const RANKS_PER_WORD: usize = u64::BITS as usize;
const _: () = assert!(BUCKETS * RANKS_MAX.div_ceil(RANKS_PER_WORD) <= FUTEX_TABLE_WORDS);
/// A rank clears its bit after this many messages in a row have found no sleeper. Clearing it and setting it
/// again takes about as many round trips.
const MISSES_MAX: u8 = 4;

/// What this rank knows of the words with one hash.
#[derive(Debug)]
struct Bucket {
    sleepers: u32,
    misses: u8,
    is_announced: bool,
}

static LOCAL: [Mutex<Bucket>; BUCKETS] =
    [const { Mutex::new(Bucket { sleepers: 0, misses: 0, is_announced: false }) }; _];

fn hash(word: usize) -> usize {
    word.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (usize::BITS - BUCKET_BITS)
}

/// One rank's view of the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Table {
    pub(crate) rank: usize,
    pub(crate) size: usize,
}

/// Counts a sleeper for as long as it exists.
#[must_use]
pub(crate) struct Announcement(usize);

impl Drop for Announcement {
    fn drop(&mut self) {
        lock(&LOCAL[self.0]).sleepers -= 1;
    }
}

impl Table {
    fn bit(self, word: usize, rank: usize) -> (&'static AtomicU64, u64) {
        let index = hash(word) * self.size.div_ceil(RANKS_PER_WORD) + rank / RANKS_PER_WORD;
        (&memory::futex_table()[index], 1 << (rank % RANKS_PER_WORD))
    }

    pub(crate) fn announce(self, word: usize) -> Announcement {
        let mut bucket = lock(&LOCAL[hash(word)]);
        bucket.sleepers = bucket.sleepers.saturating_add(1);
        if !std::mem::replace(&mut bucket.is_announced, true) {
            let (bits, bit) = self.bit(word, self.rank);
            bits.fetch_or(bit, SeqCst);
        }
        Announcement(hash(word))
    }

    /// Returns the other ranks that may have sleepers on a word.
    pub(crate) fn others(self, word: usize) -> impl Iterator<Item = usize> {
        (0..self.size).filter(move |rank| {
            let (bits, bit) = self.bit(word, *rank);
            *rank != self.rank && bits.load(SeqCst) & bit != 0
        })
    }

    /// Wakes this rank's sleepers for a thread of another.
    pub(crate) fn wake_for_other_rank(self, wake: Wake) -> u32 {
        let woken = wake.perform();
        let mut bucket = lock(&LOCAL[hash(wake.word)]);
        bucket.misses = if woken == 0 && bucket.sleepers == 0 { bucket.misses + 1 } else { 0 };
        if bucket.misses == MISSES_MAX {
            *bucket = Bucket { sleepers: 0, misses: 0, is_announced: false };
            let (bits, bit) = self.bit(wake.word, self.rank);
            bits.fetch_and(!bit, SeqCst);
        }
        woken
    }
}

/// A call of futex(2), as far as it matters where it is made.
pub(crate) enum Operation {
    Wait(Wait),
    Wake(Wake),
    /// Only the kernel of rank 0 can perform it, or say what is wrong with it.
    Other,
}

impl Operation {
    pub(crate) fn of(call: Call) -> Self {
        let [word, operation, ..] = call.arguments;
        match Self::parse(call) {
            Self::Wake(_) if look_up(word, operation).is_err() => Self::Other,
            operation => operation,
        }
    }

    /// Does the same for the call of a thread, which may be resuming a wait.
    pub(crate) fn of_thread(context: &mut Context) -> Self {
        match (Self::of(context.call()), context.deadline.take()) {
            (Self::Wait(wait), deadline @ Some(_)) => Self::Wait(Wait { deadline, ..wait }),
            (operation, _) => operation,
        }
    }

    /// Does the same without looking at the word, which a woken thread may already have unmapped.
    pub(crate) fn parse(call: Call) -> Self {
        let [word, operation, value, timeout, _, bitset] = call.arguments;
        let operation = operation as i32;
        let value = value as u32;
        let is_real_time = operation & libc::FUTEX_CLOCK_REALTIME != 0;
        let clock = if is_real_time { libc::CLOCK_REALTIME } else { libc::CLOCK_MONOTONIC };
        let any = libc::FUTEX_BITSET_MATCH_ANY as u32;
        // The kernel takes a count below 1 for 1.
        let wake = |bitset| Self::Wake(Wake { word, count: (value as i32).max(1) as u32, bitset });
        let wait = |bitset, start: i64| match read_timeout(timeout) {
            Ok(nanos) => {
                let deadline = nanos.map(|nanos| start.saturating_add(nanos));
                Self::Wait(Wait { word, value, bitset, clock, deadline })
            }
            Err(_) => Self::Other,
        };
        match operation & libc::FUTEX_CMD_MASK {
            _ if !memory::is_shareable(word) || !word.is_multiple_of(size_of::<u32>()) => Self::Other,
            libc::FUTEX_WAIT_BITSET if bitset as u32 != 0 => wait(bitset as u32, 0),
            _ if is_real_time => Self::Other,
            libc::FUTEX_WAIT => wait(any, clocks::estimate(clock)),
            libc::FUTEX_WAKE => wake(any),
            libc::FUTEX_WAKE_BITSET if bitset as u32 != 0 => wake(bitset as u32),
            _ => Self::Other,
        }
    }
}

/// Where a call has to be made while its process is away.
pub(crate) enum Place {
    /// It concerns only the private memory, of which it reads these addresses.
    Worker { addresses: Vec<usize> },
    /// It concerns only mappings of rank 0.
    RankZero,
    /// It needs the process on rank 0.
    Home,
}

impl Place {
    pub(crate) fn of(call: Call) -> Self {
        let [word, operation, _, timeout, second_word, _] = call.arguments;
        let is_private = operation as i32 & libc::FUTEX_PRIVATE_FLAG != 0;
        let command = operation as i32 & libc::FUTEX_CMD_MASK;
        let has_second_word = matches!(
            command,
            libc::FUTEX_REQUEUE
                | libc::FUTEX_CMP_REQUEUE
                | libc::FUTEX_WAKE_OP
                | libc::FUTEX_WAIT_REQUEUE_PI
                | libc::FUTEX_CMP_REQUEUE_PI
        );
        let is_moved = memory::is_shareable(word);
        if has_second_word && memory::is_shareable(second_word) != is_moved {
            return Self::Home;
        }
        let addresses = match command {
            _ if !is_moved => return Self::RankZero,
            // The kernel says what is wrong with these before it reads anything.
            _ if !word.is_multiple_of(size_of::<u32>()) => vec![],
            libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET if is_private => vec![],
            libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET => vec![word],
            libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET if timeout == 0 => vec![word],
            libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET if memory::is_shareable(timeout) => {
                vec![word, timeout, timeout + size_of::<libc::timespec>() - 1]
            }
            libc::FUTEX_REQUEUE | libc::FUTEX_CMP_REQUEUE | libc::FUTEX_WAKE_OP => vec![word, second_word],
            // Priority inheritance needs the kernel that knows the threads' IDs.
            _ => return Self::Home,
        };
        Self::Worker { addresses }
    }
}

/// Fails as the kernel does if it cannot find the page of a futex that is not private.
fn look_up(word: usize, operation: usize) -> Result<()> {
    let is_private = operation as i32 & libc::FUTEX_PRIVATE_FLAG != 0;
    if is_private || !word.is_multiple_of(size_of::<u32>()) {
        return Ok(());
    }
    memory::read::<u32>(word).map(drop)
}

fn read_timeout(address: usize) -> Result<Option<i64>> {
    match memory::read_optional::<[i64; 2]>(address)? {
        None => Ok(None),
        Some([seconds @ (0..), nanos @ 0..SECOND]) => {
            Ok(Some(seconds.saturating_mul(SECOND).saturating_add(nanos)))
        }
        Some(_) => Err(Errno::INVAL),
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    pub(crate) word: usize,
    value: u32,
    bitset: u32,
    clock: i32,
    /// A time of that clock on rank 0.
    pub(crate) deadline: Option<i64>,
}

impl Wait {
    /// `timeout` is the address of an absolute time, or null.
    pub(crate) fn until(word: usize, value: u32, is_real_time: bool, timeout: usize) -> Result<Self> {
        let clock = if is_real_time { libc::CLOCK_REALTIME } else { libc::CLOCK_MONOTONIC };
        let bitset = libc::FUTEX_BITSET_MATCH_ANY as u32;
        Ok(Self { word, value, bitset, clock, deadline: read_timeout(timeout)? })
    }

    /// Sleeps in the kernel of a rank, on which the caller runs.
    pub(crate) fn perform(self, rank: usize) -> Result<usize> {
        loop {
            // This also fetches the page, which the kernel cannot do.
            if memory::read::<u32>(self.word)? != self.value {
                return Err(Errno::AGAIN);
            }
            let left = |deadline: i64| deadline - clocks::estimate(self.clock);
            let mut operation = libc::FUTEX_WAIT_BITSET | libc::FUTEX_PRIVATE_FLAG;
            let mut deadline = self.deadline;
            if rank != 0 {
                deadline = deadline.map(|deadline| clocks::now().saturating_add(left(deadline).max(0)));
            } else if self.clock == libc::CLOCK_REALTIME {
                operation |= libc::FUTEX_CLOCK_REALTIME;
            }
            let time = deadline.map(|deadline| [deadline / SECOND, deadline % SECOND]);
            let timeout = time.as_ref().map_or(0, |time| time.as_ptr() as usize);
            let arguments =
                [self.word, operation as usize, self.value as usize, timeout, 0, self.bitset as usize];
            match Call::new(libc::SYS_futex, &arguments).make_interruptibly() {
                Err(Errno::FAULT) => {}
                Err(Errno::TIMEDOUT) if self.deadline.is_some_and(|deadline| left(deadline) > 0) => {}
                result => return result,
            }
        }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Wake {
    pub(crate) word: usize,
    pub(crate) count: u32,
    pub(crate) bitset: u32,
}

impl Wake {
    pub(crate) fn any(word: usize, count: u32) -> Self {
        Self { word, count, bitset: libc::FUTEX_BITSET_MATCH_ANY as u32 }
    }

    /// Wakes sleepers of this rank, and returns their number. The kernel does not access the word.
    pub(crate) fn perform(self) -> u32 {
        let operation = (libc::FUTEX_WAKE_BITSET | libc::FUTEX_PRIVATE_FLAG) as usize;
        let arguments = [self.word, operation, self.count as usize, 0, 0, self.bitset as usize];
        // It fails only for the word of a priority-inheriting lock, which has no such sleepers.
        Call::new(libc::SYS_futex, &arguments).make().unwrap_or(0) as u32
    }

    /// Returns what remains to be done after some sleepers were woken.
    pub(crate) fn after(self, woken: u32) -> Option<Self> {
        (woken < self.count).then(|| Self { count: self.count - woken, ..self })
    }
}

/// Wakes one sleeper on a word that only rank 0 has, whether [`pass_on`] has made its sleep private or not.
pub(crate) fn wake_in_kernel(word: usize) -> Result<usize> {
    let private = if memory::may_be_absent(word) { libc::FUTEX_PRIVATE_FLAG } else { 0 };
    Call::new(libc::SYS_futex, &[word, (libc::FUTEX_WAKE | private) as usize, 1]).make()
}

/// Returns the word of the priority-inheriting lock for which a call may sleep.
fn owned_word(call: Call) -> Option<usize> {
    let [word, operation, _, _, second_word, _] = call.arguments;
    let word = match operation as i32 & libc::FUTEX_CMD_MASK {
        libc::FUTEX_LOCK_PI | libc::FUTEX_LOCK_PI2 => word,
        libc::FUTEX_WAIT_REQUEUE_PI => second_word,
        _ => return None,
    };
    memory::may_be_absent(word).then_some(word)
}

/// Makes any call of futex(2) in this kernel, which needs the real addresses. It has no effect if it fails
/// with `EFAULT`, and so can be repeated after the words have been fetched.
pub(crate) fn pass_on(mut call: Call) -> Result<usize> {
    let [word, operation, _, timeout, second_word, _] = call.arguments;
    let command = operation as i32 & libc::FUTEX_CMD_MASK;
    // The kernel identifies other futexes by their page, which comes and goes.
    if memory::may_be_absent(word) {
        look_up(word, operation)?;
        if matches!(command, libc::FUTEX_REQUEUE | libc::FUTEX_CMP_REQUEUE) {
            look_up(second_word, operation)?;
        }
        call.arguments[1] |= libc::FUTEX_PRIVATE_FLAG as usize;
    }
    let is_wait = matches!(command, libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET);
    let has_timeout = is_wait
        || matches!(command, libc::FUTEX_LOCK_PI | libc::FUTEX_LOCK_PI2 | libc::FUTEX_WAIT_REQUEUE_PI);
    let timeout: Option<[u64; 2]> = if has_timeout { memory::read_optional(timeout)? } else { None };
    if let Some(timeout) = &timeout {
        call.arguments[3] = timeout.as_ptr() as usize;
    }
    let has_second_word =
        matches!(command, libc::FUTEX_WAKE_OP | libc::FUTEX_WAIT_REQUEUE_PI | libc::FUTEX_CMP_REQUEUE_PI);
    // The kernel writes the word of a lock after it has handed that over, and cannot fail then.
    let _pin = owned_word(call).map(|word| (Pin::new(word, true), memory::claim_word(word)));
    loop {
        match call.make_interruptibly() {
            Err(Errno::FAULT) if memory::may_be_absent(word) => {}
            result => return result,
        }
        if is_wait || command == libc::FUTEX_CMP_REQUEUE {
            memory::read::<u32>(word)?;
        } else {
            memory::claim_word(word)?;
        }
        if has_second_word {
            memory::claim_word(second_word)?;
        }
    }
}
