//! Makes an intercepted thread perform other system calls instead of its own, with ptrace(2).
//!
//! The thread is traced only until its call returns, so debuggers and the mount guard can attach at any other
//! time. It never runs its own code meanwhile: each injected call reuses its `syscall` instruction.

#![allow(unsafe_code)]

use std::os::fd::{AsFd, BorrowedFd, OwnedFd, RawFd};

use libc::{c_long, c_uint, user_regs_struct};
use rustix::io::Errno;
use rustix::process::{Signal, kill_process};
use scifs_abi::packets;
use scifs_client::sys::interceptor::MARK;

use super::check;
use super::filter::{AUDIT_ARCH_X86_64, Call, marked_argument};
use super::layout::{PAGE, SCRATCH};
use super::target::{Memory, Target};

const SYSCALL_INSTRUCTION_BYTES: u64 = 2;
/// In `orig_rax`, this keeps the kernel from restarting an interrupted call.
const NO_SYSCALL: u64 = u64::MAX;
const ERRNO_MAX: i64 = 4095;
/// The kernel's internal results of interrupted calls, from ERESTARTSYS on.
const RESTARTS: std::ops::RangeInclusive<i64> = 512..=516;

/// A stopped thread. When this is dropped, the thread's call returns the result that has been set.
pub(super) struct Tracee<'a> {
    target: &'a Target,
    pub(super) memory: Memory,
    number: c_long,
    arguments: [u64; 6],
    /// The registers and the signal mask with which the thread continues.
    registers: user_regs_struct,
    signal_mask: u64,
    scratch: Option<u64>,
}

impl<'a> Tracee<'a> {
    /// Stops the thread on its way back from a call that is not performed. If the thread cannot be traced, the
    /// call stays unanswered.
    pub(super) fn seize(target: &'a Target, call: &mut Call) -> Result<Self, Errno> {
        let memory = target.memory()?;
        call.check_waiting()?;
        request(target, libc::PTRACE_SEIZE, 0, 0)?;
        // After another thread's execve, the ID is the new program's, which may be waiting for the interceptor
        // and so would never stop. It is detached when the calling thread exits.
        call.check_waiting()?;
        request(target, libc::PTRACE_INTERRUPT, 0, 0)?;
        let answered = call.fail(Errno::NOMEM);
        let mut signal = wait()?.pending_signal();
        if let Err(errno) = answered {
            request(target, libc::PTRACE_DETACH, 0, signal)?;
            return Err(errno);
        }
        while signal != 0 {
            request(target, libc::PTRACE_CONT, 0, signal)?;
            signal = wait()?.pending_signal();
        }
        // A thread that is left between two injected calls must not continue.
        let options = libc::PTRACE_O_TRACESYSGOOD | libc::PTRACE_O_EXITKILL;
        request(target, libc::PTRACE_SETOPTIONS, 0, options as usize)?;
        let mut signal_mask = 0_u64;
        request(target, libc::PTRACE_GETSIGMASK, size_of::<u64>(), (&raw mut signal_mask) as usize)?;
        set_signal_mask(target, u64::MAX)?;
        let registers = user_regs_struct { orig_rax: NO_SYSCALL, ..registers(target)? };
        let Call { number, arguments, .. } = *call;
        Ok(Self { target, memory, number, arguments, registers, signal_mask, scratch: None })
    }

    /// Performs a call, which the filter ignores.
    pub(super) fn call(&mut self, number: c_long, arguments: &[u64]) -> Result<u64, Errno> {
        let mut all = [0; 6];
        all[..arguments.len()].copy_from_slice(arguments);
        let marked = &mut all[marked_argument(number)];
        *marked = MARK | *marked & u64::from(u32::MAX);
        loop {
            set_registers(self.target, &self.registers_for(number, all))?;
            self.run_to_syscall_stop()?;
            self.check_entry(number)?;
            self.run_to_syscall_stop()?;
            let result = registers(self.target)?.rax;
            match result.cast_signed().wrapping_neg() {
                // SIGSTOP cannot be blocked.
                errno if RESTARTS.contains(&errno) || errno == i64::from(libc::EINTR) => {}
                errno @ 1..=ERRNO_MAX => return Err(Errno::from_raw_os_error(errno as i32)),
                _ => return Ok(result),
            }
        }
    }

