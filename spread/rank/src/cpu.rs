//! Runs the program's instructions until a signal stops them.
//!
//! Syscall user dispatch turns each system call from below the gate into SIGSYS. A thread enters the program
//! with rt_sigreturn(2), and leaves it through a signal handler that does not return. Meanwhile its GS base
//! holds its own stack pointer. Outside the program, a thread blocks signals except in [`with_signals`].

#![allow(unsafe_code)]

use std::arch::{asm, global_asm};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use rustix::io::{Errno, Result};
use scifs_omp_abi::{HOME_GATE, LOCAL_GATE, PAGE_BYTES};
use serde::{Deserialize, Serialize};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes};

use crate::report::{self, OrFail};
use crate::{lock, memory};

/// The signal that makes a thread leave the program, so that it can be moved or paused.
pub(crate) const KICK: i32 = 64;
/// The error of a system call that must be repeated after a signal's handler, as in the kernel.
pub(crate) const RESTART: Errno = Errno::from_raw_os_error(512);

pub(crate) const fn bit(signal: i32) -> u64 {
    1 << (signal - 1)
}

const MEMORY_FAULTS: u64 = bit(libc::SIGSEGV) | bit(libc::SIGBUS);
/// The signals that an instruction can cause.
const FAULTS: u64 = MEMORY_FAULTS | bit(libc::SIGILL) | bit(libc::SIGFPE) | bit(libc::SIGTRAP);
/// The signals that are caught whatever the program wants.
pub(crate) const ALWAYS_CAUGHT: u64 = FAULTS | bit(libc::SIGSYS) | bit(libc::SIGABRT) | bit(KICK);
/// The mask outside the program.
const OWN_MASK: u64 = !MEMORY_FAULTS;

const SA_RESTORER: u64 = 0x0400_0000;
const PR_SET_SYSCALL_USER_DISPATCH: usize = 59;
const SYS_USER_DISPATCH: i32 = 2;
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
    rbx: usize,
    pub(crate) rdx: usize,
    pub(crate) rax: usize,
    rcx: usize,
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

    pub(crate) fn is_system_call(&self) -> bool {
        self.number == libc::SIGSYS && self.code == SYS_USER_DISPATCH
    }

    pub(crate) fn is_fault(&self) -> bool {
        bit(self.number) & FAULTS != 0 && self.code > 0
    }

    /// Returns whether any thread may handle it. The kernel sends the exceptions to the thread that causes
    /// them.
    pub(crate) fn is_for_process(&self) -> bool {
        let exceptions = bit(libc::SIGPIPE) | bit(libc::SIGXFSZ) | bit(libc::SIGPROF) | bit(libc::SIGVTALRM);
        self.code >= 0 && bit(self.number) & (ALWAYS_CAUGHT | exceptions) == 0
    }

    /// Ends the job if the daemon could not supply a page.
    fn check_page(&self) {
        if self.number == libc::SIGBUS && self.is_fault() && memory::is_shared(self.address) {
            memory::fail_unavailable();
        }
    }
}

/// Everything about one of the program's threads that is not in memory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Context {
    pub(crate) registers: Registers,
    /// The FS base.
    pub(crate) thread_pointer: usize,
    /// The floating-point state in the format of a signal frame. It is empty in the initial state.
    pub(crate) floats: Vec<u8>,
}

/// A system call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    pub(crate) number: i64,
    pub(crate) arguments: [usize; 6],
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

    pub(crate) fn finish_call(&mut self, result: Result<usize>) {
        match result {
            Ok(value) => self.registers.rax = value,
            Err(RESTART) => self.registers.rip -= SYSCALL_BYTES,
            Err(errno) => self.registers.rax = -errno.raw_os_error() as usize,
        }
    }
}

