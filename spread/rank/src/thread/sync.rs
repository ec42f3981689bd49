//! A thread's calls of futex(2) on rank 0, and the futexes that its exit releases.

use rustix::io::{Errno, Result};

use super::Thread;
use crate::cpu::Call;
use crate::futex::{self, Operation, Wake};
use crate::memory;

/// The kernel's limit on the length of a list of robust mutexes.
const ROBUST_MUTEXES_MAX: usize = 2048;
const ALL: u32 = i32::MAX as u32;

impl Thread {
    pub(super) fn futex(&self, call: Call) -> Result<usize> {
        if self.peers().is_none() {
            return futex::pass_on(call);
        }
        match Operation::of(call) {
            Operation::Wait(wait) => {
                let _announcement = self.process.futex_table().announce(wait.word);
                wait.perform(0)
            }
            Operation::Wake(wake) => Ok(self.wake(wake) as usize),
            Operation::Other => self.perform_rare_futex(call),
        }
    }

    fn wake(&self, wake: Wake) -> u32 {
        let woken = wake.perform();
        let rest = wake.after(woken).filter(|_| self.peers().is_some());
        woken + rest.map_or(0, |rest| self.process.wake(rest, 0))
    }

    /// Completes a call that has woken some sleepers on the thread's own rank.
    pub(super) fn finish_waking(&self, call: Call, woken: u32) -> Result<usize> {
        let Operation::Wake(wake) = Operation::of(call) else { return Err(Errno::INVAL) };
        Ok((woken + wake.after(woken).map_or(0, |rest| self.process.wake(rest, self.place))) as usize)
    }

    /// This kernel can only requeue its own sleepers. Those of other ranks are woken, which futex(2) allows.
    fn perform_rare_futex(&self, call: Call) -> Result<usize> {
        let [word, operation, count, second_count, second_word, _] = call.arguments;
        let wake_elsewhere = |word, count: u32| {
            let is_needed = count > 0 && memory::is_shared(word);
            if is_needed { self.process.wake(Wake::any(word, count.min(ALL)), 0) as usize } else { 0 }
        };
        match operation as i32 & libc::FUTEX_CMD_MASK {
            libc::FUTEX_REQUEUE | libc::FUTEX_CMP_REQUEUE => {
                // Nothing tells when the requeued sleepers are gone.
                std::mem::forget(self.process.futex_table().announce(second_word));
                let done = futex::pass_on(call)?;
                let wanted = (count as u32).saturating_add(second_count as u32);
                Ok(done + wake_elsewhere(word, wanted.saturating_sub(done as u32)))
            }
            libc::FUTEX_WAKE_OP => {
                Ok(futex::pass_on(call)? + wake_elsewhere(word, ALL) + wake_elsewhere(second_word, ALL))
            }
            _ => futex::pass_on(call),
        }
    }

    fn wake_one(&self, word: usize) {
        if memory::is_shared(word) {
            self.wake(Wake::any(word, 1));
        } else {
            // Like the kernel, this ignores an invalid address.
            let _ = Call::new(libc::SYS_futex, &[word, libc::FUTEX_WAKE as usize, 1]).make();
        }
    }

    pub(super) fn announce_exit(&self) {
        if self.tid_address != 0 && memory::write(self.tid_address, &0_u32).is_ok() {
            self.wake_one(self.tid_address);
        }
    }

    /// Does the work of the kernel's `exit_robust_list`.
    pub(super) fn abandon_robust_mutexes(&self) {
        let Ok(Some([first, offset, pending])) = memory::read_optional::<[usize; 3]>(self.robust_list) else {
            return;
        };
        // The lowest bit of a link marks a priority-inheriting mutex. The kernel hands that over itself.
        let links = std::iter::successors(Some(first), |link| memory::read(link & !1).ok());
        let held = links.take(ROBUST_MUTEXES_MAX).take_while(|link| link & !1 != self.robust_list);
        for link in held.collect::<Vec<_>>().into_iter().chain((pending != 0).then_some(pending)) {
            let word = (link & !1).wrapping_add(offset);
            let is_own = |value: u32| value & libc::FUTEX_TID_MASK == self.id() as u32;
            let abandoned =
                |value| is_own(value).then_some(value & libc::FUTEX_WAITERS | libc::FUTEX_OWNER_DIED);
            if memory::update_word(word, abandoned).is_ok() && link & 1 == 0 {
                self.wake_one(word);
            }
        }
    }
}
