//! Describes the arguments of each system call of x86-64.
//!
//! A call is left out if the kernel would keep a pointer into the program's memory, or if it would change
//! only the processor or the address space of rank 0. So are those that `thread/dispatch.rs` performs itself.

#![allow(non_upper_case_globals)]

use std::mem::offset_of;

#[allow(clippy::wildcard_imports)]
use libc::*;
use linux_raw_sys::general as kernel;
use rustix::io::Errno;
use scifs_spread_abi::PAGE_BYTES;

use super::parameter::Parameter::{
    Counted, Data, Flat, Message, Messages, Path, Replaced, Signals, Text, Value, Vector,
};
use super::parameter::{
    Description, Flow, Length, Parameter, Region, Written, input, input_bytes, int, output, peek,
    result_bytes, unsigned, unsupported, update,
};
use super::{commands, ioctl};
use crate::cpu::Call;

const XATTR_BYTES_MAX: usize = kernel::XATTR_SIZE_MAX as usize;
/// The kernel's `HARD_MSGSIZEMAX`.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// The default of `fs.nr_open`.
const DESCRIPTORS_MAX: usize = 1 << 20;
/// This exceeds the keys, mounts and security labels that the kernel accepts or reports.
pub(super) const RECORD_BYTES_MAX: usize = 1 << 20;
/// The kernel's `struct ustat`, which no crate has.
type Ustat = [u64; 4];

/// The calls that are left out although a program may well use them, for the warning.
const NAMES: [(i64, &str); 10] = [
    (SYS_bpf, "bpf"),
    (SYS_get_robust_list, "get_robust_list"),
    (SYS_ioperm, "ioperm"),
    (SYS_iopl, "iopl"),
    (SYS_migrate_pages, "migrate_pages"),
    (SYS_modify_ldt, "modify_ldt"),
    // A traced child stops with SIGSYS at each system call, and skips it if its tracer drops the signal.
    (SYS_ptrace, "ptrace"),
    (kernel::__NR_futex_wait as i64, "futex_wait"),
    (kernel::__NR_futex_wake as i64, "futex_wake"),
    (kernel::__NR_futex_requeue as i64, "futex_requeue"),
];

pub(super) fn describe(call: &Call) -> Description {
    let groups = [files, attributes, mounts, waiting, sockets, messages, time, processes, system];
    if let Some(parameters) = groups.into_iter().find_map(|group| group(call)) {
        return Ok(parameters);
    }
    match call.number {
        SYS_ioctl => ioctl::describe(call),
        SYS_fcntl => commands::fcntl(call),
        SYS_prctl => commands::prctl(call),
        SYS_keyctl => commands::keyctl(call),
        SYS_semctl => commands::semctl(call),
        SYS_shmctl => commands::shmctl(call),
        SYS_msgctl => commands::msgctl(call),
        SYS_setsockopt | SYS_getsockopt => commands::socket_option(call),
        SYS_socket => commands::socket(call),
        SYS_fsconfig => commands::fsconfig(call),
        SYS_quotactl | SYS_quotactl_fd => commands::quotactl(call),
        SYS_syslog => commands::syslog(call),
        SYS_sysfs => commands::sysfs(call),
        SYS_kcmp => commands::kcmp(call),
        SYS_landlock_add_rule => commands::landlock_add_rule(call),
        SYS_perf_event_open => commands::perf_event_open(call),
        number => {
            let name = NAMES.iter().find(|(known, _)| *known == number);
            let name = name.map_or(number.to_string(), |(_, name)| name.to_string());
            unsupported(format!("the system call {name}"), Errno::NOSYS)
        }
    }
}

/// Describes a structure that grows with the kernel's version, so that the program passes its size.
fn extensible(bytes: usize) -> Parameter {
    input_bytes(bytes, PAGE_BYTES)
}

/// Describes such a structure that has its size in its first field.
fn self_sized(address: usize) -> Region {
    Region::input((peek::<u32>(address, 0) as usize).max(size_of::<u32>())).at_most(PAGE_BYTES)
}