global_asm!(
    ".globl scifs_enter, scifs_on_signal, scifs_return, scifs_call, scifs_call_end, scifs_call_abandon",
    "scifs_enter:",
    "push rbx; push rbp; push r12; push r13; push r14; push r15",
    "rdfsbase rax; push rax",
    "wrgsbase rsp",
    "wrfsbase rsi",
    "mov rsp, rdi",
    "scifs_return:",
    "mov eax, {sigreturn}; syscall",
    // If the signal has interrupted the program, this returns from `scifs_enter`.
    "scifs_on_signal:",
    "rdgsbase rax; test rax, rax; jz {on_own_signal}",
    "mov rsp, rax",
    "xor eax, eax; wrgsbase rax",
    "pop rax; wrfsbase rax",
    "pop r15; pop r14; pop r13; pop r12; pop rbp; pop rbx",
    "mov rax, rsi; ret",
    // A signal that arrives between the check and the end of the call sends the thread to the last label.
    "scifs_call:",
    "cmp dword ptr [rdx], 0; jne scifs_call_abandon",
    "mov rax, rdi",
    "mov rdi, [rsi]; mov rdx, [rsi + 16]; mov r10, [rsi + 24]; mov r8, [rsi + 32]; mov r9, [rsi + 40]",
    "mov rsi, [rsi + 8]; syscall",
    "scifs_call_end: ret",
    "scifs_call_abandon: mov rax, -{restart}; ret",
    sigreturn = const libc::SYS_rt_sigreturn,
    restart = const RESTART.raw_os_error(),
    on_own_signal = sym on_own_signal,
);

/// The arguments of the signal handler, which point into the signal stack.
#[repr(C)]
struct Stop {
    signal: *const Signal,
    saved: *const UserContext,
}

unsafe extern "C" {
    fn scifs_enter(context: *const UserContext, thread_pointer: usize) -> Stop;
    fn scifs_on_signal();
    fn scifs_return();
    fn scifs_call(number: i64, arguments: &[usize; 6], caught: *const Signal) -> isize;
    fn scifs_call_end();
    fn scifs_call_abandon();
}

fn label(label: unsafe extern "C" fn()) -> usize {
    label as usize
}

thread_local! {
    /// A signal that has arrived outside the program. Its number is zero if there is none.
    static CAUGHT: Cell<Signal> = const { Cell::new(Signal::new(0)) };
}

extern "C" fn on_own_signal(_number: i32, signal: &Signal, saved: &mut UserContext) {
    let rip = &mut saved.registers.rip;
    signal.check_page();
    if !signal.is_fault() {
        CAUGHT.set(*signal);
        saved.mask = OWN_MASK;
        if (scifs_call as *const () as usize..label(scifs_call_end)).contains(rip) {
            *rip = label(scifs_call_abandon);
        }
    } else if *rip == memory::scifs_copy as *const () as usize {
        *rip = label(memory::scifs_copy_end);
    } else {
        report::fail(format_args!(
            "internal error: signal {} for {:#x} at {rip:#x}",
            signal.number, signal.address
        ));
    }
}

pub(crate) fn caught() -> Option<Signal> {
    Some(CAUGHT.get()).filter(|signal| signal.number != 0)
}

pub(crate) fn take_caught() -> Option<Signal> {
    let signal = caught()?;
    CAUGHT.set(Signal::new(0));
    Some(signal)
}

/// Runs an action under a signal mask. The first signal blocks the others, and waits in [`take_caught`].
pub(crate) fn with_signals<T>(mask: u64, action: impl FnOnce() -> Result<T>) -> Result<T> {
    if caught().is_some() {
        return Err(RESTART);
    }
    set_mask(mask & !MEMORY_FAULTS);
    let result = if caught().is_some() { Err(RESTART) } else { action() };
    set_mask(OWN_MASK);
    result
}

/// These functions pass addresses to the kernel as integers. The program can do anything to this process, so
/// no check could make its calls safe; the callers only keep their own buffers alive.
impl Call {
    pub(crate) fn new(number: i64, given: &[usize]) -> Self {
        let mut arguments = [0; 6];
        arguments[..given.len()].copy_from_slice(given);
        Self { number, arguments }
    }

    /// Makes a call that does not block.
    pub(crate) fn make(&self) -> Result<usize> {
        self.make_unless(&Signal::new(0))
    }

