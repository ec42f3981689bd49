//! Runs one of the program's threads, and chooses how each of its system calls is performed.

#![allow(non_upper_case_globals)]

#[allow(clippy::wildcard_imports)]
use libc::*;
use rustix::io::{Errno, Result};

use super::{Process, c_string, debugger, mappings};
use crate::calls::{self, Copies};
use crate::cpu::{self, Call, Context, Cpu, PR_SET_SYSCALL_USER_DISPATCH, RESTART, Signal, Stop};
use crate::report::{self, OrFail};
use crate::robust::RobustList;
use crate::signals::{self, Delivery, Signals};
use crate::{futex, lock, memory, procfs};

const TRACE_ME: usize = PTRACE_TRACEME as usize;

pub(super) struct Thread {
    pub(super) process: &'static Process,
    pub(super) cpu: Cpu,
    pub(super) context: Context,
    pub(super) signals: Signals,
    /// The word that is cleared when it exits; see set_tid_address(2).
    pub(super) tid_address: usize,
    /// The arguments of execve(2). They are kept here so that the parent frees them after vfork(2).
    pub(super) exec_arguments: Copies,
}

impl Thread {
    pub(super) fn new(process: &'static Process, context: Context, signals: Signals) -> Self {
        Self { process, cpu: Cpu::new(), context, signals, tid_address: 0, exec_arguments: Copies::default() }
    }

    /// Runs an attached thread and cleans up after it. The first thread of a process does not return, because its
    /// status may become that of the process.
    pub(super) fn live(&mut self) {
        let status = debugger::show_as_caller(&raw const self.context.registers, || self.run());
        // Like the kernel, this ignores an invalid address.
        let wake_one = |word| _ = futex::wake_in_kernel(word);
        self.context.robust_list.abandon(wake_one);
        if self.tid_address != 0 && memory::write(self.tid_address, &0_u32).is_ok() {
            wake_one(self.tid_address);
        }
        if cpu::thread_id().cast_unsigned() == std::process::id() {
            Call::new(SYS_exit, &[status]).make().or_fail("exit");
        }
    }

    /// Returns the thread's exit status.
    fn run(&mut self) -> usize {
        loop {
            while let Some(signal) = self.signals.next() {
                self.deliver(signal);
            }
            let call = match self.cpu.run(&mut self.context, self.signals.mask, || false) {
                Stop::Prevented | Stop::Interrupted | Stop::Tick => continue,
                Stop::Fault(signal) => {
                    self.deliver(signal);
                    continue;
                }
                Stop::Call => self.context.call(),
            };
            let result = match call.number {
                SYS_exit => match cpu::block_signals() {
                    Ok(()) => return call.arguments[0],
                    Err(errno) => Err(errno),
                },
                _ => self.perform(call),
            };
            self.context.finish_call(result);
        }
    }

    fn deliver(&mut self, signal: Signal) {
        if let Delivery::Unhandled(signal) = self.signals.deliver(&mut self.context, signal) {
            signals::perform_default(signal.number).or_fail("raise a signal");
        }
    }

    fn perform(&mut self, call: Call) -> Result<usize> {
        let temporary_mask = calls::temporary_mask(&call);
        let is_interrupted = self.signals.interrupts_at_once(temporary_mask);
        match if is_interrupted { Err(Errno::INTR) } else { self.dispatch(call) } {
            Err(Errno::INTR) => Err(self.signals.end_interrupted_call(temporary_mask)),
            result => result,
        }
    }

    fn dispatch(&mut self, call: Call) -> Result<usize> {
        let pass_on = || call.make_interruptibly();
        if let Some(result) = mappings::perform(call) {
            return result;
        }
        if let Some(result) = self.signals.perform(&mut self.context, call, pass_on) {
            return result;
        }
        match (call.number, call.arguments) {
            (SYS_brk, [wanted, ..]) => Ok(lock(&self.process.program_break).set(wanted)),
            (SYS_arch_prctl, _) => self.context.arch_prctl(call).unwrap_or_else(pass_on),

            (SYS_clone, arguments) => self.clone(arguments),
            (SYS_fork, _) => self.clone([SIGCHLD as usize, 0, 0, 0, 0, 0]),
            (SYS_vfork, _) => self.clone([(CLONE_VM | CLONE_VFORK | SIGCHLD) as usize, 0, 0, 0, 0, 0]),
            (SYS_execve | SYS_execveat, _) => self.execute(call),
            (SYS_ptrace, [TRACE_ME, ..]) if self.signals.is_only_thread() => self.leave_to_debugger(),
            (SYS_set_tid_address, [address, ..]) => {
                self.tid_address = address;
                Ok(cpu::thread_id() as usize)
            }
            (SYS_set_robust_list, [head, ..]) => {
                pass_on().inspect(|_| self.context.robust_list = RobustList(head))
            }

            (SYS_open | SYS_stat | SYS_readlink, _) => self.pass_on_with_path(call, 0),
            (SYS_openat | SYS_openat2 | SYS_newfstatat | SYS_statx | SYS_readlinkat, _) => {
                self.pass_on_with_path(call, 1)
            }
            (SYS_close, [descriptor, ..]) if report::is_own(descriptor as i32) => Err(Errno::BADF),
            (SYS_dup2 | SYS_dup3, [_, descriptor, ..]) if report::is_own(descriptor as i32) => {
                report::warn("dup2 has failed, because SciFS uses that descriptor; choose one below 900");
                Err(Errno::BUSY)
            }
            (SYS_close_range, [first, last, flags, ..]) => {
                calls::close_range(first as u32, last as u32, flags)
            }

            // This executable uses the last two itself. Programs expect that a kernel may lack any of them.
            (SYS_clone3 | SYS_rseq, _) => Err(Errno::NOSYS),
            (SYS_prctl, [PR_SET_SYSCALL_USER_DISPATCH, ..]) => Err(Errno::INVAL),
            _ => pass_on(),
        }
    }

    /// Lets the program repeat its `PTRACE_TRACEME` without this runtime. The next system call would stop it with
    /// SIGSYS, for which its parent is not prepared, and which the parent of a vfork cannot even see.
    fn leave_to_debugger(&mut self) -> Result<usize> {
        cpu::set_mask(!0);
        if cpu::caught().next().is_some() {
            return Err(RESTART);
        }
        report::warn(
            "warning: a program that a debugger starts maps files on the slow path, unless it calls glibc; attach \
             the debugger after the program has started",
        );
        cpu::stop_dispatch()?;
        self.context.finish_call(Err(RESTART));
        self.signals.abandon(&mut self.cpu, &self.context)
    }

    /// Makes a call that has a path among its arguments. `/proc/self/exe` must lead to the program.
    fn pass_on_with_path(&self, mut call: Call, position: usize) -> Result<usize> {
        let path = memory::read_text(call.arguments[position]);
        if !path.is_ok_and(|path| procfs::names(&path, "exe")) {
            return call.make_interruptibly();
        }
        let link = c_string(&self.process.executable.link);
        call.arguments[position] = link.as_ptr() as usize;
        call.make_interruptibly()
    }
}