/// Describes the output of a call that creates something, which the kernel removes again after a fault.
fn handle<T>() -> Parameter {
    Flat(Region::output(size_of::<T>()).checked())
}

fn path_unless(flags: usize, no_follow: c_int) -> Parameter {
    if flags as c_int & no_follow == 0 { Path } else { Text }
}

#[rustfmt::skip]
fn files(call: &Call) -> Option<Vec<Parameter>> {
    const READ: Flow = Flow::Read { may_discard: false };
    const WRITE: Flow = Flow::Write { is_nonblocking: false };
    let argument = call.arguments;
    Some(match call.number {
        SYS_read | SYS_pread64 => vec![Value, Data(READ)],
        SYS_write | SYS_pwrite64 => vec![Value, Data(WRITE)],
        SYS_readv | SYS_preadv | SYS_preadv2 => vec![Value, Vector(READ)],
        SYS_writev | SYS_pwritev => vec![Value, Vector(WRITE)],
        SYS_pwritev2 => {
            vec![Value, Vector(Flow::Write { is_nonblocking: argument[5] as c_int & RWF_NOWAIT != 0 })]
        }
        SYS_sendfile => vec![Value, Value, update::<loff_t>()],
        SYS_splice | SYS_copy_file_range => vec![Value, update::<loff_t>(), Value, update::<loff_t>()],
        SYS_getdents | SYS_getdents64 => vec![Value, result_bytes(unsigned(argument[2]))],
        SYS_pipe | SYS_pipe2 => vec![handle::<[c_int; 2]>()],
        SYS_close | SYS_dup | SYS_dup2 | SYS_dup3 | SYS_lseek | SYS_flock | SYS_fsync | SYS_fdatasync
        | SYS_sync | SYS_syncfs | SYS_sync_file_range | SYS_ftruncate | SYS_fallocate | SYS_fadvise64
        | SYS_readahead | SYS_tee | SYS_fchdir | SYS_fchmod | SYS_fchown | SYS_umask | SYS_memfd_secret => {
            vec![]
        }

        SYS_open => vec![path_unless(argument[1], O_NOFOLLOW)],
        SYS_openat => vec![Value, path_unless(argument[2], O_NOFOLLOW)],
        SYS_openat2 => {
            let flags: usize = peek(argument[2], offset_of!(open_how, flags));
            let resolve: u64 = peek(argument[2], offset_of!(open_how, resolve));
            let refuses_links = resolve & (RESOLVE_NO_MAGICLINKS | RESOLVE_NO_SYMLINKS) != 0;
            let path = if refuses_links { Text } else { path_unless(flags, O_NOFOLLOW) };
            vec![Value, path, extensible(argument[3])]
        }
        SYS_access => vec![Path],
        SYS_faccessat => vec![Value, Path],
        SYS_faccessat2 => vec![Value, path_unless(argument[3], AT_SYMLINK_NOFOLLOW)],
        SYS_creat | SYS_truncate | SYS_chdir | SYS_chroot | SYS_mkdir | SYS_rmdir | SYS_unlink | SYS_chmod
        | SYS_chown | SYS_lchown | SYS_mknod | SYS_memfd_create => vec![Text],
        SYS_mkdirat | SYS_mknodat | SYS_unlinkat | SYS_fchownat | SYS_fchmodat | SYS_fchmodat2 => {
            vec![Value, Text]
        }
        SYS_rename | SYS_link | SYS_symlink => vec![Text, Text],
        SYS_renameat | SYS_renameat2 | SYS_linkat => vec![Value, Text, Value, Text],
        SYS_symlinkat => vec![Text, Value, Text],
        SYS_readlink => vec![Path, result_bytes(int(argument[2]))],
        SYS_readlinkat => vec![Value, Path, result_bytes(int(argument[3]))],
        SYS_getcwd => vec![result_bytes(argument[1])],
        SYS_name_to_handle_at => {
            let is_unique = argument[4] as u32 & kernel::AT_HANDLE_MNT_ID_UNIQUE != 0;
            let mount = if is_unique { update::<u64>() } else { update::<c_int>() };
            vec![Value, Text, Flat(Region::update(handle_bytes(argument[2]))), mount]
        }
        SYS_open_by_handle_at => vec![Value, Flat(Region::input(handle_bytes(argument[1])))],

        SYS_inotify_init | SYS_inotify_init1 | SYS_inotify_rm_watch | SYS_fanotify_init => vec![],
        SYS_inotify_add_watch => vec![Value, Text],
        SYS_fanotify_mark => vec![Value, Value, Value, Value, Text],
        _ => return None,
    })
}

