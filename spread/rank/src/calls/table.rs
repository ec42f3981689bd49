//! Says which arguments of each system call are pointers.

#![allow(non_upper_case_globals)]

use Parameter::{Array, Bytes, Indirect, Messages, Name, Path, Signals, Sized, Struct, Value};
#[allow(clippy::wildcard_imports)]
use libc::*;

use crate::cpu::Call;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Parameter {
    Value,
    /// A string.
    Name,
    /// A string whose symbolic links are usually followed.
    Path,
    /// A small structure without pointers.
    Struct,
    /// A set of signals that the program wants to accept.
    Signals,
    /// At most this many bytes.
    Sized(usize),
    /// The argument with this index has the number of bytes.
    Bytes(usize),
    /// The argument with the first index has the number of elements, which have the second value as their
    /// size.
    Array(usize, usize),
    /// A pointer to a [`Struct`], followed by its size.
    Indirect,
    /// One `struct msghdr`, or as many `struct mmsghdr` as the argument with this index says.
    Messages(Option<usize>),
}

/// Returns the parameters up to the last pointer. They are empty for an unknown call.
#[rustfmt::skip]
pub(super) fn parameters(call: &Call) -> &'static [Parameter] {
    match call.number {
        // Files
        SYS_open | SYS_access => &[Path],
        SYS_creat | SYS_truncate | SYS_chdir | SYS_chroot | SYS_mkdir | SYS_rmdir | SYS_unlink | SYS_chmod
        | SYS_chown | SYS_lchown | SYS_mknod | SYS_memfd_create | SYS_mq_unlink => &[Name],
        SYS_openat | SYS_faccessat | SYS_faccessat2 => &[Value, Path],
        SYS_mkdirat | SYS_mknodat | SYS_unlinkat | SYS_fchownat | SYS_fchmodat | SYS_fchmodat2
        | SYS_inotify_add_watch | SYS_fremovexattr => &[Value, Name],
        SYS_stat | SYS_statfs => &[Path, Struct],
        SYS_lstat | SYS_utime | SYS_utimes => &[Name, Struct],
        SYS_newfstatat | SYS_openat2 => &[Value, Path, Struct],
        SYS_utimensat | SYS_futimesat => &[Value, Name, Struct],
        SYS_statx => &[Value, Path, Value, Value, Struct],
        SYS_fstat | SYS_fstatfs => &[Value, Struct],
        SYS_rename | SYS_link | SYS_symlink | SYS_removexattr | SYS_lremovexattr => &[Name, Name],
        SYS_renameat | SYS_renameat2 | SYS_linkat => &[Value, Name, Value, Name],
        SYS_symlinkat => &[Name, Value, Name],
        SYS_readlink | SYS_listxattr | SYS_llistxattr => &[Name, Bytes(2)],
        SYS_readlinkat | SYS_fgetxattr | SYS_fsetxattr => &[Value, Name, Bytes(3)],
        SYS_getxattr | SYS_lgetxattr | SYS_setxattr | SYS_lsetxattr => &[Name, Name, Bytes(3)],
        SYS_getdents | SYS_getdents64 | SYS_flistxattr => &[Value, Bytes(2)],
        SYS_getcwd | SYS_getrandom => &[Bytes(1)],
        SYS_pipe | SYS_pipe2 => &[Struct],
        SYS_sendfile => &[Value, Value, Struct],
        SYS_splice | SYS_copy_file_range => &[Value, Struct, Value, Struct],
        SYS_ioctl => &[Value, Value, Sized(16 << 10)],
        SYS_fcntl if call.arguments[1] as i32 != F_SETPIPE_SZ => &[Value, Value, Struct],

        // Waiting for descriptors. A set of them has fewer bytes than the first argument says.
        SYS_poll => &[Array(1, 8)],
        SYS_ppoll => &[Array(1, 8), Value, Struct, Struct],
        SYS_select => &[Value, Bytes(0), Bytes(0), Bytes(0), Struct],
        SYS_pselect6 => &[Value, Bytes(0), Bytes(0), Bytes(0), Struct, Indirect],
        SYS_epoll_ctl => &[Value, Value, Value, Struct],
        SYS_epoll_wait => &[Value, Array(2, 12)],
        SYS_epoll_pwait => &[Value, Array(2, 12), Value, Value, Struct],
        SYS_epoll_pwait2 => &[Value, Array(2, 12), Value, Struct, Struct],

        // Sockets and other communication
        SYS_bind | SYS_connect => &[Value, Struct],
        SYS_accept | SYS_accept4 | SYS_getsockname | SYS_getpeername => &[Value, Struct, Struct],
        SYS_socketpair => &[Value, Value, Value, Struct],
        SYS_semctl => &[Value, Value, Value, Sized(64 << 10)],
        SYS_setsockopt => &[Value, Value, Value, Bytes(4)],
        SYS_getsockopt => &[Value, Value, Value, Sized(16 << 10), Struct],
        SYS_sendto | SYS_mq_timedsend => &[Value, Bytes(2), Value, Value, Struct],
        SYS_recvfrom => &[Value, Bytes(2), Value, Value, Struct, Struct],
        SYS_sendmsg | SYS_recvmsg => &[Value, Messages(None)],
        SYS_sendmmsg => &[Value, Messages(Some(2))],
        SYS_recvmmsg => &[Value, Messages(Some(2)), Value, Value, Struct],
        SYS_shmctl | SYS_msgctl => &[Value, Value, Struct],
        SYS_semop => &[Value, Array(2, 6)],
        SYS_semtimedop => &[Value, Array(2, 6), Value, Struct],
        SYS_mq_open => &[Name, Value, Value, Struct],
        SYS_mq_timedreceive => &[Value, Bytes(2), Value, Struct, Struct],

        // Time
        SYS_time | SYS_times => &[Struct],
        SYS_gettimeofday | SYS_nanosleep => &[Struct, Struct],
        SYS_clock_gettime | SYS_clock_getres | SYS_getitimer | SYS_timer_gettime | SYS_timerfd_gettime => {
            &[Value, Struct]
        }
        SYS_setitimer | SYS_timer_create => &[Value, Struct, Struct],
        SYS_clock_nanosleep | SYS_timer_settime | SYS_timerfd_settime => &[Value, Value, Struct, Struct],

        // Signals
        SYS_rt_sigpending | SYS_rt_sigsuspend => &[Struct],
        SYS_rt_sigtimedwait => &[Signals, Struct, Struct],
        SYS_signalfd | SYS_signalfd4 => &[Value, Signals],
        SYS_rt_sigqueueinfo | SYS_pidfd_send_signal => &[Value, Value, Struct],
        SYS_rt_tgsigqueueinfo => &[Value, Value, Value, Struct],

        // Processes
        SYS_uname | SYS_sysinfo | SYS_perf_event_open => &[Struct],
        SYS_getcpu | SYS_capget | SYS_capset => &[Struct, Struct],
        SYS_getresuid | SYS_getresgid => &[Struct, Struct, Struct],
        SYS_getgroups | SYS_setgroups => &[Value, Array(0, 4)],
        SYS_getrlimit | SYS_setrlimit | SYS_getrusage | SYS_prctl | SYS_sched_getparam
        | SYS_sched_setparam | SYS_sched_getattr | SYS_sched_setattr | SYS_sched_rr_get_interval => {
            &[Value, Struct]
        }
        SYS_prlimit64 => &[Value, Value, Struct, Struct],
        SYS_sched_setscheduler => &[Value, Value, Struct],
        SYS_sched_getaffinity | SYS_sched_setaffinity => &[Value, Value, Bytes(1)],
        SYS_wait4 => &[Value, Struct, Value, Struct],
        SYS_waitid => &[Value, Value, Struct, Value, Struct],
        _ => &[],
    }
}
