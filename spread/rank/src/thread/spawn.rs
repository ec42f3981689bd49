//! New threads and child processes.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::io;
use std::os::fd::AsRawFd;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, mpsc};

use rustix::io::{Errno, Result};

use super::Thread;
use super::pause::Pause;
use crate::cpu::RESTART;
use crate::memory::{image, paging};
use crate::report::{self, OrFail};
use crate::robust::RobustList;
use crate::runners::{self, Runner};
use crate::wire::Order;
use crate::{cpu, job, lock, memory, peer};

/// The flags of clone(2) for a thread and for vfork(2), and those that any kind of child may have.
pub(crate) const THREAD: i32 =
    libc::CLONE_VM | libc::CLONE_FS | libc::CLONE_FILES | libc::CLONE_SIGHAND | libc::CLONE_THREAD;
pub(crate) const VFORK: i32 = libc::CLONE_VM | libc::CLONE_VFORK;
pub(crate) const OPTIONAL: i32 = libc::CLONE_SETTLS
    | libc::CLONE_PARENT_SETTID
    | libc::CLONE_CHILD_SETTID
    | libc::CLONE_CHILD_CLEARTID
    | libc::CLONE_DETACHED;
/// The stack on which this process's own code runs for a thread or a child.
pub(crate) const STACK_BYTES: usize = 512 << 10;

pub(crate) fn check(result: c_int) -> Result<usize> {
    usize::try_from(result)
        .map_err(|_| Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::AGAIN))
}

impl Thread {
    pub(super) fn clone(&mut self, arguments: [usize; 6]) -> Result<usize> {
        let [flags, stack, parent_word, child_word, thread_pointer, _] = arguments;
        let flags = flags as i32;
        // A signal that has arrived already is handled first, as in the kernel.
        cpu::block_signals()?;
        let if_set = |flag, address| if flags & flag == 0 { 0 } else { address };
        let is_thread = flags & !(OPTIONAL | libc::CLONE_SYSVSEM) == THREAD;
        let signals = if is_thread { self.signals.for_new_thread() } else { self.signals.for_new_process() };
        let mut child = Self::new(self.process, Runner::new(), self.context.clone(), signals);
        child.context.finish_call(Ok(0));
        child.context.robust_list = RobustList::default();
        child.tid_address = if_set(libc::CLONE_CHILD_CLEARTID, child_word);
        if stack != 0 {
            child.context.registers.rsp = stack;
        }
        if flags & libc::CLONE_SETTLS != 0 {
            child.context.thread_pointer = thread_pointer;
        }
        let words =
            [if_set(libc::CLONE_PARENT_SETTID, parent_word), if_set(libc::CLONE_CHILD_SETTID, child_word)];
        if is_thread {
            self.start(child, words)
        } else if flags & !(libc::CSIGNAL | libc::CLONE_PIDFD) == VFORK {
            // The child has no seat, and so could not be told to stop for a move.
            let _pin = self.seat.is_some().then(|| self.process.moves.reside().pin());
            child.run_while_parent_waits(flags, if_set(libc::CLONE_PIDFD, parent_word))
        } else if flags & !OPTIONAL == libc::SIGCHLD {
            let id = self.fork()?;
            if id == 0 {
                child.process = Box::leak(Box::new(self.process.for_child()));
                child.runner.cpu.attach();
                self.process.cpus.inherit(self.id(), child.id());
                // The old value refers to what the child has forgotten.
                std::mem::forget(std::mem::replace(self, child));
                // This may fault at the end of a file, which the child survives only once it is attached.
                lock(&self.process.space).make_private();
                self.take_seat(0);
                memory::write_optional(words[1], &self.id())?;
            } else {
                memory::write_optional(words[0], &(id as u32))?;
            }
            Ok(id)
        } else {
            report::warn(&format!(
                "clone with the flags {flags:#x} is not supported; use fork or pthread_create"
            ));
            Err(Errno::INVAL)
        }
    }

    /// Starts a thread, which first stores its ID in two words unless their addresses are null.
    fn start(&self, mut child: Self, words: [usize; 2]) -> Result<usize> {
        let parent = self.id();
        let rank = self.seat.is_some().then(|| self.process.admit_thread());
        let (sender, receiver) = mpsc::channel();
        let body = move || {
            child.runner.cpu.attach();
            child.process.cpus.inherit(parent, child.id());
            if let Some(rank) = rank {
                child.take_seat(rank);
            }
            for word in words {
                // Like the kernel, this ignores an invalid address.
                let _ = memory::write_optional(word, &child.id());
            }
            sender.send(child.id() as usize).or_fail("report a new thread");
            child.live();
        };
        let builder = std::thread::Builder::new().stack_size(STACK_BYTES);
        cpu::with_signals_blocked(|| builder.spawn(body)).map_err(|_| Errno::AGAIN)?;
        receiver.recv().map_err(|_| Errno::AGAIN)
    }

