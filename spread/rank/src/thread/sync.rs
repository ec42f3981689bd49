//! A thread's calls of futex(2) on rank 0, and the futexes that its exit releases.

use rustix::io::{Errno, Result};

use super::Thread;
use crate::cpu::{self, Call, RESTART};
use crate::futex::{self, Operation, Place, Wait, Wake};
use crate::memory::paging::Pin;
use crate::memory::{self, Stage, image};
use crate::robust::RobustList;
use crate::wire::Order;

const ALL: u32 = i32::MAX as u32;

fn owner(word: u32) -> u32 {
    word & libc::FUTEX_TID_MASK
}

impl Thread {
    /// Returns whether other ranks may come to use this process's futexes, even while a thread sleeps.
    fn shares_futexes() -> bool {
        Stage::current() >= Stage::HeaderShared
    }

    pub(super) fn futex(&mut self, call: Call) -> Result<usize> {
        let place = Place::of(call);
        if matches!(place, Place::RankZero) {
            return futex::pass_on(call);
        }
        let moves = &self.process.moves;
        let residence = self.seat.is_some().then(|| moves.reside());
        if image::current().is_some() {
            drop(residence);
            // Otherwise the process has left since the thread began this call.
            if matches!(place, Place::Home) {
                self.come_home()?;
            }
            return Err(RESTART);
        }
        match Operation::of_thread(&mut self.context) {
            Operation::Wait(wait) => self.sleep(wait),
            Operation::Wake(wake) => Ok(self.wake(wake) as usize),
            Operation::Other => {
                let _pin = residence.map(|residence| residence.pin());
                if Self::shares_futexes() { self.perform_rare_futex(call) } else { futex::pass_on(call) }
            }
        }
    }

    /// Sleeps on rank 0, until a move of the process makes the thread continue its sleep elsewhere.
    fn sleep(&mut self, wait: Wait) -> Result<usize> {
        let _announcement = Self::shares_futexes().then(|| self.process.futex_table().announce(wait.word));
        if self.seat.is_none() || Stage::current() == Stage::Shared {
            return wait.perform(0);
        }
        match cpu::sleep(|| self.process.moves.is_moving(), || wait.perform(0)) {
            Err(Errno::INTR | RESTART) => {
                self.context.deadline = wait.deadline;
                Err(self.end_sleep())
            }
            result => result,
        }
    }

    /// Returns the error of a sleep that a signal or a move has interrupted. Linux restarts one after a handler
    /// only if it has no timeout.
    pub(super) fn end_sleep(&self) -> Errno {
        match self.signals.flags_of_next_handler(self.signals.mask) {
            Some(flags) if self.context.deadline.is_some() || flags & libc::SA_RESTART == 0 => Errno::INTR,
            _ => RESTART,
        }
    }

    fn wake(&self, wake: Wake) -> u32 {
        let woken = wake.perform();
        match wake.after(woken) {
            Some(rest) if Self::shares_futexes() => woken + self.process.wake(rest, 0),
            _ => woken,
        }
    }

    /// Completes a call that has woken some sleepers on the thread's own rank.
    pub(super) fn finish_waking(&self, call: Call, woken: u32) -> Result<usize> {
        let Operation::Wake(wake) = Operation::parse(call) else { return Err(Errno::INVAL) };
        Ok((woken + wake.after(woken).map_or(0, |rest| self.process.wake(rest, self.place))) as usize)
    }

    /// This kernel can only requeue its own sleepers. Those of other ranks are woken, which futex(2) allows.
    fn perform_rare_futex(&self, call: Call) -> Result<usize> {
        let [word, operation, count, second_count, second_word, _] = call.arguments;
        let wake_elsewhere = |word, count: u32| {
            let is_needed = count > 0 && memory::is_shareable(word);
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
            _ if !memory::is_shareable(word) => futex::pass_on(call),
            libc::FUTEX_LOCK_PI | libc::FUTEX_LOCK_PI2 | libc::FUTEX_TRYLOCK_PI => self.lock_owned(call),
            libc::FUTEX_UNLOCK_PI => self.unlock_owned(word),
            libc::FUTEX_WAIT_REQUEUE_PI | libc::FUTEX_CMP_REQUEUE_PI => Err(Errno::NOSYS),
            _ => futex::pass_on(call),
        }
    }

    /// Takes a priority-inheriting lock, but without the inheritance. The kernel would have to write the word after
    /// it has handed the lock over, and cannot recover if the page is on another node then.
    fn lock_owned(&self, call: Call) -> Result<usize> {
        let [word, operation, _, timeout, ..] = call.arguments;
        let command = operation as i32 & libc::FUTEX_CMD_MASK;
        let id = self.id() as u32;
        let is_real_time =
            command == libc::FUTEX_LOCK_PI || operation as i32 & libc::FUTEX_CLOCK_REALTIME != 0;
        loop {
            // A new owner cannot tell whether others still sleep, so it sets the bit for them too.
            let claim = |value| value | libc::FUTEX_WAITERS | if owner(value) == 0 { id } else { 0 };
            let before = memory::update_word(word, |value| Some(claim(value)))?;
            match owner(before) {
                0 => return Ok(0),
                own if own == id => return Err(Errno::DEADLK),
                _ if command == libc::FUTEX_TRYLOCK_PI => return Err(Errno::AGAIN),
                _ => {}
            }
            let _announcement = self.process.futex_table().announce(word);
            match Wait::until(word, claim(before), is_real_time, timeout)?.perform(0) {
                Ok(_) | Err(Errno::AGAIN) => {}
                Err(Errno::INTR) => return Err(RESTART),
                Err(errno) => return Err(errno),
            }
        }
    }

    fn unlock_owned(&self, word: usize) -> Result<usize> {
        let is_own = |value| owner(value) == self.id() as u32;
        if !is_own(memory::update_word(word, |value| is_own(value).then_some(0))?) {
            return Err(Errno::PERM);
        }
        self.wake_one(word);
        Ok(0)
    }

    fn wake_one(&self, word: usize) {
        if memory::is_shareable(word) {
            // A sleeper that is on its way to another rank will find the changed word there.
            let wake = Wake::any(word, 1);
            if image::if_away(|image| image.peer.tell(Order::Wake(wake))).is_none() {
                self.wake(wake);
            }
        } else {
            // Like the kernel, this ignores an invalid address.
            let _ = futex::wake_in_kernel(word);
        }
    }

    pub(super) fn announce_exit(&self) {
        if self.tid_address != 0 && memory::write(self.tid_address, &0_u32).is_ok() {
            self.wake_one(self.tid_address);
        }
    }

    pub(super) fn set_robust_list(&mut self, call: Call) -> Result<usize> {
        call.make()?;
        self.context.robust_list = RobustList(call.arguments[0]);
        if let Some(seat) = &self.seat {
            seat.set_robust_list(self.context.robust_list);
            self.robust_pin = Some(Pin::new(call.arguments[0], false));
            if image::current().is_none() {
                // The kernel too ignores a list that it cannot read.
                let _ = memory::read::<usize>(call.arguments[0]);
            }
        }
        Ok(0)
    }

    pub(super) fn abandon_robust_mutexes(&self) {
        self.context.robust_list.abandon(|word| self.wake_one(word));
    }
}
