//! Runs the program's instructions until a signal stops them.
//!
//! Syscall user dispatch turns each system call from below the gate into SIGSYS. A thread enters the program
//! with rt_sigreturn(2), and leaves it through a signal handler that does not return. Its GS base always
//! points to its [`Core`], because the handler cannot use thread-local variables.
//!
//! Under `scifs exec`, the program's code can be at any address. A selector in the core then turns the dispatch on
//! for as long as the thread is in the program.
//!
//! A thread keeps the program's signal mask outside the program too, so the kernel chooses and interrupts the
//! threads that it would without SciFS. The handler only stashes such a signal, and blocks further ones.

#![allow(unsafe_code)]

use std::arch::{asm, global_asm};
use std::cell::UnsafeCell;
use std::mem::offset_of;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU32, AtomicUsize};
use std::thread::JoinHandle;

use rustix::io::{Errno, Result};
use rustix::thread::futex;
use scifs_spread_abi::{HOME_GATE, LOCAL_GATE, PAGE_BYTES, RANK_NUMBER};
use serde::{Deserialize, Serialize};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes};

use crate::memory::{Miss, Period};
use crate::report::{self, OrFail};
use crate::robust::RobustList;
use crate::role::Role;
use crate::{clocks, memory};

/// The signal that makes a thread leave the program, so that it can be moved or paused. Each libc reserves it
/// and keeps it out of the program's signal sets. [`KICK_MARK`] tells a kick from libc's own use.
pub(crate) const KICK: i32 = 33;
const KICK_MARK: i32 = 0x5c1f5;
/// The clock of the calling thread's user and system time, which is the kernel's
/// `MAKE_THREAD_CPUCLOCK(0, CPUCLOCK_PROF)`.
const OWN_CPU_CLOCK: i32 = !0 << 3 | 4;
/// The first ticks of threads come after such different parts of the interval.
const TICK_PHASES: i64 = 8;
pub(crate) const F_SETSIG: i32 = 10;
pub(crate) const SIGNAL_MAX: i32 = 64;
/// The error of a system call that must be repeated after a signal's handler, as in the kernel.
pub(crate) const RESTART: Errno = Errno::from_raw_os_error(512);

pub(crate) const fn bit(signal: i32) -> u64 {
    1 << (signal - 1)
}

/// The signals that this process needs itself, whatever the program's mask and actions are.
const OWN_SIGNALS: [i32; 4] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGSYS, KICK];
pub(crate) const NEVER_BLOCKED: u64 = bit(libc::SIGSEGV) | bit(libc::SIGBUS) | bit(libc::SIGSYS) | bit(KICK);
/// The signals that an instruction can cause.
pub(crate) const FAULTS: u64 =
    bit(libc::SIGSEGV) | bit(libc::SIGBUS) | bit(libc::SIGILL) | bit(libc::SIGFPE) | bit(libc::SIGTRAP);
/// The signals that are caught even if they have their default action, so that a crash can be explained.
pub(crate) const ALWAYS_CAUGHT: u64 = NEVER_BLOCKED | FAULTS | bit(libc::SIGABRT);

/// This process's own code lies above the page of the gate.
const OWN_CODE_START: usize = HOME_GATE + PAGE_BYTES;
pub(crate) const SS_AUTODISARM: i32 = 1 << 31;
const SA_RESTORER: u64 = 0x0400_0000;
pub(crate) const PR_SET_SYSCALL_USER_DISPATCH: usize = 59;
const PR_SYS_DISPATCH_OFF: usize = 0;
const PR_SYS_DISPATCH_ON: usize = 1;
const SYS_USER_DISPATCH: i32 = 2;
const AUDIT_ARCH_X86_64: u64 = 0xc000_003e;
/// No table describes a call with this bit in its number.
const X32_SYSCALL_BIT: usize = 1 << 30;
const HWCAP2_FSGSBASE: u64 = 2;
const SYSCALL_BYTES: usize = 2;
const SIGNAL_STACK_BYTES: usize = 128 << 10;
/// The offset at which the saved floating-point state gives its size, and a bound on that.
const FLOAT_SIZE_OFFSET: usize = 468;
const FLOAT_BYTES_MAX: usize = 16 << 10;

/// The first part of the kernel's `struct sigcontext`.
#[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes, Immutable, Serialize, Deserialize)]
#[repr(C)]
pub(crate) struct Registers {
    r8: usize,
    r9: usize,
    r10: usize,
    r11_to_r15: [usize; 5],
    pub(crate) rdi: usize,
    pub(crate) rsi: usize,
    rbp: usize,
    pub(crate) rbx: usize,
    pub(crate) rdx: usize,
    pub(crate) rax: usize,
    pub(crate) rcx: usize,
    pub(crate) rsp: usize,
    pub(crate) rip: usize,
    pub(crate) flags: usize,
    segments: [u16; 4],
    fault: [usize; 4],
}

/// The kernel's `stack_t`.
#[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct SignalStack {
    pub(crate) start: usize,
    pub(crate) flags: i32,
    pub(crate) padding: u32,
    pub(crate) bytes: usize,
}

/// The kernel's `struct ucontext`.
#[derive(Debug, Default, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct UserContext {
    pub(crate) flags_and_link: [usize; 2],
    pub(crate) stack: SignalStack,
    pub(crate) registers: Registers,
    pub(crate) floats: usize,
    pub(crate) reserved: [usize; 8],
    pub(crate) mask: u64,
}

