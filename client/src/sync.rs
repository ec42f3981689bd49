//! Futex, barrier and prefetch calls. Each is an ioctl that the daemon implements.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use rustix::io::Errno;

use crate::abi::{
    self, Barrier, FOREVER, NAME_BYTES, Notify, PREFETCH_RANGES_MAX, Prefetch, PrefetchVector, Wait,
};
use crate::error::Error;
use crate::locks::Mode;
use crate::registry::{Mapping, registry};
use crate::{barriers, control, lazy, mount, sys};

/// The outcome of a futex wait. Always recheck the futex word afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Woken {
    Notified,
    /// The word did not have the expected value, so the call did not sleep.
    OtherValue,
    TimedOut,
    Interrupted,
}

fn nanoseconds(timeout: Option<Duration>) -> u64 {
    timeout.map_or(FOREVER, |timeout| u64::try_from(timeout.as_nanos()).unwrap_or(FOREVER).min(FOREVER - 1))
}

/// Returns the mapping that contains the range, and the range's file offset.
fn resolve(address: usize, length: usize) -> Result<(Arc<Mapping>, u64), Error> {
    let mapping = registry().containing(address, length)?;
    let offset = mapping.offset + (address - mapping.address) as u64;
    Ok((mapping, offset))
}

/// Converts an ioctl's errno. ENOTTY and ENOSYS indicate an older daemon.
fn ioctl_error(what: &'static str) -> impl Fn(Errno) -> Error {
    move |errno| match errno {
        Errno::NOTTY | Errno::NOSYS => Error::NotOffered { what },
        Errno::INTR => Error::Interrupted,
        Errno::TIMEDOUT => Error::TimedOut,
        errno => Error::Node { what, errno },
    }
}

/// Sleeps until notified, provided that the futex word equals `expected`.
pub(crate) fn wait(
    address: usize,
    expected: u64,
    width: usize,
    timeout: Option<Duration>,
) -> Result<(), Error> {
    if !matches!(width, 4 | 8) || !address.is_multiple_of(width) {
        return Err(Error::Word);
    }
    let (mapping, offset) = resolve(address, width)?;
    lazy::pin(address, width)?;
    let width = width as u32;
    let request = Wait { offset, expected, width, reserved: 0, timeout_ns: nanoseconds(timeout) };
    let reply = mapping.file.get().and_then(|file| sys::ioctl::wait(file, &request));
    fence(Ordering::SeqCst);
    reply.map(drop).map_err(|errno| match errno {
        Errno::AGAIN => Error::OtherValue,
        errno => ioctl_error("futex wait")(errno),
    })
}

/// Wakes up to `count` waiters on the futex word and returns the number woken.
pub(crate) fn notify(address: usize, count: u32) -> Result<u32, Error> {
    if !address.is_multiple_of(4) {
        return Err(Error::Word);
    }
    let (mapping, offset) = resolve(address, 4)?;
    lazy::pin(address, 4)?;
    fence(Ordering::SeqCst);
    let request = Notify { offset, count, reserved: 0 };
    let woken = mapping.file.get().and_then(|file| sys::ioctl::notify(file, &request));
    woken.map_err(ioctl_error("futex notify"))
}

/// Blocks until `parties` threads in the cluster reach the named barrier. Returns true in exactly one.
///
/// Fails with [`Error::BarrierBroken`] if another party's process or node dies. A process that calls
/// `exit(0)` or drops its last mapping leaves its barriers without breaking them.
pub fn barrier(name: &str, parties: u32, timeout: Option<Duration>) -> Result<bool, Error> {
    if parties == 0 {
        return Err(Error::Parties);
    }
    let name = abi::name(name).filter(|_| (1..NAME_BYTES).contains(&name.len())).ok_or(Error::BarrierName)?;
    let request = Barrier { name, parties, reserved: 0, timeout_ns: nanoseconds(timeout) };
    let mount = mount::default_mount()?;
    let control =
        mount.get().and_then(control::identity).and_then(|(device, _)| barriers::descriptor(device));
    fence(Ordering::SeqCst);
    let reply = control.and_then(|control| sys::ioctl::barrier(control.get()?, &request));
    fence(Ordering::SeqCst);
    reply.map(|last| last == 1).map_err(|errno| match errno {
        Errno::INVAL => Error::Parties,
        Errno::OWNERDEAD => Error::BarrierBroken,
        errno => ioctl_error("barrier wait")(errno),
    })
}