    /// Kills the process unless the thread is entering the injected call. Another thread can overwrite the
    /// `syscall` instruction with code that executes a set-user-ID program. Under root's interceptor that program
    /// would keep its privileges, and then get the registers that the caller chose.
    fn check_entry(&self, number: c_long) -> Result<(), Errno> {
        // SAFETY: the structure consists of integers.
        let mut info: libc::ptrace_syscall_info = unsafe { std::mem::zeroed() };
        request(self.target, libc::PTRACE_GET_SYSCALL_INFO, size_of_val(&info), (&raw mut info) as usize)?;
        let is_native_entry = info.op == libc::PTRACE_SYSCALL_INFO_ENTRY && info.arch == AUDIT_ARCH_X86_64;
        if is_native_entry && registers(self.target)?.orig_rax == number as u64 {
            return Ok(());
        }
        kill_process(self.target.process, Signal::KILL)?;
        Err(Errno::SRCH)
    }

    /// Performs the intercepted call itself.
    pub(super) fn call_original(&mut self) -> Result<u64, Errno> {
        let arguments = self.arguments;
        self.call(self.number, &arguments)
    }

    /// Lets the thread continue, with this result of its call.
    pub(super) fn finish(mut self, result: Result<u64, Errno>) {
        self.registers.rax = result.unwrap_or_else(|errno| i64::from(-errno.raw_os_error()).cast_unsigned());
    }

    /// Lets the thread continue with a call of execve(2), and with all signals blocked.
    pub(super) fn finish_with_exec(mut self, path: u64, arguments: u64) {
        // The arguments are in that page.
        self.scratch = None;
        self.signal_mask = u64::MAX;
        self.registers = self.registers_for(libc::SYS_execve, [path, arguments, 0, 0, 0, 0]);
    }

    /// Returns the address of a page for the arguments of calls.
    pub(super) fn scratch(&mut self) -> Result<u64, Errno> {
        if let Some(address) = self.scratch {
            return Ok(address);
        }
        let hint = SCRATCH + PAGE * self.target.thread.as_raw_pid() as u64;
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        let address = self.map(hint, PAGE, protection, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS, -1, 0)?;
        self.scratch = Some(address);
        Ok(address)
    }

    /// Copies bytes to the start of the scratch page, and returns their address.
    pub(super) fn put(&mut self, bytes: &[u8]) -> Result<u64, Errno> {
        let address = self.scratch()?;
        if bytes.len() as u64 > PAGE {
            return Err(Errno::TOOBIG);
        }
        self.memory.write(address, bytes).map(|()| address)
    }

    pub(super) fn map(
        &mut self,
        address: u64,
        length: u64,
        protection: i32,
        flags: i32,
        file: RawFd,
        offset: u64,
    ) -> Result<u64, Errno> {
        self.call(libc::SYS_mmap, &[address, length, protection as u64, flags as u64, file as u64, offset])
    }

    /// Unmaps a range that the interceptor has mapped.
    pub(super) fn unmap(&mut self, address: u64, length: u64) {
        // Fails only if the thread has been killed, or has too many mappings to split one.
        let _ = self.call(libc::SYS_munmap, &[address, length]);
    }

    pub(super) fn close(&mut self, descriptor: RawFd) {
        // The number is free even after a failure.
        let _ = self.call(libc::SYS_close, &[descriptor as u64]);
    }

    /// Moves a descriptor from the thread to the interceptor.
    pub(super) fn take(&mut self, descriptor: RawFd) -> Result<OwnedFd, Errno> {
        let file = self.target.duplicate(descriptor);
        self.close(descriptor);
        file
    }

    /// Creates a pair of SOCK_SEQPACKET sockets in the thread.
    pub(super) fn socket_pair(&mut self) -> Result<[RawFd; 2], Errno> {
        let pair = self.scratch()?;
        let kind = libc::SOCK_SEQPACKET | libc::SOCK_CLOEXEC;
        self.call(libc::SYS_socketpair, &[libc::AF_UNIX as u64, kind as u64, 0, pair])?;
        Ok([RawFd::from_ne_bytes(self.memory.read(pair)?), RawFd::from_ne_bytes(self.memory.read(pair + 4)?)])
    }

    /// Gives the thread a close-on-exec duplicate of a descriptor, and returns its number there.
    pub(super) fn give(&mut self, file: BorrowedFd<'_>) -> Result<RawFd, Errno> {
        let [sending, receiving] = self.socket_pair()?;
        let sent =
            self.take(sending).and_then(|socket| packets::send(socket.as_fd(), &[0], Some(file), false));
        let received = sent.and_then(|()| self.receive_descriptor(receiving));
        self.close(receiving);
        received
    }

