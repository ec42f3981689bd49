//! Chooses how each system call is performed.

#![allow(non_upper_case_globals)]

use std::os::unix::ffi::OsStrExt;

#[allow(clippy::wildcard_imports)]
use libc::*;
use rustix::io::{Errno, Result};
use scifs_omp_abi::{PAGE_BYTES, REGIONS_MAX, call};

use super::{Process, Thread};
use crate::cpu::{self, Call};
use crate::space::Space;
use crate::{calls, clocks, lock, memory, procfs, remote, report};

const PR_GET_AUXV: i32 = 0x4155_5856;
const ARCH_SET_FS: i32 = 0x1002;
const ARCH_GET_FS: i32 = 0x1003;

impl Thread {
    pub(super) fn dispatch(&mut self, request: Call) -> Result<usize> {
        let [first, second, third, fourth, ..] = request.arguments;
        let mask = self.signals.mask;
        let Process { peers, executable, .. } = self.process;
        let is_own = |descriptor: usize| report::own_descriptors().contains(&(descriptor as i32));
        let names = |path, name| memory::read_text(path).is_ok_and(|path| procfs::names(&path, name));
        let done = |()| 0;
        match request.number {
            call::BOARD..=call::FAIL => self.answer_library(request),
            SYS_futex => calls::futex(request, mask),
            _ if calls::is_transfer(&request) => calls::transfer(request, mask, &mut self.buffer),

            SYS_brk | SYS_mmap | SYS_munmap | SYS_mremap | SYS_mprotect | SYS_madvise | SYS_msync
            | SYS_shmat => self.change_space(|space| space.perform(request)),
            SYS_mlock | SYS_mlock2 | SYS_munlock if !memory::is_shared(first) => request.make(),
            SYS_mlock | SYS_mlock2 | SYS_mlockall => {
                report::warn("mlock has no effect: pages can still move to other nodes and their disks");
                Ok(0)
            }
            SYS_munlock => Ok(0),
            SYS_setrlimit | SYS_prlimit64 => {
                let result = calls::pass_on(request, mask, executable);
                self.change_space(Space::grow_stack).and(result)
            }
            SYS_clock_gettime | SYS_getrusage | SYS_times if self.is_in_job => {
                let result = calls::pass_on(request, mask, executable)?;
                clocks::add_remote_cpu_time(request, || peers.cpu_nanos(), self.remote_nanos())
                    .map(|()| result)
            }

            SYS_rt_sigaction => self.signals.sigaction(first as i32, second, third).map(done),
            SYS_rt_sigprocmask => self.signals.sigprocmask(first as i32, second, third).map(done),
            SYS_sigaltstack => self.signals.sigaltstack(&self.context, first, second).map(done),
            SYS_rt_sigreturn => self.signals.sigreturn(&mut self.context),
            // A thread that is away receives a signal only when it returns.
            SYS_tgkill | SYS_rt_tgsigqueueinfo if self.is_in_job && second as i32 != cpu::thread_id() => {
                let result = calls::pass_on(request, mask, executable);
                peers.kick();
                result
            }

            SYS_clone => self.clone(request.arguments),
            SYS_fork => self.clone([SIGCHLD as usize, 0, 0, 0, 0, 0]),
            SYS_vfork => self.clone([(CLONE_VM | CLONE_VFORK | SIGCHLD) as usize, 0, 0, 0, 0, 0]),
            SYS_execve => self.execute(first, second, third),
            SYS_exit_group => {
                if self.is_in_job {
                    self.finish_job(first);
                }
                request.make()
            }
            SYS_set_tid_address => {
                self.tid_address = first;
                Ok(cpu::thread_id() as usize)
            }
            SYS_arch_prctl => match first as i32 {
                ARCH_SET_FS => {
                    self.context.thread_pointer = second;
                    Ok(0)
                }
                ARCH_GET_FS => memory::write(second, &self.context.thread_pointer).map(done),
                _ => Err(Errno::INVAL),
            },

            SYS_close if is_own(first) => Err(Errno::BADF),
            SYS_dup2 | SYS_dup3 if is_own(second) => Err(Errno::BUSY),
            SYS_close_range => calls::close_range(first as u32, second as u32, third),
            SYS_openat if names(second, "maps") => {
                let space = lock(&self.process.space);
                procfs::open_maps(|address| space.source(address)).map_err(|_| Errno::IO)
            }
            SYS_open if names(first, "auxv") => procfs::open_auxv().map_err(|_| Errno::IO),
            SYS_openat if names(second, "auxv") => procfs::open_auxv().map_err(|_| Errno::IO),
            SYS_prctl if matches!(first as i32, PR_GET_AUXV | PR_SET_SECCOMP | PR_SET_VMA) => {
                Err(Errno::INVAL)
            }
            SYS_readlink if names(first, "exe") => self.name_executable(second, third),
            SYS_readlinkat if names(second, "exe") => self.name_executable(third, fourth),

            // With these, the kernel would access the memory later, or they would affect only one rank.
            // Programs expect that a kernel may lack them.
            SYS_clone3
            | SYS_execveat
            | SYS_rseq
            | SYS_set_robust_list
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
            _ => calls::pass_on(request, mask, executable),
        }
    }

    fn change_space<T>(&self, change: impl FnOnce(&mut Space) -> T) -> T {
        let mut space = lock(&self.process.space);
        let result = change(&mut space);
        if self.is_in_job {
            self.process.peers.send_protections(&mut space);
        }
        result
    }

    fn name_executable(&self, buffer: usize, room: usize) -> Result<usize> {
        let path = self.process.executable.as_os_str().as_bytes();
        let length = path.len().min(room);
        memory::write(buffer, &path[..length]).map(|()| length)
    }

    fn answer_library(&mut self, request: Call) -> Result<usize> {
        let [first, second, ..] = request.arguments;
        let Process { placer, peers, space, settings, cpus, .. } = self.process;
        let message = || {
            let mut text = vec![0; second.min(PAGE_BYTES)];
            memory::read_bytes(first, &mut text).map(|()| String::from_utf8_lossy(&text).into_owned())
        };
        match request.number {
            call::BOARD => return Ok(memory::shared().segment.address()),
            call::WARN => report::warn(&message()?),
            call::FAIL => report::fail(message()?),
            call::MOVE if first < settings.size => {
                // With OMP_PROC_BIND, libgomp binds the main thread to one CPU, which new threads inherit.
                if self.rank.replace(first).is_none()
                    && let Some(cpus) = cpus
                {
                    rustix::thread::sched_setaffinity(None, cpus)?;
                }
            }
            call::BARRIER if !self.is_in_job => report::fail(
                "a child of fork cannot finish its parent's parallel region; let it call exec or _exit",
            ),
            _ if !self.is_in_job => {}
            call::BEGIN if first < REGIONS_MAX => lock(placer).begin(first, space),
            call::END => lock(placer).end(peers),
            call::BARRIER => return remote::barrier(first, self.signals.mask),
            _ => return Err(Errno::INVAL),
        }
        Ok(0)
    }
}