impl UserContext {
    /// Returns whether a signal has interrupted the program's own instructions.
    fn is_in_program(&self) -> bool {
        match Role::current() {
            Role::Rank => self.registers.rip < OWN_CODE_START,
            // The call that enters the program also arms the signal stack, and the next handler disarms it.
            Role::Exec => self.stack.bytes != 0,
        }
    }
}

/// The kernel's `struct sigaction`.
#[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct Action {
    pub(crate) handler: usize,
    pub(crate) flags: u64,
    pub(crate) restorer: usize,
    pub(crate) mask: u64,
}

/// The kernel's `siginfo_t`.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, Serialize, Deserialize)]
#[repr(C)]
pub(crate) struct Signal {
    pub(crate) number: i32,
    errno: i32,
    code: i32,
    padding: u32,
    /// The address of a fault.
    pub(crate) address: usize,
    rest: [u64; 13],
}

impl Signal {
    pub(crate) const fn new(number: i32) -> Self {
        Self { number, errno: 0, code: 0, padding: 0, address: 0, rest: [0; _] }
    }

    /// Returns the SIGSEGV that the kernel sends if it cannot write the frame of another signal.
    pub(crate) const fn for_bad_frame() -> Self {
        Self { code: libc::SI_KERNEL, ..Self::new(libc::SIGSEGV) }
    }

    pub(crate) fn is_system_call(&self) -> bool {
        self.number == libc::SIGSYS && self.code == SYS_USER_DISPATCH
    }

    /// Returns whether a system call was made with `int 0x80`, for which the numbers have other meanings.
    fn is_foreign_call(&self) -> bool {
        self.rest[0] >> u32::BITS != AUDIT_ARCH_X86_64
    }

    pub(crate) fn is_fault(&self) -> bool {
        bit(self.number) & FAULTS != 0 && self.code > 0
    }

    /// Returns whether an access to `address` has failed. The instruction can then be repeated.
    pub(crate) fn is_page_fault(&self) -> bool {
        self.is_fault() && matches!(self.number, libc::SIGSEGV | libc::SIGBUS)
    }

    /// Returns whether the processor has refused an instruction for another reason than a page.
    pub(crate) fn is_protection_fault(&self) -> bool {
        self.number == libc::SIGSEGV && self.code == libc::SI_KERNEL
    }

    /// Returns whether the page of `address` was not executable, given the registers at the fault.
    pub(crate) fn is_refused_fetch(&self, registers: &Registers) -> bool {
        const INSTRUCTION_FETCH: usize = 1 << 4;
        const SEGV_ACCERR: i32 = 2;
        self.number == libc::SIGSEGV
            && self.code == SEGV_ACCERR
            && registers.fault[0] & INSTRUCTION_FETCH != 0
    }

    fn is_kick(&self) -> bool {
        self.number == KICK && self.code == libc::SI_QUEUE && self.errno == KICK_MARK
    }

    fn is_curfew(&self) -> bool {
        const POLL_IN: i32 = 1;
        self.number == KICK && self.code == POLL_IN
    }

    fn is_tick(&self) -> bool {
        self.number == KICK && self.code == libc::SI_TIMER && self.rest[0] == KICK_MARK as u64
    }

    /// This runtime holds a lease only for a moment, and so need not be told to return it.
    fn is_broken_lease(&self) -> bool {
        const POLL_MSG: i32 = 3;
        self.number == KICK && self.code == POLL_MSG
    }

    /// Returns whether a mapping had no page for `address`.
    pub(crate) fn is_missing_page(&self) -> bool {
        self.number == libc::SIGBUS && self.code == libc::BUS_ADRERR
    }

    /// Describes a missing page, given the registers at its fault.
    pub(crate) fn miss(&self, registers: &Registers) -> Miss {
        if self.is_missing_page() { Miss::new(self.address, registers.fault[0]) } else { Miss::NONE }
    }
}

/// Everything about one of the program's threads that is not in memory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Context {
    pub(crate) registers: Registers,
    /// The FS base.
    pub(crate) thread_pointer: usize,
    /// The floating-point state in the format of a signal frame. It is empty in the initial state.
    #[serde(with = "serde_bytes")]
    pub(crate) floats: Vec<u8>,
    /// The deadline of a call of futex(2) that starts over, so that a move does not extend its timeout.
    pub(crate) deadline: Option<i64>,
    pub(crate) robust_list: RobustList,
}

/// A system call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    pub(crate) number: i64,
    pub(crate) arguments: [usize; 6],
}

impl Registers {
    /// Returns the general registers in the order of their numbers in instructions.
    pub(crate) fn by_number(&self) -> [usize; 16] {
        let Self { rax, rcx, rdx, rbx, rsp, rbp, rsi, rdi, r8, r9, r10, .. } = *self;
        let [r11, r12, r13, r14, r15] = self.r11_to_r15;
        [rax, rcx, rdx, rbx, rsp, rbp, rsi, rdi, r8, r9, r10, r11, r12, r13, r14, r15]
    }
}

impl Context {
    pub(crate) fn new(entry: usize, stack: usize) -> Self {
        // These are the code and stack segments of every 64-bit process.
        let registers =
            Registers { rip: entry, rsp: stack, segments: [0x33, 0, 0, 0x2b], ..Registers::default() };
        Self { registers, ..Self::default() }
    }

    /// Takes the registers from a signal frame.
    pub(crate) fn load(&mut self, saved: &UserContext) -> Result<()> {
        self.registers = saved.registers;
        let bytes: u32 = if saved.floats == 0 { 0 } else { memory::read(saved.floats + FLOAT_SIZE_OFFSET)? };
        self.floats.resize(FLOAT_BYTES_MAX.min(bytes as usize), 0);
        memory::read_bytes(saved.floats, &mut self.floats)
    }

