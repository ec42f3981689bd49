//! Combines the members' locks and waits into one list, and finds the holders of mutexes.
//!
//! A mutex lives in shared memory, and the daemons learn of it only when a thread sleeps on it. The word that
//! the thread saw then contains the number of the owner's claim, which one member can map to a PID. That
//! number has 40 random bits, so a match also shows that the word is a mutex.

use std::collections::BTreeMap;

use scifs_abi::mutex;
use scifs_control::reports::sample::{Lock, LockRow, sort_locks};

use super::member::MemberSample;
use crate::namespace::Inode;
use crate::services::{Wait, WaitTarget};
use crate::sync::futex::FutexWord;
use crate::sync::locks::{Kind, LocalLock, LockSpace};

fn row(inode: Option<Inode>, lock: Lock, waiting: bool, (node, pid): (&str, u32)) -> LockRow {
    LockRow { inode, path: None, lock, waiting, node: node.into(), pid }
}

fn file_lock_row(
    node: &str,
    &LocalLock { inode, space, kind, range, pid, waiting, .. }: &LocalLock,
) -> LockRow {
    let exclusive = kind == Kind::Write;
    let last = Some(range.end).filter(|end| *end < i64::MAX as u64);
    let lock = match space {
        LockSpace::Flock => Lock::Flock { exclusive },
        LockSpace::Posix => Lock::Record { first: range.start, last, exclusive },
    };
    row(Some(inode), lock, waiting, (node, pid))
}

/// Lists the locks of all members, which are given with their names.
pub(super) fn rows(members: &[(&str, &MemberSample)]) -> Vec<LockRow> {
    let mut rows = Vec::new();
    let mut claims = BTreeMap::new();
    let mut waits = Vec::<(&str, &Wait)>::new();
    for &(node, sample) in members {
        rows.extend(sample.locks.iter().map(|lock| file_lock_row(node, lock)));
        claims.extend(sample.claims.iter().map(|claim| ((claim.inode, claim.number), (node, claim.pid))));
        waits.extend(sample.waits.iter().map(|wait| (node, wait)));
    }
    let mutex_at = |word: FutexWord| (word.inode, word.offset - word.offset % size_of::<u64>() as u64);
    // The latest waiter has seen the latest holder.
    waits.sort_by_key(|(_, wait)| wait.age_us);
    let mut holders = BTreeMap::new();
    for (_, wait) in &waits {
        if let WaitTarget::Word(word) = wait.target
            && let Some(holder) = mutex::owner(wait.value).and_then(|id| claims.get(&(word.inode, id)))
        {
            holders.entry(mutex_at(word)).or_insert(*holder);
        }
    }
    for (node, wait) in waits {
        let (inode, lock) = match wait.target {
            WaitTarget::Word(word) if holders.contains_key(&mutex_at(word)) => {
                (Some(word.inode), Lock::Mutex { offset: mutex_at(word).1 })
            }
            WaitTarget::Word(FutexWord { inode, offset }) => (Some(inode), Lock::Futex { offset }),
            WaitTarget::Barrier { inode, offset } => (Some(inode), Lock::Barrier { offset }),
            WaitTarget::Named(name) => {
                (None, Lock::NamedBarrier { name: name.text().into(), uid: name.uid() })
            }
        };
        rows.push(row(inode, lock, true, (node, wait.pid)));
    }
    for ((inode, offset), holder) in holders {
        rows.push(row(Some(inode), Lock::Mutex { offset }, false, holder));
    }
    sort_locks(&mut rows);
    rows
}
