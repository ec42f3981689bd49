//! Chooses how each system call is performed.

#![allow(non_upper_case_globals)]

use std::fs::File;
use std::os::fd::IntoRawFd;
use std::sync::atomic::Ordering::Relaxed;

#[allow(clippy::wildcard_imports)]
use libc::*;
use rustix::io::{Errno, Result};
use scifs_spread_abi::{PAGE_BYTES, call};

use super::Thread;
use super::pause::Pause;
use crate::calls::Bulk;
use crate::cpu::{self, Call};
use crate::link::Key;
use crate::memory::paging;
use crate::space::Space;
use crate::{calls, clocks, cpus, lock, memory, procfs, report};

const PR_GET_AUXV: i32 = 0x4155_5856;

/// The calls that any rank answers, or in which a thread only waits for others.
pub(super) const CALLS_WITHOUT_HOME: [i64; 9] = [
    SYS_futex,
    SYS_sched_yield,
    SYS_getcpu,
    SYS_nanosleep,
    SYS_clock_nanosleep,
    call::MEET,
    call::GATHER,
    call::ROUSE,
    call::STOP,
];

/// Returns whether a call depends on which numbers of descriptors are free. Programs rely on that for no others.
fn numbers_descriptors(call: &Call) -> bool {
    match call.number {
        SYS_open | SYS_openat | SYS_openat2 | SYS_creat | SYS_pipe | SYS_pipe2 | SYS_socket => true,
        SYS_dup | SYS_dup2 | SYS_dup3 | SYS_close | SYS_close_range => true,
        SYS_fcntl => matches!(call.arguments[1] as i32, F_DUPFD | F_DUPFD_CLOEXEC),
        _ => false,
    }
}

impl Thread {
    pub(super) fn perform(&mut self, request: Call) -> Result<usize> {
        if let Some(seat) = self.seat.as_ref().filter(|_| !CALLS_WITHOUT_HOME.contains(&request.number)) {
            seat.calls.fetch_add(1, Relaxed);
        }
        cpu::take_tick();
        let temporary_mask = calls::temporary_mask(&request);
        let result = if self.signals.interrupts_at_once(temporary_mask) {
            Err(Errno::INTR)
        } else if self.seat.is_some() && numbers_descriptors(&request) {
            paging::number_descriptors(|| self.dispatch(request))
        } else {
            self.dispatch(request)
        };
        if result == Err(Errno::INTR) {
            Err(self.signals.end_interrupted_call(temporary_mask))
        } else {
            result
        }
    }

