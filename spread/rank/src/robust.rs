//! A thread's list of the robust mutexes that it holds; see set_robust_list(2).
//!
//! The kernel of rank 0 knows the list, and releases the mutexes if the process is killed. It cannot read the
//! list of a process that is away, so a process holds mutexes that it shares with others only on rank 0.

use rustix::io::Result;
use serde::{Deserialize, Serialize};

use crate::cpu::{self, Call};
use crate::memory;
use crate::report::OrFail;

/// The kernel's limit on the length of a list.
const MUTEXES_MAX: usize = 2048;
/// The size of `struct robust_list_head`.
const HEAD_BYTES: usize = size_of::<[usize; 3]>();

/// The address of the head, or null.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RobustList(pub(crate) usize);

impl RobustList {
    /// Tells the kernel about the calling thread's list.
    pub(crate) fn register(self) -> Result<()> {
        Call::new(libc::SYS_set_robust_list, &[self.0, HEAD_BYTES]).make().map(drop)
    }

    /// Returns the words of the mutexes that the thread holds, and of one that it is locking or unlocking.
    pub(crate) fn words(self) -> Vec<usize> {
        let Ok(Some([first, offset, pending])) = memory::read_optional::<[usize; 3]>(self.0) else {
            return Vec::new();
        };
        // The lowest bit of a link marks a priority-inheriting mutex.
        let next = |link: &usize| if link & !1 == self.0 { None } else { memory::read(link & !1).ok() };
        let links = std::iter::successors(Some(first), next).take(MUTEXES_MAX);
        let held = links.filter(|link| link & !1 != self.0);
        held.chain((pending != 0).then_some(pending)).map(|link| (link & !1).wrapping_add(offset)).collect()
    }

    /// Does the work of the kernel's `exit_robust_list` for the calling thread.
    pub(crate) fn abandon(self, wake_one: impl Fn(usize)) {
        // The kernel must not follow the list once another thread may have freed it.
        Self::default().register().or_fail("end a thread");
        let id = cpu::thread_id() as u32;
        for word in self.words() {
            let is_own = |value| value & libc::FUTEX_TID_MASK == id;
            let abandoned =
                |value| is_own(value).then_some(value & libc::FUTEX_WAITERS | libc::FUTEX_OWNER_DIED);
            if memory::update_word(word, abandoned).is_ok() {
                wake_one(word);
            }
        }
    }

    /// Returns whether other processes may be able to see one of the mutexes.
    pub(crate) fn has_shared_mutex(self) -> bool {
        self.words().into_iter().any(|word| !memory::is_shareable(word))
    }
}