    pub(crate) fn call(&self) -> Call {
        let Registers { rax, rdi, rsi, rdx, r10, r8, r9, .. } = self.registers;
        Call { number: (rax as i32).into(), arguments: [rdi, rsi, rdx, r10, r8, r9] }
    }

    /// Performs arch_prctl(2) if it concerns the base of a segment. That of GS belongs to this process.
    pub(crate) fn arch_prctl(&mut self, call: Call) -> Option<Result<usize>> {
        const ARCH_SET_GS: i32 = 0x1001;
        const ARCH_SET_FS: i32 = 0x1002;
        const ARCH_GET_FS: i32 = 0x1003;
        const ARCH_GET_GS: i32 = 0x1004;
        let [operation, address, ..] = call.arguments;
        match operation as i32 {
            ARCH_SET_FS => {
                self.thread_pointer = address;
                Some(Ok(0))
            }
            ARCH_GET_FS => Some(memory::write(address, &self.thread_pointer).map(|()| 0)),
            ARCH_SET_GS | ARCH_GET_GS => Some(Err(Errno::INVAL)),
            _ => None,
        }
    }

    pub(crate) fn finish_call(&mut self, result: Result<usize>) {
        match result {
            Ok(value) => self.registers.rax = value,
            Err(RESTART) => self.registers.rip -= SYSCALL_BYTES,
            Err(errno) => self.registers.rax = -errno.raw_os_error() as usize,
        }
    }
}

/// The values of [`Core::state`]. Only a thread that is `INSIDE` the program or `ASLEEP` gets kicks, so none
/// ever interrupts one of the program's system calls.
const OUTSIDE: u32 = 0;
const INSIDE: u32 = 1;
const ASLEEP: u32 = 2;
const KICKED: u32 = 3;

/// The stash has a slot for one signal of any number, and one for each that is never blocked.
const SLOTS: usize = 1 + OWN_SIGNALS.len();
const KICK_ARRIVED: u32 = 1 << SLOTS;
const CURFEW_ARRIVED: u32 = KICK_ARRIVED << 1;

/// What a thread shares with its signal handler, and with those that kick it.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Core {
    /// The thread's own stack pointer while it is in the program, and otherwise zero.
    stack: AtomicUsize,
    /// Its own FS base.
    thread_pointer: AtomicUsize,
    /// The FS base with which it has left the program, which can change that without a system call.
    program_thread_pointer: AtomicUsize,
    /// The function that the vDSO calls.
    read_clock: usize,
    /// A bit for each slot of the stash that is in use, [`KICK_ARRIVED`] and [`CURFEW_ARRIVED`].
    pending: AtomicU32,
    state: AtomicU32,
    id: AtomicI32,
    /// The kernel's mask is not that of the program, but blocks all that it can.
    is_blocked: AtomicBool,
    has_ticked: AtomicBool,
    /// The selector of syscall user dispatch, which is set while the thread is in the program.
    is_dispatching: AtomicBool,
    /// Twice the nanoseconds in which the thread has been idle. While it is, this has its lowest bit set and
    /// is relative to the monotonic clock.
    idle: AtomicI64,
    stash: [UnsafeCell<Signal>; SLOTS],
}

pub(crate) const READ_CLOCK_OFFSET: usize = offset_of!(Core, read_clock);
pub(crate) const PENDING_OFFSET: usize = offset_of!(Core, pending);

// SAFETY: only the thread itself and its signal handler use the stash, and `pending` says whose turn it is.
unsafe impl Sync for Core {}

global_asm!(
    ".globl scifs_enter, scifs_enter_check, scifs_enter_abandon, scifs_leave, scifs_return, scifs_read_clock",
    ".globl scifs_call_check, scifs_call, scifs_call_end, scifs_call_abandon",
    "scifs_enter:",
    "push rbx; push rbp; push r12; push r13; push r14; push r15",
    "mov gs:[{stack}], rsp",
    "mov byte ptr gs:[{is_dispatching}], 1",
    "wrfsbase rsi",
    "mov rsp, rdi",
    // A signal that arrives between a check and the end of its call sends the thread to the label `abandon`.
    "scifs_enter_check:",
    "cmp dword ptr gs:[{pending}], 0; jne scifs_enter_abandon",
    "mov eax, {sigreturn}; syscall",
    "scifs_enter_abandon:",
    "xor edi, edi; xor esi, esi",
    // This returns its arguments from `scifs_enter`.
    "scifs_leave:",
    "mov rsp, gs:[{stack}]",
    "rdfsbase rax; mov gs:[{program_thread_pointer}], rax",
    "mov rax, gs:[{thread_pointer}]; wrfsbase rax",
    "mov qword ptr gs:[{stack}], 0",
    "mov byte ptr gs:[{is_dispatching}], 0",
    "pop r15; pop r14; pop r13; pop r12; pop rbp; pop rbx",
    "mov rax, rdi; mov rdx, rsi; ret",
    "scifs_return:",
    "mov eax, {sigreturn}; syscall",
    "scifs_call_check:",
    "cmp dword ptr gs:[{pending}], 0; jne scifs_call_abandon",
    "scifs_call:",
    "mov rax, rdi",
    "mov rdi, [rsi]; mov rdx, [rsi + 16]; mov r10, [rsi + 24]; mov r8, [rsi + 32]; mov r9, [rsi + 40]",
    "mov rsi, [rsi + 8]; syscall",
    "scifs_call_end: ret",
    "scifs_call_abandon: mov rax, -{restart}; ret",
    // The program's stack may be too small, or may fault, so this uses the thread's own.
    "scifs_read_clock:",
    "mov rax, rsp; mov rsp, gs:[{stack}]; and rsp, -16",
    "push rax; push rax; call {read_clock}; pop rsp; ret",
    stack = const offset_of!(Core, stack),
    thread_pointer = const offset_of!(Core, thread_pointer),
    program_thread_pointer = const offset_of!(Core, program_thread_pointer),
    is_dispatching = const offset_of!(Core, is_dispatching),
    pending = const PENDING_OFFSET,
    sigreturn = const libc::SYS_rt_sigreturn,
    restart = const RESTART.raw_os_error(),
    read_clock = sym clocks::read_for_program,
);