    fn dispatch(&mut self, request: Call) -> Result<usize> {
        let [first, second, third, ..] = request.arguments;
        let process = self.process;
        let pass_on = || calls::pass_on(request, &process.executable.link);
        let done = |()| 0;
        match request.number {
            call::BOARD..=call::FAIL | call::ROUSE | call::GATHER => self.answer_library(request),
            call::CLOCK => Ok(clocks::read_for_program(first as i64) as usize),
            SYS_futex => self.futex(request),
            SYS_sched_yield => request.make(),
            _ if calls::is_transfer(&request) => self.transfer(request),

            SYS_brk | SYS_mmap | SYS_munmap | SYS_mremap | SYS_mprotect | SYS_madvise | SYS_msync
            | SYS_shmat => self.change_space(request, |space| space.perform(request)),
            SYS_mlock | SYS_mlock2 | SYS_munlock
                if !memory::is_shareable(first)
                    && !paging::has_outlier(&(first..first.saturating_add(second))) =>
            {
                request.make()
            }
            SYS_mlock | SYS_mlock2 | SYS_mlockall => {
                report::warn("mlock has no effect: pages can still move to other nodes and their disks");
                Ok(0)
            }
            SYS_munlock => Ok(0),
            SYS_setrlimit | SYS_prlimit64 => self.change_limit(request),
            SYS_clock_gettime | SYS_getrusage | SYS_times | SYS_wait4 | SYS_waitid => {
                let result = pass_on()?;
                self.add_remote_cpu_time(request, result).map(|()| result)
            }
            SYS_setitimer | SYS_timer_create => self.stay_for_cpu_timer(request).and_then(|()| pass_on()),
            SYS_sched_getaffinity | SYS_sched_setaffinity if process.has_virtual_cpus() => {
                process.cpus.affinity(request).unwrap_or_else(pass_on)
            }
            SYS_getcpu if process.has_virtual_cpus() => {
                cpus::getcpu(request, process.cpus.current(self.id(), self.rank())).map(done)
            }

            // Programs such as xz go on without a sandbox that the kernel lacks.
            SYS_landlock_create_ruleset | SYS_landlock_restrict_self => {
                report::warn(
                    "the program runs without its Landlock sandbox, which would cut it off from the other nodes",
                );
                Err(Errno::NOSYS)
            }
            SYS_setuid | SYS_setgid | SYS_setreuid | SYS_setregid | SYS_setresuid | SYS_setresgid
            | SYS_setgroups | SYS_capset | SYS_chroot | SYS_pivot_root => self.change_privileges(request),

            _ if let Some(result) = self.signals.perform(&mut self.context, request, pass_on) => result,

            SYS_clone => self.clone(request.arguments),
            SYS_fork => self.clone([SIGCHLD as usize, 0, 0, 0, 0, 0]),
            SYS_vfork => self.clone([(CLONE_VM | CLONE_VFORK | SIGCHLD) as usize, 0, 0, 0, 0, 0]),
            // The link to a worker must neither lead out of a namespace, nor be missing from a thread's descriptors.
            SYS_unshare | SYS_setns => self.change_namespaces(request).inspect_err(|errno| {
                if *errno == Errno::INVAL && self.peers().is_some() {
                    report::warn(
                        "unshare or setns has failed; some namespaces need a process with a single thread, \
                         and SciFS has added its own, so enter those before `scifs spread`",
                    );
                }
            }),
            SYS_execve => self.execute(first, second, third),
            SYS_exit_group => {
                if self.seat.is_some() {
                    process.finish();
                }
                request.make()
            }
            SYS_set_tid_address => {
                self.tid_address = first;
                Ok(self.id() as usize)
            }
            SYS_set_robust_list => self.set_robust_list(request),
            SYS_arch_prctl => self.context.arch_prctl(request).unwrap_or(Err(Errno::INVAL)),

            SYS_close | SYS_fcntl | SYS_ioctl | SYS_fstat | SYS_newfstatat
                if report::is_own(first as i32) =>
            {
                Err(Errno::BADF)
            }
            SYS_fcntl if matches!(second as i32, F_SETLK | F_SETLKW) => {
                memory::image::before_record_lock();
                pass_on()
            }
            // SciFS opens the files that a process has mapped, which would break the lease and signal its holder.
            SYS_fcntl if (second as i32, third as i32) == (F_SETLEASE, F_WRLCK) => {
                report::warn("F_SETLEASE has failed, because write leases are not available");
                Err(Errno::AGAIN)
            }
            // The position of a descriptor lags while its process is away, so no other may take it unnoticed.
            SYS_pidfd_getfd => {
                report::warn(
                    "pidfd_getfd has failed, because it is not available; pass descriptors over a socket",
                );
                Err(Errno::NOSYS)
            }
            SYS_dup2 | SYS_dup3 if report::is_own(second as i32) => {
                report::warn("dup2 has failed, because SciFS uses that descriptor; choose one below 900");
                Err(Errno::BUSY)
            }
            SYS_close_range => {
                if third as u32 & CLOSE_RANGE_UNSHARE != 0 {
                    self.prepare_own_descriptors()?;
                    return self.without_reclaimer(|| calls::close_range(first as u32, second as u32, third));
                }
                calls::close_range(first as u32, second as u32, third)
            }
            SYS_open => self.open_substitute(first).unwrap_or_else(pass_on),
            SYS_openat => self.open_substitute(second).unwrap_or_else(pass_on),
            SYS_prctl if matches!(first as i32, PR_GET_AUXV | PR_SET_SECCOMP | PR_SET_VMA) => {
                Err(Errno::INVAL)
            }
            SYS_prctl if first as i32 == PR_SET_DUMPABLE && second == 0 && process.settings.size > 1 => {
                report::warn("PR_SET_DUMPABLE does not hide the memory from this user's other processes");
                pass_on()
            }

            // With these, the kernel would access the memory later, or they would affect only one rank.
            // Programs expect that a kernel may lack them.
            SYS_clone3
            | SYS_execveat
            | SYS_rseq
            | SYS_futex_waitv
            | SYS_membarrier
            | SYS_io_setup
            | SYS_io_uring_setup
            | SYS_vmsplice
            | SYS_userfaultfd
            | SYS_seccomp
            | SYS_mincore
            | SYS_mbind
            | SYS_get_mempolicy
            | SYS_set_mempolicy
            | SYS_move_pages
            | SYS_remap_file_pages
            | SYS_pkey_alloc
            | SYS_pkey_mprotect
            | SYS_mseal
            | SYS_process_madvise
            | SYS_process_vm_readv
            | SYS_process_vm_writev => Err(Errno::NOSYS),
            _ => pass_on(),
        }
    }

