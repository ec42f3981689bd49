//! The seccomp filter, and the calls that it passes to the interceptor; see seccomp_unotify(2).
//!
//! seccompiler 0.5 cannot build this filter. It lacks `SECCOMP_RET_USER_NOTIF`, has one action for all rules,
//! and kills a process that makes a call of another architecture, as a 32-bit program does.

#![allow(unsafe_code)]

use std::mem::offset_of;
use std::ops::Range;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;

use libc::{c_long, seccomp_data, seccomp_notif, seccomp_notif_resp, sock_filter};
use rustix::io::Errno;
use scifs_client::sys::interceptor::{MARK, PROBE_ERRNO, PROBE_FLAGS};

use super::{check, layout};

pub(super) const AUDIT_ARCH_X86_64: u32 = 0xc000_003e;
const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
const NOTIFY: u32 = libc::SECCOMP_RET_USER_NOTIF;

/// A condition on a 32-bit word of `seccomp_data`.
#[derive(Clone, Copy)]
struct Test {
    offset: usize,
    comparison: u32,
    operand: u32,
    outcome: bool,
}

/// The offset of a word in `seccomp_data`.
#[derive(Clone, Copy)]
struct Word(usize);

impl Word {
    const NUMBER: Self = Self(offset_of!(seccomp_data, nr));
    const ARCHITECTURE: Self = Self(offset_of!(seccomp_data, arch));

    fn low(argument: usize) -> Self {
        Self(offset_of!(seccomp_data, args) + 8 * argument)
    }

    fn high(argument: usize) -> Self {
        Self(Self::low(argument).0 + 4)
    }

    fn test(self, comparison: u32, operand: u32) -> Test {
        Test { offset: self.0, comparison, operand, outcome: true }
    }

    fn equals(self, value: u32) -> Test {
        self.test(libc::BPF_JEQ, value)
    }

    fn has(self, bit: i32) -> Test {
        self.test(libc::BPF_JSET, bit.cast_unsigned())
    }
}

impl Test {
    fn negated(self) -> Self {
        Self { outcome: !self.outcome, ..self }
    }
}

/// Tests whether the first argument is in a range whose bounds are multiples of 4 GiB.
fn address_in(range: Range<u64>) -> [Test; 2] {
    let at_least = |bound: u64| Word::high(0).test(libc::BPF_JGE, (bound >> 32) as u32);
    [at_least(range.start), at_least(range.end).negated()]
}

/// Returns the argument that carries [`MARK`] in a call that the filter must ignore.
pub(super) fn marked_argument(number: c_long) -> usize {
    if number == libc::SYS_mmap { 4 } else { 5 }
}

/// A list of rules, of which the first that matches decides. Each tests the number of the call first, so the
/// kernel sees that it need not run the filter for any other call.
#[derive(Default)]
struct Program(Vec<sock_filter>);

impl Program {
    fn new(redirects_exec: bool) -> Self {
        let mut program = Self::default();
        program.rule(&[Word::ARCHITECTURE.equals(AUDIT_ARCH_X86_64).negated()], ALLOW);
        let probe = [Word::NUMBER.equals(libc::SYS_msync as u32), Word::low(2).equals(PROBE_FLAGS)];
        program.rule(&probe, libc::SECCOMP_RET_ERRNO | PROBE_ERRNO as u32);

        let flags = Word::low(3);
        program
            .notify(libc::SYS_mmap, &[flags.has(libc::MAP_SHARED), flags.has(libc::MAP_ANONYMOUS).negated()]);
        for watched in layout::WATCHED {
            let [above, below] = address_in(watched);
            program.notify(libc::SYS_mmap, &[flags.has(libc::MAP_FIXED), above, below]);
            program.notify(libc::SYS_munmap, &[above, below]);
            program.notify(libc::SYS_mremap, &[above, below]);
        }
        program.notify(libc::SYS_msync, &[]);
        program.notify(libc::SYS_remap_file_pages, &[]);
        for advice in [libc::MADV_REMOVE, libc::MADV_HUGEPAGE, libc::MADV_COLLAPSE] {
            program.notify(libc::SYS_madvise, &[Word::low(2).equals(advice as u32)]);
        }
        let [above, below] = address_in(layout::READ_ONLY);
        for number in [libc::SYS_mprotect, libc::SYS_pkey_mprotect] {
            program.notify(number, &[Word::low(2).has(libc::PROT_WRITE), above, below]);
        }

        let sets_dumpable = Word::low(0).equals(libc::PR_SET_DUMPABLE as u32);
        program.notify(libc::SYS_prctl, &[sets_dumpable, Word::low(1).equals(0)]);

        // The interceptor must not do for a process what that has forbidden itself.
        program.notify(libc::SYS_landlock_restrict_self, &[]);
        if redirects_exec {
            program.notify(libc::SYS_prctl, &[Word::low(0).equals(libc::PR_SET_NO_NEW_PRIVS as u32)]);
            program.notify(libc::SYS_execve, &[]);
            program.notify(libc::SYS_execveat, &[]);
        }
        program.rule(&[], ALLOW);
        program
    }

