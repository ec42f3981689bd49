//! New threads and child processes.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::sync::mpsc;

use rustix::io::{Errno, Result};

use super::thread::Thread;
use crate::report::{self, OrFail};
use crate::robust::RobustList;
use crate::thread::spawn::{OPTIONAL, STACK_BYTES, THREAD, VFORK, check};
use crate::{cpu, lock, memory};

/// The arguments of clone(2) that do not become registers of the child.
#[derive(Clone, Copy)]
struct Request {
    flags: i32,
    parent_word: usize,
    child_word: usize,
}

impl Request {
    fn has(&self, flags: i32) -> bool {
        self.flags & flags == flags
    }

    /// Stores the ID of a child in a word if a flag asks for that. Like the kernel, it ignores an invalid address.
    fn store_id(&self, flag: i32, word: usize, id: usize) {
        if self.has(flag) {
            let _ = memory::write(word, &(id as u32));
        }
    }
}

impl Thread {
    pub(super) fn clone(&mut self, arguments: [usize; 6]) -> Result<usize> {
        let [flags, stack, parent_word, child_word, thread_pointer, _] = arguments;
        let request = Request { flags: flags as i32, parent_word, child_word };
        // A signal that has arrived already is handled first, as in the kernel.
        cpu::block_signals()?;
        let is_thread =
            request.flags & !(OPTIONAL | libc::CLONE_SYSVSEM | libc::CLONE_VFORK | libc::CLONE_IO) == THREAD;
        let signals = if is_thread { self.signals.for_new_thread() } else { self.signals.for_new_process() };
        let mut child = Self::new(self.process, self.context.clone(), signals);
        child.context.finish_call(Ok(0));
        child.context.robust_list = RobustList::default();
        if stack != 0 {
            child.context.registers.rsp = stack;
        }
        if request.has(libc::CLONE_SETTLS) {
            child.context.thread_pointer = thread_pointer;
        }
        if request.has(libc::CLONE_CHILD_CLEARTID) {
            child.tid_address = child_word;
        }

        if is_thread {
            child.start_as_thread(request)
        } else if request.has(libc::CLONE_SIGHAND) {
            report::warn(&format!("clone with the flags {flags:#x} is not supported; use pthread_create"));
            Err(Errno::INVAL)
        } else if request.flags & !OPTIONAL == libc::SIGCHLD {
            self.fork(child, request)
        } else if request.has(VFORK) {
            child.start_as_process(request, run_in_runtime)
        } else {
            // Only fork(3) gives a child the locks of this executable's libc, and only vfork lends them to it.
            report::warn(&format!(
                "warning: a child of clone with the flags {flags:#x} maps files on the slow path, and its msync \
                 does not sync the mappings that it inherits; run its program with scifs exec again"
            ));
            child.start_as_process(request, run_plainly)
        }
    }

    fn start_as_thread(mut self, request: Request) -> Result<usize> {
        let (sender, receiver) = mpsc::channel();
        let body = move || {
            self.cpu.attach();
            let id = cpu::thread_id() as usize;
            request.store_id(libc::CLONE_PARENT_SETTID, request.parent_word, id);
            request.store_id(libc::CLONE_CHILD_SETTID, request.child_word, id);
            sender.send(id).or_fail("report a new thread");
            self.live();
        };
        let builder = std::thread::Builder::new().stack_size(STACK_BYTES);
        let thread = cpu::with_signals_blocked(|| builder.spawn(body)).map_err(|_| Errno::AGAIN)?;
        let id = receiver.recv().map_err(|_| Errno::AGAIN)?;
        if request.has(libc::CLONE_VFORK) {
            thread.join().expect("a panic ends the process");
        }
        Ok(id)
    }

    /// Goes through libc, because the preload library keeps the mappings of a child correct in its fork handlers.
    fn fork(&mut self, child: Self, request: Request) -> Result<usize> {
        let locks = (lock(&self.process.program_break), report::lock_for_fork());
        // SAFETY: this thread holds the locks that the child needs, apart from those that libc handles.
        let id = cpu::with_signals_blocked(|| check(unsafe { libc::fork() }))?;
        drop(locks);
        if id == 0 {
            child.cpu.attach();
            // The old value refers to locks that other threads of the parent may have held.
            std::mem::forget(std::mem::replace(self, child));
            request.store_id(libc::CLONE_CHILD_SETTID, request.child_word, cpu::thread_id() as usize);
        } else {
            request.store_id(libc::CLONE_PARENT_SETTID, request.parent_word, id);
        }
        Ok(id)
    }

    /// Passes the request to the kernel. The child calls `body` with this value, on a stack of its own.
    fn start_as_process(self, request: Request, body: extern "C" fn(*mut c_void) -> c_int) -> Result<usize> {
        let mut child = Box::new(self);
        let mut stack = Vec::<u128>::with_capacity(STACK_BYTES / size_of::<u128>());
        let top = stack.spare_capacity_mut().as_mut_ptr_range().end;
        let Request { flags, parent_word, child_word } = request;
        let flags = flags & !libc::CLONE_SETTLS;
        let argument = (&raw mut *child).cast();
        let clone = || {
            // SAFETY: the child has its own stack, and uses this thread's variables only if this thread waits.
            check(unsafe { libc::clone(body, top.cast(), flags, argument, parent_word, 0_usize, child_word) })
        };
        let id = cpu::with_signals_blocked(clone)?;
        if request.flags & VFORK == libc::CLONE_VM {
            // Nothing tells when a child that shares the memory has stopped using these.
            std::mem::forget((child, stack));
        }
        Ok(id)
    }
}

extern "C" fn run_in_runtime(child: *mut c_void) -> c_int {
    // SAFETY: the owner of the value is suspended.
    let child = unsafe { &mut *child.cast::<Thread>() };
    child.cpu.attach();
    child.live();
    unreachable!("the first thread does not return")
}

/// This must not allocate, nor take a lock that another thread of the parent knows.
extern "C" fn run_plainly(child: *mut c_void) -> c_int {
    // SAFETY: the value is the child's own copy, or its owner has forgotten it.
    let child = unsafe { &mut *child.cast::<Thread>() };
    child.signals.abandon(&mut child.cpu, &child.context)
}