    fn transfer(&mut self, request: Call) -> Result<usize> {
        let Some(bulk) = Bulk::of(request) else { return calls::transfer(request, &mut self.buffer) };
        let _pin =
            (self.seat.is_some() && bulk.wants_memory_in_place()).then(|| self.process.moves.reside().pin());
        bulk.perform(&mut self.buffer)
    }

    fn change_space<T>(&self, request: Call, change: impl FnOnce(&mut Space) -> T) -> T {
        let mut space = lock(&self.process.space);
        let needs_pause = space.replaces_data(request) && self.seat.is_some();
        let _pause = needs_pause.then(|| Pause::begin(self.peers(), &space));
        let result = change(&mut space);
        if let Some(peers) = self.peers() {
            peers.send_protections(&mut space);
        }
        result
    }

    fn change_namespaces(&self, request: Call) -> Result<usize> {
        if request.number == SYS_unshare && request.arguments[0] as i32 & CLONE_FILES != 0 {
            self.prepare_own_descriptors()?;
        }
        self.confine()?;
        self.without_reclaimer(|| calls::pass_on(request, &self.process.executable.link))
    }

    /// Prepares for a thread that stops sharing its descriptors.
    fn prepare_own_descriptors(&self) -> Result<()> {
        self.confine()?;
        if self.is_alone() { Ok(()) } else { paging::forbid() }
    }

    /// The thread that an action must not leave behind is not a part of the child of a vfork.
    fn without_reclaimer<T>(&self, action: impl FnOnce() -> T) -> T {
        if self.seat.is_some() { paging::without_reclaimer(action) } else { action() }
    }

    fn change_limit(&self, request: Call) -> Result<usize> {
        let (target, resource, new_limit) = match (request.number, request.arguments) {
            (SYS_setrlimit, [resource, limit, ..]) => (0, resource, limit),
            (_, [target, resource, limit, ..]) => (target as u32, resource, limit),
        };
        let is_own = self.seat.is_some() && (target == 0 || target == std::process::id());
        // The kernel must check these against all that the process uses.
        let is_of_usage = matches!(resource as u32, RLIMIT_CPU | RLIMIT_AS | RLIMIT_DATA);
        if is_own && is_of_usage && memory::read(new_limit).is_ok_and(|limit: u64| limit != RLIM_INFINITY) {
            self.confine()?;
        }
        // Afterwards the kernel would refuse even the buffers that sharing the memory needs.
        if is_own && resource as u32 == RLIMIT_DATA && memory::read(new_limit).is_ok_and(memory::is_low_limit)
        {
            cpu::block_signals()?;
            self.process.share_memory_early();
        }
        let was_limited = memory::is_limited();
        let result = calls::pass_on(request, &self.process.executable.link);
        if memory::is_limited() && !was_limited {
            report::warn(
                "RLIMIT_AS and RLIMIT_DATA do not bound the program's allocations, but can make its threads \
                 and system calls fail; limit the cluster's memory= instead",
            );
        }
        self.change_space(request, Space::grow_stack).and(result)
    }

