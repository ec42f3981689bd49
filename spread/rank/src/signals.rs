//! The program's signal handlers, masks and alternate stacks.
//!
//! The kernel cannot write a signal frame to a page that is on another node, so this module does that.

use std::mem::offset_of;
use std::sync::{Arc, Mutex};

use rustix::io::{Errno, Result};
use zerocopy::{Immutable, IntoBytes};

use crate::cpu::{
    self, ALWAYS_CAUGHT, Action, Call, Context, Cpu, NEVER_BLOCKED, RESTART, SIGNAL_MAX, SS_AUTODISARM,
    Signal, SignalStack, UserContext, bit,
};
use crate::{lock, memory};

/// A function may use this much below its stack pointer.
const RED_ZONE_BYTES: usize = 128;
/// The trap and direction flags, which are clear in a handler.
const CLEARED_FLAGS: usize = 0x500;
const UNBLOCKABLE: u64 = bit(libc::SIGKILL) | bit(libc::SIGSTOP);

/// The action for each signal, by its number.
#[derive(Clone, Debug)]
pub(crate) struct Actions([Action; SIGNAL_MAX as usize + 1]);

impl Actions {
    pub(crate) fn inherit() -> Self {
        Self(std::array::from_fn(|signal| cpu::swap_action(signal as i32, None).unwrap_or_default()))
    }

    fn set(&mut self, signal: i32, action: Action) -> Result<()> {
        let is_caught = match action.handler {
            libc::SIG_DFL => bit(signal) & ALWAYS_CAUGHT != 0,
            libc::SIG_IGN => bit(signal) & NEVER_BLOCKED != 0,
            _ => true,
        };
        if is_caught {
            cpu::catch(signal, action.flags)?;
        } else {
            cpu::swap_action(signal, Some(&action))?;
        }
        self.0[signal as usize] = Action { mask: action.mask & !UNBLOCKABLE, ..action };
        Ok(())
    }
}

/// The kernel's `struct rt_sigframe`.
#[derive(IntoBytes, Immutable)]
#[repr(C)]
struct Frame {
    return_address: usize,
    saved: UserContext,
    signal: Signal,
}

#[derive(Debug)]
#[must_use]
pub(crate) enum Delivery {
    Handled,
    /// The signal has its default action, or its handler cannot run.
    Unhandled(Signal),
}

/// The state of one thread.
#[derive(Debug)]
pub(crate) struct Signals {
    actions: Arc<Mutex<Actions>>,
    pub(crate) mask: u64,
    /// The mask to which the thread returns after a call such as sigsuspend(2) has replaced it.
    suspended_mask: Option<u64>,
    /// The signals that were caught although the mask blocks them, because this process needs them itself.
    withheld: Vec<Signal>,
    /// It has no bytes if it is disabled. Its only flag is `SS_AUTODISARM`.
    stack: SignalStack,
}

impl Signals {
    pub(crate) fn new(actions: Actions, mask: u64) -> Self {
        Self::sharing(Arc::new(Mutex::new(actions)), mask)
    }

    fn sharing(actions: Arc<Mutex<Actions>>, mask: u64) -> Self {
        Self { actions, mask, suspended_mask: None, withheld: Vec::new(), stack: SignalStack::default() }
    }

    pub(crate) fn for_new_thread(&self) -> Self {
        Self::sharing(Arc::clone(&self.actions), self.mask)
    }

    pub(crate) fn for_new_process(&self) -> Self {
        Self { stack: self.stack, ..Self::new(lock(&self.actions).clone(), self.mask) }
    }

    pub(crate) fn is_only_thread(&self) -> bool {
        Arc::strong_count(&self.actions) == 1
    }

    /// Performs a system call if it concerns this state. `pass_on` gives it to the kernel.
    pub(crate) fn perform(
        &mut self,
        context: &mut Context,
        call: Call,
        pass_on: impl FnOnce() -> Result<usize>,
    ) -> Option<Result<usize>> {
        const SET_BYTES: usize = size_of::<u64>();
        let done = |()| 0;
        Some(match (call.number, call.arguments) {
            (libc::SYS_rt_sigaction, [signal, new, old, SET_BYTES, ..]) => {
                self.sigaction(signal as i32, new, old).map(done)
            }
            (libc::SYS_rt_sigprocmask, [how, new, old, SET_BYTES, ..]) => {
                self.sigprocmask(how as i32, new, old).map(done)
            }
            (libc::SYS_rt_sigaction | libc::SYS_rt_sigprocmask, _) => Err(Errno::INVAL),
            (libc::SYS_sigaltstack, [new, old, ..]) => self.sigaltstack(context, new, old).map(done),
            (libc::SYS_rt_sigreturn, _) => self.sigreturn(context),
            (libc::SYS_rt_sigpending, [set, SET_BYTES, ..]) => pass_on()
                .and_then(|_| memory::read::<u64>(set))
                .and_then(|pending| memory::write(set, &(pending | self.withheld())))
                .map(done),
            (libc::SYS_rt_sigtimedwait, [set, details, ..]) => {
                match memory::read(set).ok().and_then(|set| self.take_withheld(set)) {
                    Some(signal) => memory::write_optional(details, &signal).map(|()| signal.number as usize),
                    None => pass_on(),
                }
            }
            _ => return None,
        })
    }