/// The arguments of the signal handler, which point into the signal stack. Both are null if the program has
/// not run, and the first is if an asynchronous signal has stopped it.
#[repr(C)]
struct Exit {
    signal: *const Signal,
    saved: *const UserContext,
}

unsafe extern "C" {
    fn scifs_enter(context: *const UserContext, thread_pointer: usize) -> Exit;
    fn scifs_enter_check();
    fn scifs_enter_abandon();
    fn scifs_leave(signal: *const Signal, saved: *const UserContext) -> !;
    fn scifs_return();
    fn scifs_read_clock();
    fn scifs_call_check(number: i64, arguments: &[usize; 6]) -> isize;
    fn scifs_call(number: i64, arguments: &[usize; 6]) -> isize;
    fn scifs_call_end();
    fn scifs_call_abandon();
}

fn label(label: unsafe extern "C" fn()) -> usize {
    label as usize
}

/// Returns `None` in a thread that never runs the program.
fn own_core() -> Option<&'static Core> {
    let core: *const Core;
    // SAFETY: a `Cpu` keeps its core alive for as long as the GS base of a thread points to it.
    unsafe {
        asm!("rdgsbase {}", out(reg) core, options(nomem, nostack, preserves_flags));
        core.as_ref()
    }
}

fn set_own_core(core: *const Core) {
    // SAFETY: nothing else in this process uses the GS base.
    unsafe { asm!("wrgsbase {}", in(reg) core, options(nostack, preserves_flags)) };
}

fn core() -> &'static Core {
    own_core().expect("the thread runs the program")
}

/// This may run with the program's FS base, and so must not use libc until it knows that it does not.
extern "C" fn on_signal(_number: i32, signal: &Signal, saved: &mut UserContext) {
    let core = own_core();
    if signal.is_fault() || signal.is_system_call() {
        let Some(core) = core.filter(|core| core.stack.load(Relaxed) != 0) else {
            return on_own_fault(signal, &mut saved.registers);
        };
        if signal.is_fault() {
            core.is_blocked.store(true, Relaxed);
        }
        // SAFETY: the thread is within `scifs_enter`.
        unsafe { scifs_leave(signal, saved) }
    }
    if signal.is_broken_lease() {
        return;
    }
    if signal.is_tick() {
        return on_tick(core, signal, saved);
    }
    let Some(core) = core else { return pass_to_first_thread(signal) };
    if signal.is_kick() {
        core.pending.fetch_or(KICK_ARRIVED, SeqCst);
    } else if signal.is_curfew() {
        core.pending.fetch_or(CURFEW_ARRIVED, SeqCst);
    } else {
        core.stash(signal);
        core.is_blocked.store(true, Relaxed);
        saved.mask = !NEVER_BLOCKED;
    }
    let is_in_program = saved.is_in_program();
    let rip = &mut saved.registers.rip;
    if is_in_program {
        core.is_blocked.store(true, Relaxed);
        // SAFETY: the thread is within `scifs_enter`.
        unsafe { scifs_leave(std::ptr::null(), saved) }
    } else if (label(scifs_enter_check)..label(scifs_enter_abandon)).contains(rip) {
        *rip = label(scifs_enter_abandon);
    } else if (scifs_call_check as *const () as usize..label(scifs_call_end)).contains(rip) {
        *rip = label(scifs_call_abandon);
    }
}

/// A tick is not urgent, so it stops only a thread that is executing the program's own instructions.
fn on_tick(core: Option<&Core>, signal: &Signal, saved: &UserContext) {
    let Some(core) = core else { return };
    core.has_ticked.store(true, Relaxed);
    if saved.is_in_program() {
        core.is_blocked.store(true, Relaxed);
        // SAFETY: the thread is within `scifs_enter`.
        unsafe { scifs_leave(signal, saved) }
    }
}

/// Returns whether the signal of the curfew has reached the calling thread. It interrupts all that the thread
/// does until [`acknowledge_curfew`].
pub(crate) fn has_curfew_arrived() -> bool {
    core().pending.load(SeqCst) & CURFEW_ARRIVED != 0
}

/// Returns whether it had arrived.
pub(crate) fn acknowledge_curfew() -> bool {
    has_curfew_arrived() && core().pending.fetch_and(!CURFEW_ARRIVED, SeqCst) != 0
}

/// Returns whether the calling thread has had a tick since the last call of this.
pub(crate) fn take_tick() -> bool {
    core().has_ticked.swap(false, Relaxed)
}

/// Handles a signal that was sent to the process, and for which the kernel has chosen a helper.
fn pass_to_first_thread(signal: &Signal) {
    let process = std::process::id() as usize;
    if thread_id() as usize != process {
        // The first thread can be addressed for as long as the process exists.
        let _ = Call::new(libc::SYS_tgkill, &[process, process, signal.number as usize]).make();
    }
}