    /// Opens a replacement for a file in which the kernel would describe this executable or this machine, or
    /// for the program's executable.
    fn open_substitute(&self, path: usize) -> Option<Result<usize>> {
        let path = memory::read_text(path).ok()?;
        if ["mem", "pagemap"].iter().any(|name| procfs::names(&path, name)) {
            // These show the memory of rank 0.
            return self.confine().err().map(Err);
        }
        let opened = if self.process.executable.is_wanted_by_loader(path.as_bytes()) {
            File::open(&self.process.executable.link).map(|file| file.into_raw_fd() as usize)
        } else if procfs::names(&path, "maps") {
            let space = lock(&self.process.space);
            procfs::open_maps(|mapping| space.regions(mapping))
        } else if procfs::names(&path, "auxv") {
            procfs::open_auxv()
        } else if self.process.has_virtual_cpus() {
            procfs::open_with(self.process.cpus.file(&path)?.as_bytes())
        } else {
            return None;
        };
        Some(opened.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO)))
    }

    /// Makes a call with which the program may give up privileges. Its code can do anything that the process
    /// of a rank can, so it must not run on the others afterwards.
    fn change_privileges(&self, request: Call) -> Result<usize> {
        let privileges = || {
            let mut saved = [[0_u32; 3]; 2];
            for (number, ids) in [SYS_getresuid, SYS_getresgid].into_iter().zip(&mut saved) {
                Call::new(number, &ids.each_mut().map(|id| &raw mut *id as usize)).make()?;
            }
            Ok::<_, Errno>((saved, rustix::process::getgroups()?, rustix::thread::capabilities(None)?))
        };
        let before = privileges()?;
        // The file may be out of reach afterwards.
        let key = Key::read(&self.process.settings.job_file).ok();
        let result = self.without_reclaimer(|| calls::pass_on(request, &self.process.executable.link))?;
        let is_confined = matches!(request.number, SYS_chroot | SYS_pivot_root);
        if is_confined || privileges()? != before {
            // A signal that has arrived waits for the end of the call.
            let _ = cpu::block_signals();
            if self.seat.is_some() {
                self.process.confine();
            }
            self.process.retire(key, self.seat.is_none());
        }
        Ok(result)
    }

    fn answer_library(&mut self, request: Call) -> Result<usize> {
        let [first, second, ..] = request.arguments;
        let message = || {
            let mut text = vec![0; second.min(PAGE_BYTES)];
            memory::read_bytes(first, &mut text).map(|()| String::from_utf8_lossy(&text).into_owned())
        };
        match (request.number, &self.seat) {
            (call::BOARD, _) => return Ok(std::ptr::from_ref(memory::board()) as usize),
            (call::WARN, _) => report::warn(&message()?),
            (call::FAIL, _) => report::fail(message()?),
            (call::PREFER, Some(seat)) => self.process.seats.prefer(seat, first),
            (call::GATHER, _) => return self.process.meetings.meet(request),
            (call::MEET, _) if !self.is_child() => return self.process.meetings.meet(request),
            (call::MEET, _) => report::fail(
                "a child of fork cannot finish its parent's parallel region; let it call exec or _exit",
            ),
            (call::ROUSE, _) if !self.is_child() => self.process.meetings.rouse(request)?,
            (call::DISSOLVE, Some(_)) => self.process.meetings.dissolve(first),
            _ => {}
        }
        Ok(0)
    }
}
