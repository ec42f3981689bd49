//! Lets a debugger that attaches show the program, although the kernel tells it only of this executable.

#![allow(unsafe_code)]

use std::arch::{asm, naked_asm};
use std::ffi::c_char;
use std::path::PathBuf;
use std::ptr;

use super::c_string;
use crate::cpu::Registers;

/// `struct link_map` of `<link.h>`.
#[repr(C)]
struct Module {
    bias: usize,
    name: *const c_char,
    dynamic_section: usize,
    next: *mut Module,
    previous: *mut Module,
}

/// `struct r_debug_extended` of `<link.h>`, which lists the modules of one namespace of the dynamic loader.
#[repr(C)]
struct Namespace {
    version: i32,
    first: *mut Module,
    breakpoint: usize,
    state: i32,
    loader_base: usize,
    next: *mut Namespace,
}

/// Lists files with their biases as a second namespace, in which debuggers look for symbols. glibc uses that
/// list only for dlmopen(3), which this executable never calls.
pub(super) fn announce(modules: Vec<(PathBuf, usize)>) {
    /// From this version on, a namespace has the field `next`.
    const CHAINED: i32 = 2;
    let Some(own) = own_namespace() else { return };
    let mut first: *mut Module = ptr::null_mut();
    for (path, bias) in modules {
        let name = c_string(&path).into_raw();
        let module = Module { bias, name, dynamic_section: 0, next: first, previous: ptr::null_mut() };
        let module = Box::into_raw(Box::new(module));
        // SAFETY: the pointer is null, or has come from a box that is never freed.
        if let Some(next) = unsafe { first.as_mut() } {
            next.previous = module;
        }
        first = module;
    }
    // SAFETY: the structure has all of these fields, and this process has no other thread yet.
    unsafe {
        let added = Namespace { version: CHAINED, first, next: ptr::null_mut(), ..own.read() };
        (*own).next = Box::into_raw(Box::new(added));
        (*own).version = CHAINED;
    }
}

/// Returns what `DT_DEBUG` points to, unless glibc is older than 2.35 and so has a shorter structure.
fn own_namespace() -> Option<*mut Namespace> {
    const DT_NULL: usize = 0;
    const DT_DEBUG: usize = 21;
    // SAFETY: the names end with a NUL. This function came with glibc 2.35.
    if unsafe { libc::dlsym(libc::RTLD_DEFAULT, c"_dl_find_object".as_ptr()) }.is_null() {
        return None;
    }
    let section: *const [usize; 2];
    // SAFETY: the instruction only computes an address.
    unsafe { asm!("lea {}, [rip + _DYNAMIC]", out(reg) section, options(nomem, nostack, preserves_flags)) };
    // SAFETY: the section is an array of tags and values, which ends with `DT_NULL`.
    let entries = (0..).map(|index| unsafe { section.add(index).read() });
    let [_, address] = entries.take_while(|[tag, _]| *tag != DT_NULL).find(|[tag, _]| *tag == DT_DEBUG)?;
    (address != 0).then_some(address as *mut Namespace)
}

/// Calls a function in a frame from which backtraces continue with the program's registers.
pub(super) fn show_as_caller(registers: *const Registers, mut body: impl FnMut() -> usize) -> usize {
    extern "C" fn call(body: &mut &mut dyn FnMut() -> usize) -> usize {
        body()
    }

    #[unsafe(naked)]
    extern "C" fn frame(body: &mut &mut dyn FnMut() -> usize, registers: *const Registers) -> usize {
        naked_asm!(
            ".cfi_startproc",
            ".cfi_signal_frame",
            "push rbx",
            "mov rbx, rsi",
            // The registers are in the order of the kernel's `struct sigcontext`.
            ".cfi_def_cfa rbx, 0",
            ".set .Lsaved_at, 0",
            ".irp register, r8, r9, r10, r11, r12, r13, r14, r15, rdi, rsi, rbp, rbx, rdx, rax, rcx, rsp, rip",
            ".cfi_offset \\register, .Lsaved_at",
            ".set .Lsaved_at, .Lsaved_at + 8",
            ".endr",
            "call {call}",
            "pop rbx",
            "ret",
            ".cfi_endproc",
            call = sym call,
        )
    }

    frame(&mut (&mut body as &mut dyn FnMut() -> usize), registers)
}