fn on_own_fault(signal: &Signal, registers: &mut Registers) {
    let rip = registers.rip;
    registers.rdx = signal.miss(registers).0;
    registers.rip = memory::recovery_from(rip).unwrap_or_else(|| {
        let Signal { number, address, .. } = signal;
        if signal.is_missing_page() {
            Period::current().check_page(*address);
        }
        report::fail(format_args!("internal error: signal {number} for {address:#x} at {rip:#x}"))
    });
}

impl Core {
    fn stash(&self, signal: &Signal) {
        let slot = OWN_SIGNALS.iter().position(|own| *own == signal.number).map_or(0, |index| index + 1);
        // Like the kernel, this merges a second instance of a signal with the first.
        if self.pending.load(SeqCst) & 1 << slot == 0 {
            // SAFETY: the thread does not read the slot until its bit is set.
            unsafe { self.stash[slot].get().write_volatile(*signal) };
            self.pending.fetch_or(1 << slot, SeqCst);
        }
    }

    fn stashed(&self, slot: usize) -> Option<Signal> {
        // SAFETY: the handler does not write the slot while its bit is set.
        (self.pending.load(SeqCst) & 1 << slot != 0)
            .then(|| unsafe { self.stash[slot].get().read_volatile() })
    }

    pub(crate) fn id(&self) -> i32 {
        self.id.load(Relaxed)
    }

    /// Makes the thread leave the program, if it is there. Change what it checks before entering first.
    pub(crate) fn kick(&self) {
        self.kick_if(INSIDE);
    }

    /// Works like [`Self::kick`], but also ends a [`sleep`].
    pub(crate) fn interrupt(&self) {
        self.kick_if(INSIDE);
        self.kick_if(ASLEEP);
    }

    fn kick_if(&self, state: u32) {
        if self.state.compare_exchange(state, KICKED, SeqCst, SeqCst).is_err() {
            return;
        }
        let kick = Signal { code: libc::SI_QUEUE, errno: KICK_MARK, ..Signal::new(KICK) };
        let process = std::process::id() as usize;
        let arguments = [process, self.id() as usize, KICK as usize, &raw const kick as usize];
        if Call::new(libc::SYS_rt_tgsigqueueinfo, &arguments).make().is_err() {
            report::warn("a thread cannot be stopped before its next system call; raise `ulimit -i`");
            self.pending.fetch_or(KICK_ARRIVED, SeqCst);
            wake_all(&self.pending);
        }
    }

    /// Waits until a thread that has been kicked has left the program.
    pub(crate) fn await_stop(&self) {
        wait_while(&self.state, |state| state == KICKED);
    }

    /// Performs an action during which the thread can be kicked, unless `should_stop` is true already.
    fn kickably<T>(
        &self,
        state: u32,
        should_stop: impl FnOnce() -> bool,
        action: impl FnOnce() -> T,
    ) -> Option<T> {
        self.state.store(state, SeqCst);
        let result = (!should_stop()).then(action);
        if self.state.swap(OUTSIDE, SeqCst) == KICKED {
            wake_all(&self.state);
            // The kick must not arrive during a later system call.
            wait_while(&self.pending, |pending| pending & KICK_ARRIVED == 0);
            self.pending.fetch_and(!KICK_ARRIVED, SeqCst);
        }
        result
    }

    /// Returns the time that the thread has spent in calls that can block, up to `now`.
    pub(crate) fn idle_nanos(&self, now: i64) -> i64 {
        let idle = self.idle.load(Relaxed);
        if idle & 1 == 0 { idle >> 1 } else { now - (idle >> 1) }
    }
}

/// Counts the time of an action as idle.
pub(crate) fn idly<T>(action: impl FnOnce() -> T) -> T {
    let idle = &core().idle;
    let origin = clocks::now() - (idle.load(Relaxed) >> 1);
    idle.store(origin << 1 | 1, Relaxed);
    let result = action();
    idle.store((clocks::now() - origin) << 1, Relaxed);
    result
}

/// Counts some of the calling thread's idle time as active after all.
pub(crate) fn count_as_active(nanos: i64) {
    core().idle.fetch_sub(nanos << 1, Relaxed);
}

pub(crate) fn wait_while(word: &AtomicU32, condition: impl Fn(u32) -> bool) {
    loop {
        let value = word.load(SeqCst);
        if !condition(value) {
            return;
        }
        // Every error means that the word has to be read again.
        let _ = futex::wait(word, futex::Flags::PRIVATE, value, None);
    }
}

pub(crate) fn wake_all(word: &AtomicU32) {
    futex::wake(word, futex::Flags::PRIVATE, i32::MAX as u32).or_fail("wake a thread");
}

/// Sleeps while a word has a value. Fails with [`RESTART`] after a signal or a kick, and may return early.
pub(crate) fn wait_interruptibly(word: &AtomicU32, value: u32) -> Result<()> {
    let operation = (libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG) as usize;
    match Call::new(libc::SYS_futex, &[word.as_ptr() as usize, operation, value as usize])
        .make_interruptibly()
    {
        Err(Errno::INTR | RESTART) => Err(RESTART),
        _ => Ok(()),
    }
}

/// Makes interruptible calls that [`Core::interrupt`] ends too. Fails with [`RESTART`] if `should_stop` is
/// true.
pub(crate) fn sleep<T>(should_stop: impl FnOnce() -> bool, calls: impl FnOnce() -> Result<T>) -> Result<T> {
    core().kickably(ASLEEP, should_stop, calls).unwrap_or(Err(RESTART))
}