/// Returns the size of a `struct file_handle`, which begins with the length of its data and a type.
fn handle_bytes(address: usize) -> usize {
    size_of::<[u32; 2]>() + peek::<u32>(address, 0).min(MAX_HANDLE_SZ as u32) as usize
}

fn attributes(call: &Call) -> Option<Vec<Parameter>> {
    let argument = call.arguments;
    Some(match call.number {
        SYS_stat => vec![Path, output::<kernel::stat>()],
        SYS_lstat => vec![Text, output::<kernel::stat>()],
        SYS_fstat => vec![Value, output::<kernel::stat>()],
        SYS_newfstatat => {
            vec![Value, path_unless(argument[3], AT_SYMLINK_NOFOLLOW), output::<kernel::stat>()]
        }
        SYS_statx => {
            let path = path_unless(argument[2], AT_SYMLINK_NOFOLLOW);
            vec![Value, path, Value, Value, output::<kernel::statx>()]
        }
        SYS_statfs => vec![Path, output::<kernel::statfs>()],
        SYS_fstatfs => vec![Value, output::<kernel::statfs>()],
        SYS_ustat => vec![Value, output::<Ustat>()],
        SYS_utime => vec![Text, input::<utimbuf>()],
        SYS_utimes => vec![Text, input::<[timeval; 2]>()],
        SYS_futimesat => vec![Value, Text, input::<[timeval; 2]>()],
        SYS_utimensat => vec![Value, Text, input::<[timespec; 2]>()],

        SYS_setxattr | SYS_lsetxattr => vec![Text, Text, input_bytes(argument[3], XATTR_BYTES_MAX)],
        SYS_fsetxattr => vec![Value, Text, input_bytes(argument[3], XATTR_BYTES_MAX)],
        SYS_getxattr | SYS_lgetxattr => vec![Text, Text, result_bytes(argument[3])],
        SYS_fgetxattr => vec![Value, Text, result_bytes(argument[3])],
        SYS_listxattr | SYS_llistxattr => vec![Text, result_bytes(argument[2])],
        SYS_flistxattr => vec![Value, result_bytes(argument[2])],
        SYS_removexattr | SYS_lremovexattr => vec![Text, Text],
        SYS_fremovexattr => vec![Value, Text],

        // The crate libc lacks the numbers of recent calls.
        number => match number as u32 {
            kernel::__NR_setxattrat | kernel::__NR_getxattrat => {
                let bytes = peek::<u32>(argument[4], offset_of!(kernel::xattr_args, size)) as usize;
                let is_set = number as u32 == kernel::__NR_setxattrat;
                let value = if is_set { input_bytes(bytes, XATTR_BYTES_MAX) } else { result_bytes(bytes) };
                let outer = Region::input(argument[5]).at_most(PAGE_BYTES);
                vec![Value, Text, Value, Text, outer.pointing(offset_of!(kernel::xattr_args, value), value)]
            }
            kernel::__NR_listxattrat => vec![Value, Text, Value, result_bytes(argument[4])],
            kernel::__NR_removexattrat => vec![Value, Text, Value, Text],
            kernel::__NR_file_getattr => {
                vec![Value, Text, Flat(Region::output(argument[3]).at_most(PAGE_BYTES))]
            }
            kernel::__NR_file_setattr => vec![Value, Text, extensible(argument[3])],
            kernel::__NR_cachestat => {
                vec![Value, input::<kernel::cachestat_range>(), output::<kernel::cachestat>()]
            }
            _ => return None,
        },
    })
}