    /// Returns whether a withheld signal interrupts a system call, which may have a mask of its own.
    pub(crate) fn interrupts_at_once(&self, temporary_mask: Option<u64>) -> bool {
        self.withheld() & !temporary_mask.unwrap_or(self.mask) != 0
    }

    /// Returns the error that the program gets for a call that has failed with `EINTR`.
    pub(crate) fn end_interrupted_call(&mut self, temporary_mask: Option<u64>) -> Errno {
        // The program must not notice a signal that only this process has wanted to catch.
        let has_caught = cpu::take_tick() || cpu::has_curfew_arrived() || cpu::caught().next().is_some();
        let mask = temporary_mask.unwrap_or(self.mask);
        let is_unnoticed = has_caught && self.flags_of_next_handler(mask).is_none();
        if let Some(mask) = temporary_mask {
            self.suspend(mask);
        }
        if is_unnoticed { RESTART } else { Errno::INTR }
    }

    fn sigaction(&mut self, signal: i32, new: usize, old: usize) -> Result<()> {
        if !(1..=SIGNAL_MAX).contains(&signal) {
            return Err(Errno::INVAL);
        }
        let mut actions = lock(&self.actions);
        let previous = actions.0[signal as usize];
        if let Some(action) = memory::read_optional(new)? {
            actions.set(signal, action)?;
            self.withheld.retain(|withheld| withheld.number != signal || action.handler != libc::SIG_IGN);
        }
        memory::write_optional(old, &previous)
    }

    fn sigprocmask(&mut self, how: i32, new: usize, old: usize) -> Result<()> {
        let previous = self.mask;
        if let Some(set) = memory::read_optional::<u64>(new)? {
            self.set_mask(match how {
                libc::SIG_BLOCK => previous | set,
                libc::SIG_UNBLOCK => previous & !set,
                libc::SIG_SETMASK => set,
                _ => return Err(Errno::INVAL),
            })?;
        }
        memory::write_optional(old, &previous)
    }

    fn set_mask(&mut self, mask: u64) -> Result<()> {
        cpu::change_mask(mask)?;
        self.mask = mask & !UNBLOCKABLE;
        Ok(())
    }

    /// Replaces the mask until the handlers have been called that have interrupted a call with its own mask.
    fn suspend(&mut self, mask: u64) {
        self.suspended_mask = Some(std::mem::replace(&mut self.mask, mask));
    }

    /// Returns the set of the pending signals that the kernel does not know of.
    fn withheld(&self) -> u64 {
        self.withheld.iter().fold(0, |set, signal| set | bit(signal.number))
    }

    fn take_withheld(&mut self, set: u64) -> Option<Signal> {
        let index = self.withheld.iter().position(|signal| set & bit(signal.number) != 0)?;
        Some(self.withheld.remove(index))
    }

    /// Returns the next signal to deliver before the thread continues.
    pub(crate) fn next(&mut self) -> Option<Signal> {
        while let Some(signal) = cpu::take_caught() {
            if self.withheld() & bit(signal.number) == 0 {
                self.withheld.push(signal);
            }
        }
        let signal = self.take_withheld(!self.mask);
        if signal.is_none() {
            self.mask = self.suspended_mask.take().unwrap_or(self.mask);
        }
        signal
    }

    /// Returns the flags of the handler that will run first under a mask, if any will.
    pub(crate) fn flags_of_next_handler(&self, mask: u64) -> Option<i32> {
        let actions = lock(&self.actions);
        let signals = self.withheld.iter().copied().chain(cpu::caught());
        let accepted = signals.filter(|signal| mask & bit(signal.number) == 0);
        let mut actions = accepted.map(|signal| actions.0[signal.number as usize]);
        actions.find(|action| action.handler > libc::SIG_IGN).map(|action| action.flags as i32)
    }

    fn sigaltstack(&mut self, context: &Context, new: usize, old: usize) -> Result<()> {
        let previous = self.describe_stack(context);
        if let Some(stack) = memory::read_optional(new)? {
            self.set_stack(context, stack)?;
        }
        memory::write_optional(old, &previous)
    }

    fn set_stack(&mut self, context: &Context, stack: SignalStack) -> Result<()> {
        self.stack = match stack.flags & !SS_AUTODISARM {
            _ if self.is_on_stack(context) => return Err(Errno::PERM),
            libc::SS_DISABLE => SignalStack::default(),
            0 | libc::SS_ONSTACK if stack.bytes < libc::MINSIGSTKSZ => return Err(Errno::NOMEM),
            0 | libc::SS_ONSTACK => SignalStack { flags: stack.flags & SS_AUTODISARM, ..stack },
            _ => return Err(Errno::INVAL),
        };
        Ok(())
    }

    fn stack_contains(&self, address: usize) -> bool {
        address.wrapping_sub(self.stack.start) < self.stack.bytes
    }