    fn notify(&mut self, number: c_long, tests: &[Test]) {
        let is_unmarked = Word::high(marked_argument(number)).equals((MARK >> 32) as u32).negated();
        self.rule(&[&[Word::NUMBER.equals(number as u32), is_unmarked], tests].concat(), NOTIFY);
    }

    fn rule(&mut self, tests: &[Test], action: u32) {
        for (index, test) in tests.iter().enumerate() {
            let to_next_rule = (2 * (tests.len() - index) - 1) as u8;
            let (jt, jf) = if test.outcome { (0, to_next_rule) } else { (to_next_rule, 0) };
            self.push(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, test.offset as u32);
            self.0.push(sock_filter {
                code: (libc::BPF_JMP | test.comparison) as u16,
                jt,
                jf,
                k: test.operand,
            });
        }
        self.push(libc::BPF_RET, action);
    }

    fn push(&mut self, code: u32, k: u32) {
        self.0.push(sock_filter { code: code as u16, jt: 0, jf: 0, k });
    }
}

/// Installs the filter in the calling thread, and returns the descriptor that receives its calls.
pub(super) fn install(redirects_exec: bool) -> Result<OwnedFd, Errno> {
    let mut instructions = Program::new(redirects_exec).0;
    let program = libc::sock_fprog { len: instructions.len() as u16, filter: instructions.as_mut_ptr() };
    // The filter is no sandbox, so it should not cost the program mitigations against speculation.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER
        | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
        | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: the kernel only reads the program.
    let listener = check(unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    })?;
    // SAFETY: the call returned a new descriptor that nothing else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(listener as RawFd) })
}

/// A system call whose thread waits for a response. Only SIGKILL ends that wait. If no response has been
/// sent when this is dropped, the kernel performs the call.
pub(super) struct Call {
    listener: Arc<OwnedFd>,
    id: u64,
    is_answered: bool,
    pub(super) thread: i32,
    pub(super) number: c_long,
    pub(super) arguments: [u64; 6],
}

impl Call {
    /// Takes the next call. Fails with ENOENT if a signal has withdrawn it.
    pub(super) fn receive(listener: &Arc<OwnedFd>) -> Result<Self, Errno> {
        // SAFETY: the structure consists of integers.
        let mut notification: seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: the ioctl fills a zeroed `seccomp_notif`.
        check(unsafe {
            libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut notification)
        })?;
        Ok(Self {
            listener: Arc::clone(listener),
            id: notification.id,
            is_answered: false,
            thread: notification.pid.cast_signed(),
            number: notification.data.nr.into(),
            arguments: notification.data.args,
        })
    }

    /// Fails with ENOENT if the thread has been killed, so that its ID may belong to another.
    pub(super) fn check_waiting(&self) -> Result<(), Errno> {
        let listener = self.listener.as_raw_fd();
        let ask = || {
            // SAFETY: the ioctl reads a `u64`.
            check(unsafe { libc::ioctl(listener, libc::SECCOMP_IOCTL_NOTIF_ID_VALID, &raw const self.id) })
        };
        rustix::io::retry_on_intr(ask).map(drop)
    }

    /// Makes the call fail without performing it. Success proves that the thread has been alive until now, so
    /// that its ID has not been reused.
    pub(super) fn fail(&mut self, errno: Errno) -> Result<(), Errno> {
        self.respond(-errno.raw_os_error(), 0)
    }

    /// Lets the call return 0 without performing it.
    pub(super) fn skip(&mut self) -> Result<(), Errno> {
        self.respond(0, 0)
    }

    fn respond(&mut self, error: i32, flags: u32) -> Result<(), Errno> {
        self.is_answered = true;
        let response = seccomp_notif_resp { id: self.id, val: 0, error, flags };
        let listener = self.listener.as_raw_fd();
        // SAFETY: the ioctl reads a `seccomp_notif_resp`.
        let send =
            || check(unsafe { libc::ioctl(listener, libc::SECCOMP_IOCTL_NOTIF_SEND, &raw const response) });
        rustix::io::retry_on_intr(send).map(drop)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.is_answered {
            // Fails only if the thread has been killed.
            let _ = self.respond(0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32);
        }
    }
}