fn mounts(call: &Call) -> Option<Vec<Parameter>> {
    let argument = call.arguments;
    Some(match call.number {
        // The options need not be a string. The kernel takes as much of a page as is readable.
        SYS_mount => vec![Text, Text, Text, Value, input::<[u8; PAGE_BYTES]>()],
        SYS_umount2 | SYS_fsopen | SYS_swapon | SYS_swapoff => vec![Text],
        SYS_pivot_root => vec![Text, Text],
        SYS_open_tree | SYS_fspick => vec![Value, Text],
        SYS_move_mount => vec![Value, Text, Value, Text],
        SYS_mount_setattr => vec![Value, Text, Value, extensible(argument[4])],
        SYS_fsmount => vec![],
        number => match number as u32 {
            kernel::__NR_open_tree_attr => vec![Value, Text, Value, extensible(argument[4])],
            kernel::__NR_statmount => {
                vec![
                    Flat(self_sized(argument[0])),
                    Flat(Region::update(argument[2]).at_most(RECORD_BYTES_MAX)),
                ]
            }
            kernel::__NR_listmount => {
                vec![Flat(self_sized(argument[0])), Flat(Region::results(argument[2], size_of::<u64>()))]
            }
            _ => return None,
        },
    })
}

fn waiting(call: &Call) -> Option<Vec<Parameter>> {
    let argument = call.arguments;
    let polled = || {
        let array = Region::input(unsigned(argument[1]) * size_of::<pollfd>());
        Flat(array.at_most(DESCRIPTORS_MAX * size_of::<pollfd>()).written(Written::Events))
    };
    let events = || Flat(Region::results(int(argument[2]), size_of::<epoll_event>()));
    // The `struct timeval` of select(2) has the same size.
    let timeout = || Flat(Region::update(size_of::<timespec>()).written(Written::IfChanged));
    Some(match call.number {
        SYS_poll => vec![polled()],
        SYS_ppoll => vec![polled(), Value, timeout(), Signals],
        SYS_select | SYS_pselect6 => {
            let (count, descriptors) = selected_descriptors(argument[0]);
            let set = || Flat(Region::update(descriptors.div_ceil(u64::BITS as usize) * size_of::<u64>()));
            let mut parameters = vec![count, set(), set(), set(), timeout()];
            if call.number == SYS_pselect6 {
                // The pointer to the mask is followed by its size.
                parameters.push(Region::input(size_of::<[usize; 2]>()).pointing(0, Signals));
            }
            parameters
        }
        SYS_epoll_create | SYS_epoll_create1 | SYS_eventfd | SYS_eventfd2 => vec![],
        SYS_epoll_ctl => vec![Value, Value, Value, input::<epoll_event>()],
        SYS_epoll_wait => vec![Value, events()],
        SYS_epoll_pwait => vec![Value, events(), Value, Value, Signals],
        SYS_epoll_pwait2 => vec![Value, events(), Value, input::<timespec>(), Signals],

        SYS_pause | SYS_kill | SYS_tkill | SYS_tgkill | SYS_restart_syscall => vec![],
        SYS_rt_sigsuspend => vec![Signals],
        SYS_rt_sigtimedwait => vec![Signals, output::<siginfo_t>(), input::<timespec>()],
        SYS_signalfd | SYS_signalfd4 => vec![Value, Signals],
        SYS_rt_sigpending => vec![Flat(Region::output(argument[1].min(size_of::<u64>())))],
        SYS_rt_sigqueueinfo | SYS_pidfd_send_signal => vec![Value, Value, input::<siginfo_t>()],
        SYS_rt_tgsigqueueinfo => vec![Value, Value, Value, input::<siginfo_t>()],
        _ => return None,
    })
}

/// Returns the first parameter of select(2), and the number of bits that the kernel uses of each set.
///
/// The kernel stops at the end of the table of descriptors. Programs rely on that when they pass
/// getdtablesize(3) with an ordinary `fd_set`.
fn selected_descriptors(argument: usize) -> (Parameter, usize) {
    let table_size = || {
        let status = std::fs::read("/proc/thread-self/status").ok()?;
        String::from_utf8_lossy(&status)
            .lines()
            .find_map(|line| line.strip_prefix("FDSize:")?.trim().parse().ok())
    };
    let count = int(argument);
    if count <= FD_SETSIZE {
        return (Value, count);
    }
    let count = count.min(table_size().unwrap_or(DESCRIPTORS_MAX));
    (Replaced(count), count)
}