    /// A stack that disarms itself is not in use while it is armed.
    fn is_on_stack(&self, context: &Context) -> bool {
        self.stack.flags != SS_AUTODISARM && self.stack_contains(context.registers.rsp)
    }

    fn describe_stack(&self, context: &Context) -> SignalStack {
        let flags = match self.stack.bytes {
            0 => libc::SS_DISABLE,
            _ if self.is_on_stack(context) => libc::SS_ONSTACK,
            _ => self.stack.flags,
        };
        SignalStack { flags, ..self.stack }
    }

    /// Makes the thread continue in the signal's handler.
    pub(crate) fn deliver(&mut self, context: &mut Context, signal: Signal) -> Delivery {
        let action = lock(&self.actions).0[signal.number as usize];
        let is_refused = action.handler == libc::SIG_IGN || self.mask & bit(signal.number) != 0;
        if action.handler == libc::SIG_DFL || (signal.is_fault() && is_refused) {
            return Delivery::Unhandled(signal);
        }
        if action.handler != libc::SIG_IGN && self.call_handler(context, signal, action).is_err() {
            if signal.number == libc::SIGSEGV {
                return Delivery::Unhandled(signal);
            }
            // The handler of SIGSEGV may use another stack.
            return self.deliver(context, Signal::for_bad_frame());
        }
        Delivery::Handled
    }

    fn call_handler(&mut self, context: &mut Context, signal: Signal, action: Action) -> Result<()> {
        let has = |flag: i32| action.flags as i32 & flag != 0;
        let stack = self.describe_stack(context);
        let is_nested = self.is_on_stack(context);
        let enters_stack = has(libc::SA_ONSTACK) && stack.bytes > 0 && !is_nested;
        let registers = &mut context.registers;
        let top = if enters_stack {
            stack.start.wrapping_add(stack.bytes)
        } else {
            registers.rsp.wrapping_sub(RED_ZONE_BYTES)
        };
        let floats = top.wrapping_sub(context.floats.len()) & !63;
        // A function expects the stack to have been aligned before its return address was pushed.
        let frame = (floats.wrapping_sub(size_of::<Frame>()) & !15).wrapping_sub(8);
        if (is_nested || enters_stack) && !self.stack_contains(frame) {
            return Err(Errno::FAULT);
        }
        memory::write(floats, &context.floats[..])?;
        let floats = if context.floats.is_empty() { 0 } else { floats };
        let mask = self.suspended_mask.unwrap_or(self.mask);
        let saved = UserContext { stack, registers: *registers, floats, mask, ..UserContext::default() };
        memory::write(frame, &Frame { return_address: action.restorer, saved, signal })?;

        self.suspended_mask = None;
        if self.stack.flags == SS_AUTODISARM {
            self.stack = SignalStack::default();
        }
        registers.rip = action.handler;
        registers.rsp = frame;
        registers.rdi = signal.number as usize;
        registers.rsi = frame + offset_of!(Frame, signal);
        registers.rdx = frame + offset_of!(Frame, saved);
        registers.rax = 0;
        registers.flags &= !CLEARED_FLAGS;
        context.floats.clear();
        context.deadline = None;
        self.mask |= action.mask;
        if !has(libc::SA_NODEFER) {
            self.mask |= bit(signal.number);
        }
        if has(libc::SA_RESETHAND) {
            lock(&self.actions).set(signal.number, Action { handler: libc::SIG_DFL, ..action })?;
        }
        Ok(())
    }

    /// Gives all of this state to the kernel, and lets it run the program. See [`Cpu::abandon`].
    pub(crate) fn abandon(&self, cpu: &mut Cpu, context: &Context) -> ! {
        for (signal, action) in (0..).zip(&lock(&self.actions).0) {
            // The kernel refuses only the signals that have no action.
            let _ = cpu::swap_action(signal, Some(action));
        }
        let flags = if self.stack.bytes == 0 { libc::SS_DISABLE } else { self.stack.flags };
        cpu.abandon(context, self.mask, SignalStack { flags, ..self.stack })
    }

    /// Returns from a handler, and returns the value of `rax` that it has interrupted.
    fn sigreturn(&mut self, context: &mut Context) -> Result<usize> {
        let saved: UserContext = memory::read(context.registers.rsp)?;
        self.set_mask(saved.mask)?;
        // Like the kernel, this ignores a stack that cannot be set.
        let _ = self.set_stack(context, saved.stack);
        context.load(&saved)?;
        Ok(context.registers.rax)
    }
}

/// Lets the kernel perform the default action of a signal, which usually ends the process.
pub(crate) fn perform_default(signal: i32) -> Result<()> {
    if bit(signal) & ALWAYS_CAUGHT != 0 {
        cpu::swap_action(signal, Some(&Action::default()))?;
    }
    Call::new(libc::SYS_tkill, &[cpu::thread_id() as usize, signal as usize]).make()?;
    cpu::set_mask(cpu::set_mask(!NEVER_BLOCKED & !bit(signal)));
    Ok(())
}