    /// Runs a child that shares the memory until it calls execve(2) or exits.
    fn run_while_parent_waits(mut self, flags: i32, pidfd_address: usize) -> Result<usize> {
        extern "C" fn run(child: *mut c_void) -> c_int {
            // SAFETY: the owner of the value is suspended.
            let child = unsafe { &mut *child.cast::<Thread>() };
            job::table().own_usage().clear();
            child.runner.cpu.attach();
            child.run() as c_int
        }
        let mut stack = Vec::<u128>::with_capacity(STACK_BYTES / size_of::<u128>());
        let top = stack.spare_capacity_mut().as_mut_ptr_range().end;
        let mut pidfd: c_int = -1;
        let clone = || {
            // SAFETY: the child has its own stack, and takes this thread's place in every other respect.
            check(unsafe { libc::clone(run, top.cast(), flags, (&raw mut self).cast(), &raw mut pidfd) })
        };
        let id = paging::serve_vfork(|| cpu::idly(|| cpu::with_signals_blocked(clone)))?;
        if peer::is_link_abandoned() {
            report::fail("the child of a vfork was killed on another rank, and its parent cannot continue");
        }
        image::if_away(|image| image.peer.tell(Order::Dismiss { thread: id as i32 }));
        memory::write_optional(pidfd_address, &pidfd).map(|()| id)
    }

    /// The kernel copies private memory on write. It cannot do that for shared pages, so the child gets a copy
    /// of all of those at once.
    fn fork(&self) -> Result<usize> {
        let mut space = lock(&self.process.space);
        let mut pause = space.is_shared().then(|| Pause::begin(self.peers(), &space));
        let snapshots = memory::shared().snapshot();
        if let Some(pause) = &mut pause {
            pause.resume_other_ranks();
        }
        let snapshots = match snapshots {
            Ok(snapshots) => snapshots,
            Err(errno) => {
                drop((pause, space));
                return Err(self.recover_from_failed_copy(errno));
            }
        };
        let mut current = image::hold_exclusively();
        let Some(child_image) = current.as_deref().map_or(Some(None), |image| image.fork().map(Some)) else {
            // The kernel of rank 0 decides whether the fork fails.
            drop((current, pause, space));
            return self.come_home().and(Err(RESTART));
        };
        let lineage = space.lineage.bequeath();
        let pager = paging::Fork::prepare()?;
        let id = self.fork_with_locks()?;
        if id == 0 {
            if let Some(image) = &child_image {
                image.pass.subscribe();
            }
            let of_image =
                child_image.iter().flat_map(|image| [image.peer.socket(), image.pass.descriptor()]);
            let kept = self.process.job_descriptors().chain([self.process.executable.file.as_raw_fd()]);
            report::leave_job(&Vec::from_iter(kept.chain(of_image).chain(pager.descriptors())));
            pager.become_child();
            image::USES_RECORD_LOCKS.store(false, SeqCst);
            // The parent's image refers to the link that has just been closed.
            std::mem::forget(std::mem::replace(&mut *current, child_image.map(Arc::new)));
            space.lineage = lineage;
            runners::registry().clear();
            memory::shared().replace_by(snapshots);
            memory::board().is_spread.store(false, SeqCst);
            memory::board().machine.is_memory_shared.store(false, SeqCst);
            job::table().own_usage().clear();
        }
        Ok(id)
    }

    /// Returns the result of a fork that could not copy the shared memory. It starts over if that memory can
    /// become private, because a child inherits far units without a copy.
    fn recover_from_failed_copy(&self, errno: Errno) -> Errno {
        if errno == Errno::IO {
            memory::fail_unavailable();
        }
        if errno == Errno::NOMEM && self.seat.is_some() && self.process.unshare_memory() {
            return RESTART;
        }
        report::warn(&format!(
            "fork cannot copy the program's memory to the machine of rank 0: {errno}; use posix_spawn or system"
        ));
        errno
    }

    fn fork_with_locks(&self) -> Result<usize> {
        let _locks = (
            runners::registry(),
            self.process.cpus.lock_for_fork(),
            memory::shared().lock_for_fork(),
            report::lock_for_fork(),
        );
        // SAFETY: this thread holds the locks that the child needs, apart from those that libc handles.
        cpu::with_signals_blocked(|| check(unsafe { libc::fork() }))
    }
}