fn sockets(call: &Call) -> Option<Vec<Parameter>> {
    const ADDRESS_BYTES: usize = size_of::<sockaddr_storage>();
    let argument = call.arguments;
    let send = |flags: usize| Flow::Write { is_nonblocking: flags as c_int & MSG_DONTWAIT != 0 };
    let receive = |flags: usize| Flow::Read { may_discard: flags as c_int & MSG_TRUNC != 0 };
    let given_address = |length: usize| input_bytes(int(length), ADDRESS_BYTES);
    let found_address = |index| Counted {
        length: Length::Argument(index),
        element_bytes: 1,
        limit: ADDRESS_BYTES,
        is_read: false,
    };
    Some(match call.number {
        SYS_listen | SYS_shutdown => vec![],
        SYS_socketpair => vec![Value, Value, Value, handle::<[c_int; 2]>()],
        SYS_bind | SYS_connect => vec![Value, given_address(argument[2])],
        // The kernel ignores the length of an address that the program does not want.
        SYS_accept | SYS_accept4 if argument[1] == 0 => vec![],
        SYS_accept | SYS_accept4 | SYS_getsockname | SYS_getpeername => vec![Value, found_address(2)],
        SYS_sendto => vec![Value, Data(send(argument[3])), Value, Value, given_address(argument[5])],
        SYS_recvfrom if argument[4] == 0 => vec![Value, Data(receive(argument[3]))],
        SYS_recvfrom => vec![Value, Data(receive(argument[3])), Value, Value, found_address(5)],
        SYS_sendmsg => vec![Value, Message(send(argument[2]))],
        SYS_recvmsg => vec![Value, Message(receive(argument[2]))],
        SYS_sendmmsg => vec![Value, Messages(send(argument[3]))],
        SYS_recvmmsg => vec![Value, Messages(receive(argument[3])), Value, Value, update::<timespec>()],
        _ => return None,
    })
}

/// Describes System V IPC and POSIX message queues.
fn messages(call: &Call) -> Option<Vec<Parameter>> {
    /// The size of the type with which a System V message begins.
    const TYPE_BYTES: usize = size_of::<c_long>();
    /// The kernel's `NOTIFY_COOKIE_LEN`.
    const COOKIE_BYTES: usize = 32;
    let argument = call.arguments;
    let message_bytes = TYPE_BYTES + (argument[2] as isize).max(0) as usize;
    let operations = || input_bytes(unsigned(argument[2]) * size_of::<sembuf>(), RECORD_BYTES_MAX);
    Some(match call.number {
        SYS_shmget | SYS_shmdt | SYS_semget | SYS_msgget => vec![],
        SYS_semop => vec![Value, operations()],
        SYS_semtimedop => vec![Value, operations(), Value, input::<timespec>()],
        SYS_msgsnd => vec![Value, Flat(Region::input(message_bytes))],
        SYS_msgrcv => {
            let written = Written::ByResult { header_bytes: TYPE_BYTES, element_bytes: 1 };
            vec![Value, Flat(Region::output(message_bytes).written(written))]
        }
        SYS_mq_open => vec![Text, Value, Value, input::<mq_attr>()],
        SYS_mq_unlink => vec![Text],
        SYS_mq_timedsend => {
            vec![Value, input_bytes(argument[2], QUEUED_BYTES_MAX), Value, Value, input::<timespec>()]
        }
        SYS_mq_timedreceive => {
            vec![Value, result_bytes(argument[2]), Value, output::<c_uint>(), input::<timespec>()]
        }
        SYS_mq_getsetattr => vec![Value, input::<mq_attr>(), output::<mq_attr>()],
        // The kernel copies the cookie at once, and later sends it to the thread of libc.
        SYS_mq_notify if peek::<c_int>(argument[1], offset_of!(sigevent, sigev_notify)) == SIGEV_THREAD => {
            let event = Region::input(size_of::<sigevent>());
            vec![Value, event.pointing(offset_of!(sigevent, sigev_value), input::<[u8; COOKIE_BYTES]>())]
        }
        SYS_mq_notify => vec![Value, input::<sigevent>()],
        _ => return None,
    })
}

