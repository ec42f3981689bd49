//! Whose turn it is, where one node at a time may do something in the whole cluster: change a file's size, or leave.
//!
//! A lock says it that no program sees. It is cached at the last holder as all locks are, and goes on when its holder dies.

use std::fmt;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use rustix::io::Errno;

use super::present::Present;
use crate::namespace::Inode;
use crate::sync::locks::{Kind, LockRequest, Locks, Range, Space};

/// Where the locks for turns lie: beside all inodes, so that they never meet the locks of programs.
const TURNS: u64 = 1 << 62;

/// The lock that says whose turn it is.
pub(super) fn lock_of(inode: Inode) -> u64 {
    inode | TURNS
}

/// No file has this number: whose turn it is to leave the cluster.
const LEAVING: Inode = 0;

/// How long a node waits at most for others that leave before it.
const LEAVING_MAX: Duration = Duration::from_secs(600);

/// How often who waits for its turn to leave looks whether there is still a cluster.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A turn that somebody has. Dropped, it is the next one's.
pub struct Turn {
    locks: Arc<Locks>,
    inode: Inode,
    owner: u64,
}

impl fmt::Debug for Turn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Turn").field("inode", &self.inode).finish_non_exhaustive()
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.locks.release_owner(lock_of(self.inode), Space::Flock, self.owner, || ());
    }
}

/// Waits for its turn without a thread. `unique` is the number of the kernel's request.
pub(super) fn take(
    present: &Present,
    inode: Inode,
    unique: u64,
    then: impl FnOnce(Result<Turn, Errno>) + Send + 'static,
) {
    let locks = match present.locks() {
        Ok(locks) => Arc::clone(locks),
        Err(errno) => return then(Err(errno)),
    };
    // The kernel's numbers are even, so no interrupt finds this: a change of size isn't ended by one.
    let owner = unique | 1;
    let request = LockRequest {
        space: Space::Flock,
        owner,
        pid: 0,
        start: Range::ALL.start,
        end: Range::ALL.end,
        kind: Some(Kind::Write),
        wait: true,
        handle: 0,
    };
    let turn = Turn { locks: Arc::clone(&locks), inode, owner };
    locks.set(lock_of(inode), request, owner, move |result| then(result.map(|()| turn)));
}

impl Present {
    /// Waits until no other node leaves: what this one hands over must not go to another that leaves as well. Its turn ends with its
    /// membership. Nothing if there is no majority that could give it one.
    pub fn wait_to_leave(&self) -> Option<Turn> {
        let (tell, told) = sync_channel(1);
        take(self, LEAVING, u64::MAX, move |turn| {
            // Whoever has given up lets the next one go on.
            let _ = tell.send(turn);
        });
        let begun = Instant::now();
        loop {
            match told.recv_timeout(LOOK_EVERY) {
                Err(RecvTimeoutError::Timeout) if self.cluster.may_act() && begun.elapsed() < LEAVING_MAX => {
                }
                turn => return turn.ok()?.ok(),
            }
        }
    }
}
