//! Turns the SIGBUS of an unavailable page into an error.
//!
//! A rollback fences a mapping at any moment, so no test before an access can prevent the signal. [`catch`]
//! instead records its stack pointer, and the signal handler resumes there, as `siglongjmp` would. To the
//! heap, code that ends this way looks like a process that was killed, which every algorithm tolerates.

#![allow(unsafe_code)]

#[cfg(target_arch = "x86_64")]
pub(crate) use x86_64::{catch, install_handler};

#[cfg(not(target_arch = "x86_64"))]
pub(crate) fn install_handler() {}

/// Runs `access`. On this architecture, SIGBUS has its usual effect.
#[cfg(not(target_arch = "x86_64"))]
pub(crate) fn catch<T>(_: &crate::memory::Memory, access: impl FnOnce() -> T) -> Option<T> {
    Some(access())
}

#[cfg(target_arch = "x86_64")]
mod x86_64 {
    use std::arch::naked_asm;
    use std::cell::Cell;
    use std::ffi::{c_int, c_void};
    use std::ptr::{null, null_mut};
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicBool, Ordering};

    use crate::memory::Memory;

    /// A call of [`catch`] that is in progress.
    struct Catcher {
        memory: *const Memory,
        stack_pointer: Cell<usize>,
    }

    thread_local! {
        static INNERMOST: Cell<*const Catcher> = const { Cell::new(null()) };
    }

    /// The action that SIGBUS had before. It receives all signals that are not caught.
    static PREVIOUS: OnceLock<libc::sigaction> = OnceLock::new();

    /// Reinstates the enclosing catcher, even after a panic.
    struct Restore<'t> {
        innermost: &'t Cell<*const Catcher>,
        outer: *const Catcher,
    }

    impl Drop for Restore<'_> {
        #[inline]
        fn drop(&mut self) {
            self.innermost.set(self.outer);
        }
    }

    /// Runs `access`, or returns `None` if it touches an unavailable page of `memory`. That requires
    /// [`install_handler`].
    ///
    /// The values that `access` owns at that point are forgotten. It must therefore hold no lock or borrow of
    /// this process, and nothing else whose destructor matters, while it touches the heap.
    #[inline]
    pub(crate) fn catch<T>(memory: &Memory, access: impl FnOnce() -> T) -> Option<T> {
        let mut access = Some(access);
        let mut result = None;
        run(memory, &mut || result = access.take().map(|access| access()));
        result
    }

    #[inline]
    fn run<F: FnMut()>(memory: &Memory, closure: &mut F) {
        unsafe extern "C-unwind" fn call<F: FnMut()>(closure: *mut c_void) {
            // SAFETY: `run` passes its exclusive reference.
            unsafe { (*closure.cast::<F>())() }
        }
        let catcher = Catcher { memory, stack_pointer: Cell::new(0) };
        INNERMOST.with(|innermost| {
            let _restore = Restore { innermost, outer: innermost.replace(&raw const catcher) };
            // SAFETY: the function matches the closure. However the closure ends, the call returns or unwinds
            // once, with the callee-saved registers intact.
            unsafe { enter(std::ptr::from_mut(closure).cast(), call::<F>, catcher.stack_pointer.as_ptr()) }
        });
    }

    /// Saves the callee-saved registers on the stack, stores the stack pointer, and calls `function`.
    #[unsafe(naked)]
    unsafe extern "C-unwind" fn enter(
        argument: *mut c_void,
        function: unsafe extern "C-unwind" fn(*mut c_void),
        stack_pointer: *mut usize,
    ) {
        naked_asm!(
            ".cfi_startproc",
            "sub rsp, 56",
            ".cfi_def_cfa_offset 64",
            "mov [rsp], rbx",
            "mov [rsp + 8], rbp",
            "mov [rsp + 16], r12",
            "mov [rsp + 24], r13",
            "mov [rsp + 32], r14",
            "mov [rsp + 40], r15",
            "mov [rdx], rsp",
            "call rsi",
            "add rsp, 56",
            ".cfi_def_cfa_offset 8",
            "ret",
            ".cfi_endproc",
        )
    }

    /// Returns from [`enter`], given the stack pointer that it has stored.
    #[unsafe(naked)]
    unsafe extern "C" fn leave() {
        naked_asm!(
            "mov rbx, [rsp]",
            "mov rbp, [rsp + 8]",
            "mov r12, [rsp + 16]",
            "mov r13, [rsp + 24]",
            "mov r14, [rsp + 32]",
            "mov r15, [rsp + 40]",
            "add rsp, 56",
            "ret",
        )
    }

    /// Installs the handler once. If the program replaces it later, the program gets the signals.
    #[inline]
    pub(crate) fn install_handler() {
        // A `Once` would block a child that is forked during the installation.
        static IS_INSTALLED: AtomicBool = AtomicBool::new(false);
        if IS_INSTALLED.load(Ordering::Relaxed) || IS_INSTALLED.swap(true, Ordering::Relaxed) {
            return;
        }
        // SAFETY: zero is a valid `sigaction`, and the handler has the signature that SA_SIGINFO requires.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            libc::sigaction(libc::SIGBUS, null(), &raw mut action);
            PREVIOUS.get_or_init(|| action);
            action.sa_sigaction = on_bus_error as *const () as usize;
            action.sa_flags = action.sa_flags & !libc::SA_RESETHAND | libc::SA_SIGINFO | libc::SA_ONSTACK;
            libc::sigaction(libc::SIGBUS, &raw const action, null_mut());
        }
    }

    extern "C" fn on_bus_error(signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
        // SAFETY: the kernel passes a valid `siginfo_t` and `ucontext_t`. The catcher and its memory outlive
        // the call of `enter` that the signal has interrupted.
        unsafe {
            // A signal from kill(2) has no address, and may interrupt any code.
            let is_fault = (*info).si_code > 0;
            if is_fault
                && let Some(catcher) = INNERMOST.get().as_ref()
                && (*catcher.memory).contains((*info).si_addr() as usize, 1)
            {
                let registers = &mut (*context.cast::<libc::ucontext_t>()).uc_mcontext.gregs;
                registers[libc::REG_RSP as usize] = catcher.stack_pointer.get() as i64;
                registers[libc::REG_RIP as usize] = leave as *const () as i64;
            } else {
                pass_on(signal, info, context, is_fault);
            }
        }
    }

    /// # Safety
    /// The arguments must be those of a signal handler.
    unsafe fn pass_on(signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void, is_fault: bool) {
        type WithInfo = extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void);
        let Some(previous) = PREVIOUS.get() else { return };
        // SAFETY: the flags tell the type of the handler. The other calls are async-signal-safe.
        unsafe {
            match previous.sa_sigaction {
                libc::SIG_IGN if !is_fault => {}
                libc::SIG_DFL | libc::SIG_IGN => {
                    libc::signal(signal, libc::SIG_DFL);
                    libc::raise(signal);
                }
                handler => {
                    if previous.sa_flags & libc::SA_RESETHAND != 0 {
                        libc::signal(signal, libc::SIG_DFL);
                    }
                    if previous.sa_flags & libc::SA_SIGINFO != 0 {
                        std::mem::transmute::<usize, WithInfo>(handler)(signal, info, context);
                    } else {
                        std::mem::transmute::<usize, extern "C" fn(c_int)>(handler)(signal);
                    }
                }
            }
        }
    }
}