fn time(call: &Call) -> Option<Vec<Parameter>> {
    let remainder = || Flat(Region::output(size_of::<timespec>()).written(Written::OnInterruption));
    Some(match call.number {
        SYS_time => vec![output::<time_t>()],
        SYS_times => vec![output::<tms>()],
        SYS_gettimeofday => vec![output::<timeval>(), output::<kernel::timezone>()],
        SYS_settimeofday => vec![input::<timeval>(), input::<kernel::timezone>()],
        // The vDSO answers with the precise clock, behind which the coarse one would seem to run backwards.
        SYS_clock_gettime if call.arguments[0] as c_int == CLOCK_MONOTONIC_COARSE => {
            vec![Replaced(CLOCK_MONOTONIC as usize), output::<timespec>()]
        }
        SYS_clock_gettime | SYS_clock_getres => vec![Value, output::<timespec>()],
        SYS_clock_settime => vec![Value, input::<timespec>()],
        SYS_adjtimex => vec![update::<timex>()],
        SYS_clock_adjtime => vec![Value, update::<timex>()],
        SYS_nanosleep => vec![input::<timespec>(), remainder()],
        SYS_clock_nanosleep if call.arguments[1] as c_int & TIMER_ABSTIME != 0 => {
            vec![Value, Value, input::<timespec>(), Replaced(0)]
        }
        SYS_clock_nanosleep => vec![Value, Value, input::<timespec>(), remainder()],

        SYS_alarm | SYS_timer_getoverrun | SYS_timer_delete | SYS_timerfd_create => vec![],
        SYS_getitimer => vec![Value, output::<itimerval>()],
        SYS_setitimer => vec![Value, input::<itimerval>(), output::<itimerval>()],
        SYS_timer_create => vec![Value, input::<sigevent>(), handle::<kernel::__kernel_timer_t>()],
        SYS_timer_gettime | SYS_timerfd_gettime => vec![Value, output::<itimerspec>()],
        SYS_timer_settime | SYS_timerfd_settime => {
            vec![Value, Value, input::<itimerspec>(), output::<itimerspec>()]
        }
        _ => return None,
    })
}

