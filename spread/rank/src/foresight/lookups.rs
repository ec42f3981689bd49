//! Answers lookups that fail, such as those of a compiler that searches for a header.
//!
//! A *fact* says that a name is missing from a directory, or that it is no symbolic link. It holds for as long as
//! the directory has the same *stamp*, which includes the time of its last change. Facts therefore never have to
//! be withdrawn, and all workers of a rank share them. Each time a thread leaves rank 0, it takes the present
//! stamps of the directories that it has used lately.

#![allow(non_upper_case_globals)]

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::os::fd::OwnedFd;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

#[allow(clippy::wildcard_imports)]
use libc::*;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat};
use rustix::io::{Errno, Result};
use rustix::mm::{self, MapFlags, ProtFlags};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::as_path;
use crate::cpu::Call;
use crate::memory;
use crate::report::OrFail;

/// Two changes to a directory can have the same time if they are closer than this. No file system that is used
/// here counts in larger units than a second.
const SETTLING_SECONDS: i64 = 2;
/// Rank 0 examines this many directories at most for each round trip, and each for this many after its last use.
const DIRECTORIES_MAX: usize = 32;
const UNUSED_TRIPS_MAX: u32 = 24;
const FACTS: usize = 1 << 17;

/// A directory as the program has named it. It is empty for the working directory, and otherwise ends with `/`.
pub(super) type DirectoryPath = ByteBuf;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Stamp {
    device: u64,
    inode: u64,
    changed: (i64, u64),
}