fn resolve_prefetch(address: usize, length: usize, mode: Mode) -> Result<(Arc<Mapping>, Prefetch), Error> {
    if length == 0 {
        return Err(Error::NoLength);
    }
    let (mapping, offset) = resolve(address, length)?;
    Ok((mapping, Prefetch { offset, bytes: length as u64, mode: (mode == Mode::Write).into(), reserved: 0 }))
}

/// Starts fetching pages without waiting for them. Does nothing if the daemon lacks support.
pub(crate) fn prefetch(address: usize, length: usize, mode: Mode) -> Result<(), Error> {
    let (mapping, request) = resolve_prefetch(address, length, mode)?;
    match mapping.file.get().and_then(|file| sys::ioctl::prefetch(file, &request)) {
        Ok(_) | Err(Errno::NOTTY | Errno::NOSYS) => Ok(()),
        Err(errno) => Err(ioctl_error("prefetch")(errno)),
    }
}

/// Fetches ranges, given as address, length and mode, and waits for them. Ignores empty ones.
pub(crate) fn prefetch_vectored(ranges: impl IntoIterator<Item = (usize, usize, Mode)>) -> Result<(), Error> {
    let mut by_mapping = BTreeMap::new();
    for (address, length, mode) in ranges.into_iter().filter(|(_, length, _)| *length > 0) {
        let (mapping, range) = resolve_prefetch(address, length, mode)?;
        by_mapping.entry(mapping.address).or_insert((mapping, Vec::new())).1.push(range);
    }
    let batches = by_mapping
        .values()
        .flat_map(|(mapping, ranges)| ranges.chunks(PREFETCH_RANGES_MAX).map(move |batch| (mapping, batch)));
    let request = |(mapping, batch): (&Arc<Mapping>, &[Prefetch]), flags| {
        let mut ranges = [Prefetch { offset: 0, bytes: 0, mode: 0, reserved: 0 }; PREFETCH_RANGES_MAX];
        ranges[..batch.len()].copy_from_slice(batch);
        let vector = PrefetchVector { count: batch.len() as u32, flags, ranges };
        let reply = mapping.file.get().and_then(|file| sys::ioctl::prefetchv(file, &vector));
        reply.map(drop).map_err(ioctl_error("prefetch"))
    };
    // Start the later batches before waiting for the first.
    batches.clone().skip(1).try_for_each(|batch| request(batch, 0))?;
    batches.into_iter().try_for_each(|batch| request(batch, abi::PREFETCH_WAIT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_timeout_encodes_as_forever() {
        assert_eq!(nanoseconds(None), FOREVER);
        assert_eq!(nanoseconds(Some(Duration::from_nanos(5))), 5);
        assert_eq!(nanoseconds(Some(Duration::MAX)), FOREVER - 1);
    }

    #[test]
    fn invalid_arguments_are_rejected_locally() {
        assert_eq!(wait(8, 0, 3, None), Err(Error::Word));
        assert_eq!(wait(6, 0, 4, None), Err(Error::Word));
        assert_eq!(wait(8, 0, 4, None), Err(Error::NotMapped { address: 8 }));
        assert_eq!(notify(8, 1), Err(Error::NotMapped { address: 8 }));
        assert_eq!(prefetch(8, 0, Mode::Read), Err(Error::NoLength));
        assert_eq!(barrier("x", 0, None), Err(Error::Parties));
        assert_eq!(barrier("", 1, None), Err(Error::BarrierName));
        assert_eq!(barrier(&"x".repeat(64), 1, None), Err(Error::BarrierName));
    }
}