#[rustfmt::skip]
fn processes(call: &Call) -> Option<Vec<Parameter>> {
    /// The kernel's `NGROUPS_MAX`.
    const GROUPS_MAX: usize = 1 << 16;
    let argument = call.arguments;
    let of_child = |bytes| Flat(Region::output(bytes).written(Written::OnPositiveResult));
    Some(match call.number {
        SYS_getpid | SYS_getppid | SYS_gettid | SYS_getpgrp | SYS_getpgid | SYS_setpgid | SYS_getsid
        | SYS_setsid | SYS_personality | SYS_unshare | SYS_setns | SYS_pidfd_open
        | SYS_process_mrelease | SYS_munlockall | SYS_pkey_free => vec![],
        SYS_wait4 => vec![Value, of_child(size_of::<c_int>()), Value, of_child(size_of::<rusage>())],
        // The kernel fills only some fields, and returns zero whether or not it has found a child.
        SYS_waitid => vec![Value, Value, update::<siginfo_t>(), Value, update::<rusage>()],
        SYS_getrusage => vec![Value, output::<rusage>()],
        SYS_getrlimit => vec![Value, output::<rlimit>()],
        SYS_setrlimit => vec![Value, input::<rlimit>()],
        SYS_prlimit64 => vec![Value, Value, input::<rlimit>(), output::<rlimit>()],

        SYS_getuid | SYS_geteuid | SYS_getgid | SYS_getegid | SYS_setuid | SYS_setgid | SYS_setreuid
        | SYS_setregid | SYS_setresuid | SYS_setresgid | SYS_setfsuid | SYS_setfsgid => vec![],
        SYS_getresuid | SYS_getresgid => vec![output::<uid_t>(), output::<uid_t>(), output::<uid_t>()],
        SYS_getgroups => vec![Value, Flat(Region::results(int(argument[0]), size_of::<gid_t>()))],
        SYS_setgroups => {
            vec![Value, input_bytes(int(argument[0]) * size_of::<gid_t>(), GROUPS_MAX * size_of::<gid_t>())]
        }
        SYS_capget | SYS_capset => {
            // The kernel replaces a version that it does not know by its own.
            let header = Region::update(size_of::<kernel::__user_cap_header_struct>());
            let version: u32 = peek(argument[0], 0);
            let words = if version == kernel::_LINUX_CAPABILITY_VERSION_1 { 1 } else { 2 };
            let bytes = words * size_of::<kernel::__user_cap_data_struct>();
            let data = if call.number == SYS_capget { Region::output(bytes) } else { Region::input(bytes) };
            vec![Flat(header.written(Written::IfChanged)), Flat(data)]
        }

        SYS_sched_yield | SYS_sched_getscheduler | SYS_sched_get_priority_max | SYS_sched_get_priority_min
        | SYS_getpriority | SYS_setpriority | SYS_ioprio_get | SYS_ioprio_set => vec![],
        SYS_getcpu => vec![output::<c_uint>(), output::<c_uint>()],
        SYS_sched_getparam => vec![Value, output::<sched_param>()],
        SYS_sched_setparam => vec![Value, input::<sched_param>()],
        SYS_sched_setscheduler => vec![Value, Value, input::<sched_param>()],
        SYS_sched_rr_get_interval => vec![Value, output::<timespec>()],
        SYS_sched_getaffinity => vec![Value, Value, result_bytes(unsigned(argument[1]))],
        SYS_sched_setaffinity => vec![Value, Value, input_bytes(unsigned(argument[1]), PAGE_BYTES)],
        SYS_sched_getattr => vec![Value, Flat(Region::update(unsigned(argument[2])).at_most(PAGE_BYTES))],
        // A size of zero stands for the first version. With `E2BIG`, the kernel stores its own size.
        SYS_sched_setattr => {
            let attributes = self_sized(argument[1]).written(Written::IfChanged);
            vec![Value, Flat(Region { bytes: attributes.bytes.max(size_of::<sched_attr>()), ..attributes })]
        }
        _ => return None,
    })
}

fn system(call: &Call) -> Option<Vec<Parameter>> {
    let argument = call.arguments;
    let labels = |index| Counted {
        length: Length::Argument(index),
        element_bytes: 1,
        limit: RECORD_BYTES_MAX,
        is_read: true,
    };
    Some(match call.number {
        SYS_uname => vec![output::<utsname>()],
        SYS_sysinfo => vec![output::<sysinfo>()],
        SYS_getrandom => vec![result_bytes(argument[1])],
        SYS_sethostname | SYS_setdomainname => vec![input_bytes(int(argument[1]), PAGE_BYTES)],
        SYS_acct | SYS_delete_module => vec![Text],
        SYS_init_module => vec![Flat(Region::input(argument[1])), Value, Text],
        SYS_finit_module => vec![Value, Text],
        SYS_reboot if argument[2] as c_int == LINUX_REBOOT_CMD_RESTART2 => vec![Value, Value, Value, Text],
        SYS_reboot | SYS_vhangup | SYS_landlock_restrict_self => vec![],
        SYS_add_key => vec![Text, Text, input_bytes(argument[3], RECORD_BYTES_MAX)],
        SYS_request_key => vec![Text, Text, Text],
        SYS_landlock_create_ruleset => vec![extensible(argument[1])],
        number => match number as u32 {
            kernel::__NR_lsm_get_self_attr => vec![Value, labels(2)],
            kernel::__NR_lsm_set_self_attr => vec![Value, extensible(unsigned(argument[2]))],
            kernel::__NR_lsm_list_modules => vec![labels(1)],
            _ => return None,
        },
    })
}