    /// Makes the call with the program's signal mask, so that it is interrupted as the program expects.
    pub(crate) fn make_interruptibly(&self, mask: u64) -> Result<usize> {
        // A new program inherits the mask.
        let mask = if self.number == libc::SYS_execve { mask } else { mask | bit(KICK) };
        match with_signals(mask, || self.make_unless(CAUGHT.with(Cell::as_ptr))) {
            // Calls such as ppoll(2) bring their own mask.
            Err(Errno::INTR) if caught().is_some_and(|signal| signal.number == KICK) => Err(RESTART),
            result => result,
        }
    }

    fn make_unless(&self, caught: *const Signal) -> Result<usize> {
        // SAFETY: see above.
        match unsafe { scifs_call(self.number, &self.arguments, caught) } {
            errno @ -4095..0 => Err(Errno::from_raw_os_error(-errno as i32)),
            value => Ok(value as usize),
        }
    }
}

/// Returns the previous mask.
fn set_mask(mask: u64) -> u64 {
    let mut previous = 0;
    let arguments = [libc::SIG_SETMASK as usize, &raw const mask as usize, &raw mut previous as usize, 8];
    Call::new(libc::SYS_rt_sigprocmask, &arguments).make().or_fail("block signals");
    previous
}

/// Returns whether a signal for the process is waiting for a thread that does not block it.
pub(crate) fn is_signal_pending() -> bool {
    let mut pending = 0_u64;
    Call::new(libc::SYS_rt_sigpending, &[&raw mut pending as usize, 8]).make().is_ok() && pending != 0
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
    let action =
        Action { handler: label(scifs_on_signal), flags, restorer: label(scifs_return), mask: OWN_MASK };
    swap_action(signal, Some(&action)).map(drop)
}

/// Prepares the process for running the program, and returns the signal mask that it had.
pub(crate) fn take_over(is_home: bool) -> u64 {
    const SYSCALL_AND_RETURN: [u8; 3] = [0x0f, 0x05, 0xc3];
    if auxiliary_value(libc::AT_HWCAP2) & HWCAP2_FSGSBASE == 0 || !is_x86_feature_detected!("xsave") {
        report::fail(
            "the processor lacks FSGSBASE or XSAVE; give a virtual machine the CPU model of its host",
        );
    }
    let mask = set_mask(OWN_MASK);
    for signal in (1..=KICK).filter(|signal| bit(*signal) & ALWAYS_CAUGHT != 0) {
        catch(signal, 0).or_fail("catch signals");
    }
    let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED_NOREPLACE) as usize;
    Call::new(libc::SYS_mmap, &[HOME_GATE, PAGE_BYTES, libc::PROT_WRITE as usize, flags])
        .make()
        .or_fail("map the gate");
    for gate in [HOME_GATE, LOCAL_GATE] {
        // SAFETY: the page is new and writable.
        unsafe { (gate as *mut [u8; 3]).write(SYSCALL_AND_RETURN) };
    }
    let protection = (libc::PROT_READ | libc::PROT_EXEC) as usize;
    Call::new(libc::SYS_mprotect, &[HOME_GATE, PAGE_BYTES, protection]).make().or_fail("protect the gate");
    FIRST_UNTRAPPED.get_or_init(|| if is_home { HOME_GATE } else { LOCAL_GATE });
    mask
}

/// System calls from this address on reach the kernel.
static FIRST_UNTRAPPED: std::sync::OnceLock<usize> = std::sync::OnceLock::new();

pub(crate) fn auxiliary_value(key: u64) -> u64 {
    // SAFETY: the call takes no pointers.
    unsafe { libc::getauxval(key) }
}

/// Identifies the format of [`Context::floats`]: the enabled kinds of registers, and their total size.
pub(crate) fn register_format() -> [u32; 2] {
    if !is_x86_feature_detected!("xsave") {
        return [0; 2];
    }
    let kinds: u32;
    // SAFETY: the processor has this instruction, which only reads a register.
    unsafe { asm!("xgetbv", in("ecx") 0, out("eax") kinds, out("edx") _) };
    [kinds, std::arch::x86_64::__cpuid_count(0xd, 0).ebx]
}

#[derive(FromZeros)]
#[repr(C, align(64))]
struct Floats([u8; FLOAT_BYTES_MAX]);

/// What a thread needs to run the program.
pub(crate) struct Cpu {
    signal_stack: Vec<u8>,
    floats: Box<Floats>,
}