/// Returns the signals that have arrived outside the program.
pub(crate) fn caught() -> impl Iterator<Item = Signal> {
    (0..SLOTS).filter_map(|slot| core().stashed(slot))
}

pub(crate) fn take_caught() -> Option<Signal> {
    let core = core();
    let (slot, signal) = (0..SLOTS).find_map(|slot| Some((slot, core.stashed(slot)?)))?;
    core.pending.fetch_and(!(1 << slot), SeqCst);
    Some(signal)
}

/// Blocks signals until the thread next enters the program. Fails with [`RESTART`] if one has arrived
/// already.
pub(crate) fn block_signals() -> Result<()> {
    set_mask(!NEVER_BLOCKED);
    core().is_blocked.store(true, Relaxed);
    if caught().next().is_some() { Err(RESTART) } else { Ok(()) }
}

/// Gives the kernel the program's new mask. Fails with [`RESTART`] if a signal has arrived under the old one.
pub(crate) fn change_mask(mask: u64) -> Result<()> {
    let mask = mask & !NEVER_BLOCKED;
    let was_blocked = core().is_blocked.swap(false, SeqCst);
    let arguments = [libc::SIG_SETMASK as usize, &raw const mask as usize, 0, 8];
    let result = Call::new(libc::SYS_rt_sigprocmask, &arguments).make_interruptibly();
    core().is_blocked.fetch_or(was_blocked && result.is_err(), SeqCst);
    result.map(drop)
}

/// Does the same for a mask that has not changed, in case signals have been blocked since.
pub(crate) fn accept_signals(mask: u64) -> Result<()> {
    if core().is_blocked.load(Relaxed) {
        change_mask(mask)?;
    }
    if caught().next().is_some() { Err(RESTART) } else { Ok(()) }
}

/// These functions pass addresses to the kernel as integers. The program can do anything to this process, so
/// no check could make its calls safe; the callers only keep their own buffers alive.
impl Call {
    pub(crate) fn new(number: i64, given: &[usize]) -> Self {
        let mut arguments = [0; 6];
        arguments[..given.len()].copy_from_slice(given);
        Self { number, arguments }
    }

    /// Makes a call that does not block, even if a signal has arrived.
    pub(crate) fn make(&self) -> Result<usize> {
        loop {
            // SAFETY: see above.
            match decode(unsafe { scifs_call(self.number, &self.arguments) }) {
                Err(RESTART) => {}
                result => return result,
            }
        }
    }

    /// Makes the call so that a signal interrupts it as the program expects. Fails with [`RESTART`] if one
    /// has arrived already.
    pub(crate) fn make_interruptibly(&self) -> Result<usize> {
        // SAFETY: see above. `idly` has checked that the thread has a core.
        idly(|| decode(unsafe { scifs_call_check(self.number, &self.arguments) }))
    }
}

fn decode(result: isize) -> Result<usize> {
    match result {
        errno @ -4095..0 => Err(Errno::from_raw_os_error(-errno as i32)),
        value => Ok(value as usize),
    }
}

/// Sets the kernel's mask, and returns the previous one.
pub(crate) fn set_mask(mask: u64) -> u64 {
    let mut previous = 0;
    let arguments = [libc::SIG_SETMASK as usize, &raw const mask as usize, &raw mut previous as usize, 8];
    Call::new(libc::SYS_rt_sigprocmask, &arguments).make().or_fail("block signals");
    previous
}

/// Calls rt_sigaction(2), and returns the previous action.
pub(crate) fn swap_action(signal: i32, action: Option<&Action>) -> Result<Action> {
    let mut previous = Action::default();
    let action = action.map_or(0, |action| &raw const *action as usize);
    Call::new(libc::SYS_rt_sigaction, &[signal as usize, action, &raw mut previous as usize, 8]).make()?;
    Ok(previous)
}

/// Makes a signal stop the program. `flags` are those of the program's own handler.
pub(crate) fn catch(signal: i32, flags: u64) -> Result<()> {
    let kept = (libc::SA_RESTART | libc::SA_NOCLDSTOP | libc::SA_NOCLDWAIT) as u64;
    let flags = flags & kept | (libc::SA_SIGINFO | libc::SA_ONSTACK | libc::SA_NODEFER) as u64 | SA_RESTORER;
    let mask = if signal == libc::SIGSYS { 0 } else { !NEVER_BLOCKED };
    let action =
        Action { handler: on_signal as *const () as usize, flags, restorer: label(scifs_return), mask };
    swap_action(signal, Some(&action)).map(drop)
}

/// Why this process cannot run a program.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unfit {
    #[error("the processor lacks FSGSBASE or XSAVE; give a virtual machine the CPU model of its host")]
    Processor,
    #[error("syscall user dispatch is not available ({0}); it needs Linux 5.11, and cannot be nested")]
    Dispatch(Errno),
}

pub(crate) fn check_machine() -> std::result::Result<(), Unfit> {
    if auxiliary_value(libc::AT_HWCAP2) & HWCAP2_FSGSBASE == 0 || !is_x86_feature_detected!("xsave") {
        return Err(Unfit::Processor);
    }
    stop_dispatch().map_err(Unfit::Dispatch)
}

pub(crate) fn stop_dispatch() -> Result<()> {
    Call::new(libc::SYS_prctl, &[PR_SET_SYSCALL_USER_DISPATCH, PR_SYS_DISPATCH_OFF]).make().map(drop)
}