    fn receive_descriptor(&mut self, socket: RawFd) -> Result<RawFd, Errno> {
        const HEADER_BYTES: u64 = size_of::<libc::cmsghdr>() as u64;
        const CONTROL_BYTES: u64 = HEADER_BYTES + size_of::<RawFd>() as u64;
        let control = self.scratch()? + size_of::<libc::msghdr>() as u64;
        // A `msghdr` without a name or buffers, and the length field of the `cmsghdr` that follows it.
        let words = [0, 0, 0, 0, control, CONTROL_BYTES, 0, 0];
        let message = self.put(&words.map(u64::to_ne_bytes).concat())?;
        let flags = libc::MSG_CMSG_CLOEXEC | libc::MSG_DONTWAIT;
        self.call(libc::SYS_recvmsg, &[socket as u64, message, flags as u64])?;
        if u64::from_ne_bytes(self.memory.read(control)?) != CONTROL_BYTES {
            return Err(Errno::MFILE);
        }
        self.memory.read(control + HEADER_BYTES).map(RawFd::from_ne_bytes)
    }

    fn registers_for(&self, number: c_long, [rdi, rsi, rdx, r10, r8, r9]: [u64; 6]) -> user_regs_struct {
        let rip = self.registers.rip - SYSCALL_INSTRUCTION_BYTES;
        user_regs_struct { rip, rax: number as u64, rdi, rsi, rdx, r10, r8, r9, ..self.registers }
    }

    /// Runs the thread until it enters or leaves a call. A SIGSTOP stops the other threads at once, and this
    /// one when it is detached.
    fn run_to_syscall_stop(&mut self) -> Result<(), Errno> {
        let mut signal = 0;
        loop {
            request(self.target, libc::PTRACE_SYSCALL, 0, signal)?;
            match wait()? {
                Stop::Syscall => return Ok(()),
                stop => signal = stop.pending_signal(),
            }
        }
    }
}

impl Drop for Tracee<'_> {
    fn drop(&mut self) {
        if let Some(scratch) = self.scratch {
            self.unmap(scratch, PAGE);
        }
        // These fail only if the thread has been killed. Its parent learns of that when this thread exits.
        let _ = set_registers(self.target, &self.registers)
            .and_then(|()| set_signal_mask(self.target, self.signal_mask))
            .and_then(|()| request(self.target, libc::PTRACE_DETACH, 0, 0));
    }
}

enum Stop {
    Syscall,
    /// After PTRACE_INTERRUPT, or because the process is being stopped.
    Event,
    Signal(i32),
}

impl Stop {
    /// Returns the signal to pass on when the thread continues, or 0.
    fn pending_signal(&self) -> usize {
        match self {
            Self::Signal(signal) => *signal as usize,
            Self::Syscall | Self::Event => 0,
        }
    }
}

/// Waits for the next stop of the one thread that the calling thread traces. Fails if that has been killed.
fn wait() -> Result<Stop, Errno> {
    let mut status = 0;
    // A wait for the thread's ID would never end if another thread took that over in execve.
    let options = libc::__WALL | libc::__WNOTHREAD;
    // SAFETY: the call writes only the status.
    let mut wait = || check(unsafe { libc::waitpid(-1, &raw mut status, options) });
    rustix::io::retry_on_intr(&mut wait)?;
    if !libc::WIFSTOPPED(status) {
        return Err(Errno::SRCH);
    }
    Ok(match libc::WSTOPSIG(status) {
        _ if status >> 16 != 0 => Stop::Event,
        signal if signal == libc::SIGTRAP | 0x80 => Stop::Syscall,
        signal => Stop::Signal(signal),
    })
}

fn registers(target: &Target) -> Result<user_regs_struct, Errno> {
    // SAFETY: the structure consists of integers.
    let mut registers: user_regs_struct = unsafe { std::mem::zeroed() };
    request(target, libc::PTRACE_GETREGS, 0, (&raw mut registers) as usize)?;
    Ok(registers)
}

fn set_registers(target: &Target, registers: &user_regs_struct) -> Result<(), Errno> {
    request(target, libc::PTRACE_SETREGS, 0, std::ptr::from_ref(registers) as usize)
}

fn set_signal_mask(target: &Target, mask: u64) -> Result<(), Errno> {
    request(target, libc::PTRACE_SETSIGMASK, size_of::<u64>(), (&raw const mask) as usize)
}

fn request(target: &Target, request: c_uint, address: usize, data: usize) -> Result<(), Errno> {
    // SAFETY: in this module, `data` is a number or the address of the structure that the request takes.
    check(unsafe { libc::ptrace(request, target.thread.as_raw_pid(), address, data) }).map(drop)
}