impl Cpu {
    pub(crate) fn new() -> Self {
        Self { signal_stack: Vec::with_capacity(SIGNAL_STACK_BYTES), floats: Box::new(Floats::new_zeroed()) }
    }

    /// Starts to intercept the calling thread's system calls. New threads and children do not inherit that.
    pub(crate) fn intercept() {
        set_mask(OWN_MASK);
        let first = *FIRST_UNTRAPPED.wait();
        Call::new(libc::SYS_prctl, &[PR_SET_SYSCALL_USER_DISPATCH, 1, first, usize::MAX - first])
            .make()
            .or_fail("intercept system calls, which needs syscall user dispatch (Linux 5.11)");
    }

    /// Runs the program with a signal mask, and returns the signal that has stopped it.
    pub(crate) fn run(&mut self, context: &mut Context, mask: u64) -> Signal {
        self.floats.0[..context.floats.len()].copy_from_slice(&context.floats);
        let start = self.signal_stack.as_mut_ptr() as usize;
        // The kernel also takes the thread's signal stack from here.
        let entry = UserContext {
            stack: SignalStack { start, bytes: SIGNAL_STACK_BYTES, ..SignalStack::default() },
            registers: context.registers,
            floats: if context.floats.is_empty() { 0 } else { self.floats.0.as_ptr() as usize },
            mask: mask & !(FAULTS | bit(libc::SIGSYS) | bit(KICK)),
            ..UserContext::default()
        };
        // SAFETY: the handler restores the registers that a call must preserve. Its frame stays intact on the
        // signal stack, because further signals are blocked.
        let signal = unsafe {
            let stop = scifs_enter(&raw const entry, context.thread_pointer);
            context.load(&*stop.saved).expect("the signal stack is readable");
            *stop.signal
        };
        signal.check_page();
        signal
    }
}

/// The threads of this process that run the program, and whether a kick is on its way to each.
#[derive(Debug)]
pub(crate) struct Runners(BTreeMap<i32, bool>);

pub(crate) fn runners() -> MutexGuard<'static, Runners> {
    static RUNNERS: Mutex<Runners> = Mutex::new(Runners(BTreeMap::new()));
    lock(&RUNNERS)
}

pub(crate) fn thread_id() -> i32 {
    rustix::thread::gettid().as_raw_nonzero().get()
}

impl Runners {
    /// Adds the calling thread, or notes that it has received its kick.
    pub(crate) fn check_in(&mut self) {
        self.0.insert(thread_id(), false);
    }

    pub(crate) fn check_out(&mut self) {
        self.0.remove(&thread_id());
    }

    /// Forgets the threads that a forked child lacks.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Stops every thread that is in the program now, and every other as soon as it enters.
    pub(crate) fn kick(&mut self) {
        for (thread, is_kicked) in &mut self.0 {
            if !std::mem::replace(is_kicked, true) {
                let arguments = [std::process::id() as usize, *thread as usize, KICK as usize];
                Call::new(libc::SYS_tgkill, &arguments).make().or_fail("interrupt a thread");
            }
        }
    }
}

/// Kicks the calling thread if an action takes longer than `nanos`, which is less than a second.
pub(crate) fn with_time_limit<T>(nanos: i64, action: impl FnOnce() -> T) -> T {
    // SAFETY: zero is a valid `sigevent`.
    let mut event: libc::sigevent = unsafe { std::mem::zeroed() };
    event.sigev_notify = libc::SIGEV_THREAD_ID;
    event.sigev_notify_thread_id = thread_id();
    event.sigev_signo = KICK;
    let mut timer = 0_u32;
    let arguments = [libc::CLOCK_MONOTONIC as usize, &raw const event as usize, &raw mut timer as usize];
    Call::new(libc::SYS_timer_create, &arguments).make().or_fail("create a timer");
    let interval_and_delay = [0, 0, 0, nanos];
    let arguments = [timer as usize, 0, interval_and_delay.as_ptr() as usize];
    Call::new(libc::SYS_timer_settime, &arguments).make().or_fail("start a timer");
    let result = action();
    Call::new(libc::SYS_timer_delete, &[timer as usize]).make().or_fail("delete a timer");
    result
}