impl Stamp {
    fn of(status: &Stat) -> Self {
        Self { device: status.st_dev, inode: status.st_ino, changed: (status.st_ctime, status.st_ctime_nsec) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
enum Finding {
    Missing,
    NoLink,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Fact {
    stamp: Stamp,
    name: ByteBuf,
    finding: Finding,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Confirmation {
    stamps: Vec<(DirectoryPath, Stamp)>,
    /// What rank 0 has found out after the last call, and where.
    fact: Option<(DirectoryPath, Fact)>,
}

/// A call that has no effect if a part of its path is missing.
struct Lookup {
    path: usize,
    reads_link: bool,
}

impl Lookup {
    /// Returns `None` for arguments that the kernel might reject before it looks at the path.
    fn of(call: Call) -> Option<Self> {
        const OPEN_FLAGS: c_int =
            O_ACCMODE | O_CLOEXEC | O_NOCTTY | O_NONBLOCK | O_NOFOLLOW | O_DIRECTORY | O_PATH | O_LARGEFILE;
        const MODES: c_int = R_OK | W_OK | X_OK;
        let [first, second, third, fourth, ..] = call.arguments;
        let only = |argument: usize, known: c_int| argument as c_int & !known == 0;
        let is_relative_to_cwd = first as c_int == AT_FDCWD;
        let (path, is_valid) = match call.number {
            SYS_readlink => (first, third as c_int > 0),
            SYS_open => (first, only(second, OPEN_FLAGS)),
            SYS_stat | SYS_lstat => (first, true),
            SYS_access => (first, only(second, MODES)),
            SYS_readlinkat => (second, is_relative_to_cwd && fourth as c_int > 0),
            SYS_openat => (second, is_relative_to_cwd && only(third, OPEN_FLAGS)),
            SYS_newfstatat => (second, is_relative_to_cwd && only(fourth, AT_SYMLINK_NOFOLLOW)),
            SYS_faccessat => (second, is_relative_to_cwd && only(third, MODES)),
            SYS_faccessat2 => (second, is_relative_to_cwd && only(third, MODES) && only(fourth, AT_EACCESS)),
            _ => return None,
        };
        is_valid.then_some(Self { path, reads_link: matches!(call.number, SYS_readlink | SYS_readlinkat) })
    }

    fn read_path(&self) -> Option<Vec<u8>> {
        Some(memory::read_text(self.path).ok()?.into_bytes()).filter(|path| path.len() < PATH_MAX as usize)
    }
}

/// A name in a path, and the part before it.
#[derive(Debug, PartialEq, Eq)]
struct Step<'a> {
    directory: &'a [u8],
    name: &'a [u8],
    is_last: bool,
}

/// Returns the steps of a path from its end, except for `.` and `..`.
fn steps(path: &[u8]) -> impl Iterator<Item = Step<'_>> {
    let starts = (0..path.len()).rev().filter(|start| *start == 0 || path[start - 1] == b'/');
    starts.filter_map(|start| {
        let (directory, rest) = path.split_at(start);
        let name = rest.split(|byte| *byte == b'/').next()?;
        (!matches!(name, b"" | b"." | b"..")).then_some(Step {
            directory,
            name,
            is_last: name.len() == rest.len(),
        })
    })
}

/// The dot makes the kernel check that the directory may be searched.
fn inside(directory: &[u8]) -> Vec<u8> {
    [directory, b"."].concat()
}

/// The part of rank 0.
#[derive(Debug, Default)]
pub(super) struct Scout {
    wanted: Vec<DirectoryPath>,
    fact: Option<(DirectoryPath, Fact)>,
}

impl Scout {
    /// Returns whether the call is a lookup that has failed.
    pub(super) fn observe(&mut self, call: Call, result: Result<usize>, is_away: bool) -> bool {
        let Err(errno @ (Errno::NOENT | Errno::INVAL)) = result else { return false };
        let Some(lookup) = Lookup::of(call).filter(|it| errno == Errno::NOENT || it.reads_link) else {
            return false;
        };
        if is_away {
            self.fact = lookup.read_path().and_then(|path| explain(&path));
        }
        true
    }

    pub(super) fn want(&mut self, directories: Vec<DirectoryPath>) {
        self.wanted = directories;
    }

    pub(super) fn confirm(&mut self) -> Confirmation {
        let mut wanted = std::mem::take(&mut self.wanted);
        if let Some((directory, _)) = &self.fact
            && !wanted.contains(directory)
        {
            wanted.push(directory.clone());
        }
        let stamp = |directory: DirectoryPath| {
            let status = rustix::fs::stat(as_path(&inside(&directory))).ok()?;
            Some((directory, Stamp::of(&status)))
        };
        Confirmation { stamps: wanted.into_iter().filter_map(stamp).collect(), fact: self.fact.take() }
    }
}

/// Finds a fact about the last directory of a path that exists.
fn explain(path: &[u8]) -> Option<(DirectoryPath, Fact)> {
    for Step { directory, name, .. } in steps(path) {
        match rustix::fs::open(as_path(&inside(directory)), OFlags::PATH | OFlags::CLOEXEC, Mode::empty()) {
            Ok(opened) => return Some((directory.to_vec().into(), examine(&opened, name)?)),
            Err(Errno::NOENT) => {}
            Err(_) => break,
        }
    }
    None
}

fn examine(directory: &OwnedFd, name: &[u8]) -> Option<Fact> {
    let now = clock_gettime(ClockId::RealtimeCoarse).tv_sec;
    let stamp = Stamp::of(&rustix::fs::fstat(directory).ok()?);
    let (seconds, nanos) = stamp.changed;
    if seconds > now - SETTLING_SECONDS || !super::is_plain_file_system(directory) {
        return None;
    }
    let look_up = |name: &[u8]| rustix::fs::statat(directory, as_path(name), AtFlags::SYMLINK_NOFOLLOW);
    // The change that has set the time may have been delayed before it became visible. It still holds the
    // directory's lock then, for which the first lookup of a name has to wait.
    let _ = look_up(format!(".scifs-{seconds}.{nanos}").as_bytes());
    let finding = match look_up(name) {
        Err(Errno::NOENT) => Finding::Missing,
        Ok(status) if !FileType::from_raw_mode(status.st_mode).is_symlink() => Finding::NoLink,
        _ => return None,
    };
    let is_unchanged = Stamp::of(&rustix::fs::fstat(directory).ok()?) == stamp;
    is_unchanged.then(|| Fact { stamp, name: name.to_vec().into(), finding })
}

/// The facts that the workers of a rank have in common. Each is a keyed hash of 128 bits, so one that two
/// workers have written at once matches nothing. A new fact replaces the one that has had its place.
struct Facts {
    hashers: [RandomState; 2],
    table: &'static [[AtomicU64; 2]; FACTS],
}

static FACTS_OF_RANK: OnceLock<Facts> = OnceLock::new();

/// The listener calls this before it forks any worker.
#[allow(unsafe_code)]
pub(crate) fn share_facts_of_rank() {
    let bytes = FACTS * size_of::<[AtomicU64; 2]>();
    let protection = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the mapping replaces no other.
    let table = unsafe { mm::mmap_anonymous(std::ptr::null_mut(), bytes, protection, MapFlags::SHARED) }
        .or_fail("map a cache");
    // SAFETY: the table consists of atomics, and is never unmapped.
    let table = unsafe { &*table.cast() };
    FACTS_OF_RANK.get_or_init(|| Facts { hashers: [RandomState::new(), RandomState::new()], table });
}

impl Facts {
    fn of_rank() -> &'static Self {
        FACTS_OF_RANK.get().expect("the listener has mapped the facts")
    }

    fn locate(&self, stamp: Stamp, name: &[u8], finding: Finding) -> (&[AtomicU64; 2], [u64; 2]) {
        let hash = self.hashers.each_ref().map(|hasher| hasher.hash_one((stamp, name, finding)));
        (&self.table[hash[0] as usize % FACTS], hash)
    }

    fn insert(&self, fact: &Fact) {
        let (place, hash) = self.locate(fact.stamp, &fact.name, fact.finding);
        for (word, value) in place.iter().zip(hash) {
            word.store(value, Relaxed);
        }
    }

    fn contains(&self, stamp: Stamp, name: &[u8], finding: Finding) -> bool {
        let (place, hash) = self.locate(stamp, name, finding);
        place.each_ref().map(|word| word.load(Relaxed)) == hash
    }
}

#[derive(Debug)]
struct Directory {
    stamp: Stamp,
    /// The round trips since a lookup has used it.
    unused_trips: u32,
}

/// The part of a carrier: the directories whose stamps rank 0 has just confirmed.
#[derive(Debug, Default)]
pub(super) struct Cache(BTreeMap<Vec<u8>, Directory>);

impl Cache {
    pub(super) fn receive(&mut self, confirmation: Confirmation) {
        let before = std::mem::take(&mut self.0);
        for (path, stamp) in confirmation.stamps {
            let unused_trips = before.get(&path[..]).map_or(0, |directory| directory.unused_trips + 1);
            self.0.insert(path.into_vec(), Directory { stamp, unused_trips });
        }
        if let Some((path, fact)) = confirmation.fact {
            Facts::of_rank().insert(&fact);
            if let Some(directory) = self.0.get_mut(&path[..]) {
                directory.unused_trips = 0;
            }
        }
    }

    pub(super) fn answer(&mut self, call: Call) -> Option<Errno> {
        let lookup = Lookup::of(call).filter(|_| !self.0.is_empty())?;
        let path = lookup.read_path()?;
        for Step { directory, name, is_last } in steps(&path) {
            let Some(directory) = self.0.get_mut(directory) else { continue };
            let is_known = |finding| Facts::of_rank().contains(directory.stamp, name, finding);
            let errno = if is_last && lookup.reads_link && is_known(Finding::NoLink) {
                Errno::INVAL
            } else if is_known(Finding::Missing) {
                Errno::NOENT
            } else {
                continue;
            };
            directory.unused_trips = 0;
            return Some(errno);
        }
        None
    }

    pub(super) fn wanted(&self) -> Vec<DirectoryPath> {
        let mut recent: Vec<_> = self.0.iter().filter(|(_, it)| it.unused_trips < UNUSED_TRIPS_MAX).collect();
        recent.sort_by_key(|(_, directory)| directory.unused_trips);
        recent.into_iter().take(DIRECTORIES_MAX).map(|(path, _)| path.clone().into()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_skip_dots_and_know_whether_a_slash_follows() {
        let split = |path: &'static str| -> Vec<_> {
            let text = |bytes| std::str::from_utf8(bytes).unwrap();
            steps(path.as_bytes()).map(|step| (text(step.directory), text(step.name), step.is_last)).collect()
        };
        assert_eq!(split("/usr//include"), [("/usr//", "include", true), ("/", "usr", false)]);
        assert_eq!(split("a/../b/"), [("a/../", "b", false), ("", "a", false)]);
        assert_eq!(split("a/."), [("", "a", false)]);
        assert_eq!(split(""), []);
    }
}
