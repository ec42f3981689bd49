//! The program's vDSO, through which it reads clocks without a trap.
//!
//! The kernel's vDSO has another address and other clocks on each rank. This one is the same everywhere, and
//! calls [`clocks::read_for_program`] on the rank where it runs. A signal
//! that arrives in that function cannot stop the thread there, so the vDSO looks for one afterwards.

#![allow(unsafe_code)]

use std::arch::global_asm;

use scifs_spread_abi::{HOME_GATE, PAGE_BYTES, call};

use crate::{clocks, cpu};

pub(crate) const ADDRESS: usize = HOME_GATE - PAGE_BYTES;

global_asm!(
    ".pushsection .rodata",
    ".balign 16",
    ".globl scifs_vdso, scifs_vdso_end",
    // The header of a shared object for x86-64 with three segments; see elf(5).
    "scifs_vdso:",
    ".byte 0x7f, 'E', 'L', 'F', 2, 1, 1, 0; .quad 0",
    ".short 3, 62; .long 1; .quad 0, 64, 0; .long 0; .short 64, 56, 3, 64, 0, 0",
    // PT_LOAD, PT_DYNAMIC and PT_GNU_EH_FRAME.
    ".long 1, 5; .quad 0, 0, 0, {page}, {page}, {page}",
    ".long 2, 4; .quad .Ldynamic - scifs_vdso, .Ldynamic - scifs_vdso, .Ldynamic - scifs_vdso",
    ".quad .Lhash - .Ldynamic, .Lhash - .Ldynamic, 8",
    ".long 0x6474e550, 4; .quad .Lindex - scifs_vdso, .Lindex - scifs_vdso, .Lindex - scifs_vdso",
    ".quad .Lcommon - .Lindex, .Lcommon - .Lindex, 4",
    // DT_HASH, DT_STRTAB, DT_SYMTAB, DT_STRSZ, DT_SYMENT, DT_SONAME, DT_VERSYM, DT_VERDEF and DT_NULL.
    ".Ldynamic:",
    ".quad 4, .Lhash - scifs_vdso, 5, .Lnames - scifs_vdso, 6, .Lsymbols - scifs_vdso",
    ".quad 10, .Lindex - .Lnames, 11, 24, 14, .Lsoname - .Lnames",
    ".quad 0x6ffffff0, .Lversions - scifs_vdso, 0x6ffffffc, .Ldefinition - scifs_vdso, 0, 0",
    // One bucket, whose chain has all symbols.
    ".Lhash: .long 1, 4, 1, 0, 2, 3, 0, 0",
    ".Lsymbols: .zero 24",
    ".irp function, clock_gettime, gettimeofday, time",
    ".long .Lname_\\function - .Lnames; .byte 0x12, 0; .short 1; .quad .L\\function - scifs_vdso, 1",
    ".endr",
    // All symbols have the version that the kernel gives them. Go crashes if none is defined.
    ".Lversions: .short 0, 2, 2, 2",
    ".Ldefinition: .short 1, 0, 2, 1; .long 0x3ae75f6, 20, 0, .Lversion - .Lnames, 0",
    ".Lnames: .byte 0",
    ".Lversion: .asciz \"LINUX_2.6\"",
    ".Lsoname: .asciz \"linux-vdso.so.1\"",
    ".irp function, clock_gettime, gettimeofday, time",
    ".Lname_\\function: .asciz \"__vdso_\\function\"",
    ".endr",
    // A thread that is cancelled here must be able to unwind. No function changes the stack pointer, so one
    // entry of .eh_frame describes them all. It follows its index and the entry with the common rules.
    ".balign 4",
    ".Lindex: .byte 1, 0x1b, 3, 0x3b; .long .Lcommon - ., 1, .Lclock_gettime - .Lindex, .Lentry - .Lindex",
    ".Lcommon: .long 20, 0; .byte 1; .asciz \"zR\"; .byte 1, 0x78, 16, 1, 0x1b, 0x0c, 7, 8, 0x90, 1, 0, 0",
    ".Lentry: .long 16, 28; .long .Lclock_gettime - ., scifs_vdso_end - .Lclock_gettime, 0, 0",
    // Reads the clock in r8. Returns seconds in rax and nanoseconds in rdx, or a negative rax if only the
    // kernel of rank 0 can. It preserves rdi, rsi and the clock in the red zone.
    ".macro read_clock",
    "mov [rsp - 16], rdi; mov [rsp - 24], rsi; mov [rsp - 32], r8; mov rdi, r8",
    "call qword ptr gs:[{read_clock}]",
    "cmp dword ptr gs:[{pending}], 0; je 3f",
    "mov r8, rax; mov eax, {stop}; syscall; mov rax, r8",
    "3: cmp rax, {outdated}; jne 3f",
    // This call fails only if a signal interrupts it.
    "4: mov rdi, [rsp - 32]; mov eax, {clock}; syscall; test rax, rax; js 4b",
    "3: mov rdi, [rsp - 16]; mov rsi, [rsp - 24]",
    "test rax, rax; js 3f",
    "xor edx, edx; mov ecx, 1000000000; div rcx",
    "3:",
    ".endm",
    ".Lclock_gettime:",
    "mov r8d, edi; read_clock",
    "test rax, rax; js 2f",
    "mov [rsi], rax; mov [rsi + 8], rdx; xor eax, eax; ret",
    "2: mov eax, {clock_gettime}; syscall; ret",
    ".Lgettimeofday:",
    "test rdi, rdi; jz 2f; test rsi, rsi; jnz 2f",
    "xor r8d, r8d; read_clock",
    "mov [rdi], rax; mov eax, edx; xor edx, edx; mov ecx, 1000; div ecx",
    "mov [rdi + 8], rax; xor eax, eax; ret",
    "2: mov eax, {gettimeofday}; syscall; ret",
    ".Ltime:",
    "mov r8, {whole_seconds}; read_clock",
    "test rdi, rdi; jz 2f; mov [rdi], rax",
    "2: ret",
    "scifs_vdso_end:",
    ".popsection",
    page = const PAGE_BYTES,
    read_clock = const cpu::READ_CLOCK_OFFSET,
    pending = const cpu::PENDING_OFFSET,
    stop = const call::STOP,
    clock = const call::CLOCK,
    outdated = const clocks::OUTDATED,
    whole_seconds = const clocks::WHOLE_SECONDS,
    clock_gettime = const libc::SYS_clock_gettime,
    gettimeofday = const libc::SYS_gettimeofday,
);

unsafe extern "C" {
    static scifs_vdso: u8;
    static scifs_vdso_end: u8;
}

pub(crate) fn map() {
    let start = &raw const scifs_vdso;
    let end = &raw const scifs_vdso_end;
    // SAFETY: the labels enclose constant bytes.
    cpu::map_code(ADDRESS, unsafe { std::slice::from_raw_parts(start, end as usize - start as usize) });
}