/// Prepares the process for running the program, and returns the signal mask that it had.
pub(crate) fn take_over(rank: usize) -> u64 {
    const SYSCALL_AND_RETURN: [u8; 3] = [0x0f, 0x05, 0xc3];
    check_machine().unwrap_or_else(|error| report::fail(error));
    let mask = set_mask(!NEVER_BLOCKED);
    // libc installs a handler for the kick's signal with its first thread, which must not replace this one.
    spawn_helper(|| ()).join().expect("the thread does nothing");
    for signal in (1..=SIGNAL_MAX).filter(|signal| bit(*signal) & ALWAYS_CAUGHT != 0) {
        let is_ignored = swap_action(signal, None).is_ok_and(|action| action.handler == libc::SIG_IGN);
        if !is_ignored || bit(signal) & NEVER_BLOCKED != 0 {
            catch(signal, 0).or_fail("catch signals");
        }
    }
    // The first reading of a clock looks for the kernel's vDSO.
    clocks::now();
    if Role::current() == Role::Rank {
        let mut gate = vec![0; LOCAL_GATE - HOME_GATE];
        gate.extend(SYSCALL_AND_RETURN);
        gate.resize(RANK_NUMBER - HOME_GATE, 0);
        gate.extend(rank.to_ne_bytes());
        map_code(HOME_GATE, &gate);
    }
    mask
}

/// Maps a page of code that all ranks have at the same address.
pub(crate) fn map_code(address: usize, code: &[u8]) {
    assert!(code.len() <= PAGE_BYTES, "the code is a constant");
    let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED_NOREPLACE) as usize;
    Call::new(libc::SYS_mmap, &[address, PAGE_BYTES, libc::PROT_WRITE as usize, flags])
        .make()
        .or_fail("map a page of code");
    // SAFETY: the page is new and writable.
    unsafe { (address as *mut u8).copy_from_nonoverlapping(code.as_ptr(), code.len()) };
    let protection = (libc::PROT_READ | libc::PROT_EXEC) as usize;
    Call::new(libc::SYS_mprotect, &[address, PAGE_BYTES, protection])
        .make()
        .or_fail("protect a page of code");
}

/// Creates a thread or a process that starts with all signals blocked. It inherits the caller's GS base, and
/// would otherwise stash a signal in the caller's core.
pub(crate) fn with_signals_blocked<T>(clone: impl FnOnce() -> T) -> T {
    let caller = thread_id();
    let mask = set_mask(!0);
    let result = clone();
    if thread_id() == caller {
        set_mask(mask);
    }
    result
}

/// Starts a thread that never runs the program.
pub(crate) fn spawn_helper<T: Send + 'static>(body: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    try_spawn_helper(body).or_fail("start a thread")
}

pub(crate) fn try_spawn_helper<T: Send + 'static>(
    body: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<JoinHandle<T>> {
    let helper = || {
        set_own_core(std::ptr::null());
        // It may access the program's memory. The other signals are left to the program's threads.
        set_mask(!(bit(libc::SIGSEGV) | bit(libc::SIGBUS)));
        body()
    };
    with_signals_blocked(|| std::thread::Builder::new().spawn(helper))
}

pub(crate) fn auxiliary_value(key: u64) -> u64 {
    // SAFETY: the call takes no pointers.
    unsafe { libc::getauxval(key) }
}

pub(crate) fn thread_id() -> i32 {
    rustix::thread::gettid().as_raw_nonzero().get()
}

#[derive(FromZeros)]
#[repr(C, align(64))]
struct Floats([u8; FLOAT_BYTES_MAX]);

/// Why a thread has left the program.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stop {
    /// It has not entered, or a signal or a kick has arrived meanwhile.
    Prevented,
    /// A kick or a stashed signal has interrupted it.
    Interrupted,
    /// It has used the time of [`Cpu::start_ticks`].
    Tick,
    Call,
    Fault(Signal),
}

/// What a thread needs to run the program.
pub(crate) struct Cpu {
    core: Arc<Core>,
    signal_stack: Vec<u128>,
    floats: Box<Floats>,
    timer: Option<i32>,
}

impl Cpu {
    pub(crate) fn new() -> Self {
        let core = Core {
            stack: 0.into(),
            thread_pointer: 0.into(),
            program_thread_pointer: 0.into(),
            read_clock: label(scifs_read_clock),
            pending: 0.into(),
            state: OUTSIDE.into(),
            id: 0.into(),
            is_blocked: true.into(),
            has_ticked: false.into(),
            is_dispatching: false.into(),
            idle: 0.into(),
            stash: [const { UnsafeCell::new(Signal::new(0)) }; _],
        };
        let signal_stack = Vec::with_capacity(SIGNAL_STACK_BYTES / size_of::<u128>());
        Self { core: Arc::new(core), signal_stack, floats: Box::new(Floats::new_zeroed()), timer: None }
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// Gives this to the calling thread, blocks its signals, and starts to intercept its system calls. New
    /// threads and children do not inherit the interception.
    pub(crate) fn attach(&self) {
        let thread_pointer: usize;
        // SAFETY: the instruction only reads a register.
        unsafe { asm!("rdfsbase {}", out(reg) thread_pointer, options(nomem, nostack)) };
        self.core.thread_pointer.store(thread_pointer, Relaxed);
        self.core.id.store(thread_id(), Relaxed);
        set_own_core(Arc::as_ptr(&self.core));
        set_mask(!NEVER_BLOCKED);
        let exempt = match Role::current() {
            Role::Rank => LOCAL_GATE..usize::MAX,
            Role::Exec => scifs_enter as *const () as usize..label(scifs_call_end),
        };
        let selector = match Role::current() {
            Role::Rank => 0,
            Role::Exec => self.core.is_dispatching.as_ptr() as usize,
        };
        let arguments =
            [PR_SET_SYSCALL_USER_DISPATCH, PR_SYS_DISPATCH_ON, exempt.start, exempt.len(), selector];
        Call::new(libc::SYS_prctl, &arguments).make().or_fail("intercept system calls");
    }

    /// Stops the calling thread whenever it has used so much more CPU time, which includes that of its page
    /// faults. The kernel expires such timers on its way back to user code, so a tick interrupts no system call.
    pub(crate) fn start_ticks(&mut self, nanos: i64) {
        let mut event = [0_i32; size_of::<libc::sigevent>() / size_of::<i32>()];
        event[..5].copy_from_slice(&[KICK_MARK, 0, KICK, libc::SIGEV_THREAD_ID, self.core.id()]);
        let mut timer = 0_i32;
        let arguments = [OWN_CPU_CLOCK as usize, event.as_ptr() as usize, &raw mut timer as usize];
        if Call::new(libc::SYS_timer_create, &arguments).make().is_err() {
            return report::warn(
                "a process can move, or start to page, only in a system call; raise `ulimit -i`",
            );
        }
        self.timer = Some(timer);
        // Threads that start together and share a CPU would otherwise all run for a whole interval before any stops.
        let first = nanos - i64::from(timer) % TICK_PHASES * nanos / TICK_PHASES;
        let setting = [nanos, first].map(|nanos| [nanos / clocks::SECOND, nanos % clocks::SECOND]);
        Call::new(libc::SYS_timer_settime, &[timer as usize, 0, setting.as_ptr() as usize])
            .make()
            .or_fail("start a timer");
    }

    /// Returns the frame from which rt_sigreturn(2) enters the program.
    fn entry(&mut self, context: &Context, mask: u64, stack: SignalStack) -> UserContext {
        self.floats.0[..context.floats.len()].copy_from_slice(&context.floats);
        let floats = if context.floats.is_empty() { 0 } else { self.floats.0.as_ptr() as usize };
        UserContext { stack, registers: context.registers, floats, mask, ..UserContext::default() }
    }

    /// Enters the program for good, with its system calls going to the kernel. The thread must have blocked
    /// all signals, and have none in its stash.
    pub(crate) fn abandon(&mut self, context: &Context, mask: u64, stack: SignalStack) -> ! {
        let entry = self.entry(context, mask, stack);
        set_own_core(Arc::as_ptr(&self.core));
        // SAFETY: no signal can arrive while the frame is the stack, and nothing leads back here.
        unsafe { scifs_enter(&raw const entry, context.thread_pointer) };
        unreachable!("no signal is pending")
    }

    /// Runs the program with a signal mask, unless `should_stop` is true.
    pub(crate) fn run(
        &mut self,
        context: &mut Context,
        mask: u64,
        should_stop: impl FnOnce() -> bool,
    ) -> Stop {
        let start = self.signal_stack.as_mut_ptr() as usize;
        // A handler disarms the signal stack, so that later signals cannot overwrite its frame.
        let stack = SignalStack { start, bytes: SIGNAL_STACK_BYTES, flags: SS_AUTODISARM, padding: 0 };
        let entry = self.entry(context, mask & !NEVER_BLOCKED, stack);
        // This becomes the stack pointer for a moment, so there must be room for a signal's frame below it.
        let place = (start + SIGNAL_STACK_BYTES - size_of::<UserContext>()) as *mut UserContext;
        let core = &*self.core;
        let period = Period::current();
        let enter = || {
            let was_blocked = core.is_blocked.swap(false, SeqCst);
            // SAFETY: the signal stack is unused, and `scifs_leave` restores the registers that a call
            // preserves.
            let exit = unsafe {
                place.write(entry);
                scifs_enter(place, context.thread_pointer)
            };
            core.is_blocked.fetch_or(was_blocked && exit.saved.is_null(), SeqCst);
            exit
        };
        let Some(exit) = core.kickably(INSIDE, should_stop, enter) else { return Stop::Prevented };
        // SAFETY: the pointers are null or lead to the handler's frame, which is still intact.
        let (signal, Some(saved)) = (unsafe { (exit.signal.as_ref(), exit.saved.as_ref()) }) else {
            return Stop::Prevented;
        };
        context.load(saved).expect("the signal stack is readable");
        context.thread_pointer = core.program_thread_pointer.load(Relaxed);
        match signal {
            None => Stop::Interrupted,
            Some(signal) if signal.is_tick() => Stop::Tick,
            Some(signal) if signal.is_system_call() => {
                if signal.is_foreign_call() {
                    context.registers.rax |= X32_SYSCALL_BIT;
                }
                Stop::Call
            }
            Some(signal) => {
                if signal.is_missing_page() {
                    period.check_page(signal.address);
                }
                Stop::Fault(*signal)
            }
        }
    }
}

impl Drop for Cpu {
    fn drop(&mut self) {
        if own_core().is_some_and(|core| std::ptr::eq(core, &*self.core)) {
            if let Some(timer) = self.timer {
                // It fails only if the program has guessed the timer's number and deleted it.
                let _ = Call::new(libc::SYS_timer_delete, &[timer as usize]).make();
            }
            set_mask(!0);
            // The kernel would go on reading the selector. Only the program's seccomp filter can refuse this.
            stop_dispatch().or_fail("end a thread");
            set_own_core(std::ptr::null());
        }
    }
}
