//! Describes the system calls in which a command decides whether an argument is a pointer, and to what.

#![allow(non_upper_case_globals)]

use std::mem::offset_of;

use libc::{c_int, c_ulong, c_ushort, sock_filter, sock_fprog};
use linux_raw_sys::general as kernel;
use rustix::io::Errno;
use scifs_spread_abi::PAGE_BYTES;

use super::parameter::Parameter::{Counted, Flat, Replaced, Text, Value};
use super::parameter::{
    Description, Length, Parameter, Region, Written, input, input_bytes, int, output, peek, result_bytes,
    unsigned, unsupported, update,
};
use super::table::RECORD_BYTES_MAX;
use crate::cpu::Call;
use crate::memory;

fn unknown(call: &str, command: usize) -> Description {
    unsupported(format!("the command {} of {call}", command as c_int), Errno::INVAL)
}

#[rustfmt::skip]
pub(super) fn fcntl(call: &Call) -> Description {
    #[allow(clippy::wildcard_imports)]
    use kernel::*;
    let [_, command, ..] = call.arguments;
    let parameter = match command as u32 {
        F_DUPFD | F_DUPFD_CLOEXEC | F_DUPFD_QUERY | F_CREATED_QUERY | F_GETFD | F_SETFD | F_GETFL | F_SETFL
        | F_GETOWN | F_SETOWN | F_GETSIG | F_SETSIG | F_GETLEASE | F_SETLEASE | F_NOTIFY | F_GETPIPE_SZ
        | F_SETPIPE_SZ | F_GET_SEALS | F_ADD_SEALS => Value,
        F_GETLK | F_OFD_GETLK => update::<flock>(),
        F_SETLK | F_SETLKW | F_OFD_SETLK | F_OFD_SETLKW => input::<flock>(),
        F_GETOWN_EX => output::<f_owner_ex>(),
        F_SETOWN_EX => input::<f_owner_ex>(),
        F_GETOWNER_UIDS => output::<[libc::uid_t; 2]>(),
        F_GET_RW_HINT | F_GET_FILE_RW_HINT => output::<u64>(),
        F_SET_RW_HINT | F_SET_FILE_RW_HINT => input::<u64>(),
        _ => return unknown("fcntl", command),
    };
    Ok(vec![Value, Value, parameter])
}

/// Leaves out the options that concern the instructions or the address space, which all ranks would need.
#[rustfmt::skip]
pub(super) fn prctl(call: &Call) -> Description {
    #[allow(clippy::wildcard_imports)]
    use linux_raw_sys::prctl::*;
    /// The kernel's `TASK_COMM_LEN`.
    const NAME_BYTES: usize = 16;
    let [option, operation, ..] = call.arguments;
    Ok(match option as u32 {
        PR_SET_PDEATHSIG | PR_GET_DUMPABLE | PR_SET_DUMPABLE | PR_GET_KEEPCAPS | PR_SET_KEEPCAPS
        | PR_GET_TIMING | PR_SET_TIMING | PR_GET_SECCOMP | PR_CAPBSET_READ | PR_CAPBSET_DROP | PR_CAP_AMBIENT
        | PR_GET_SECUREBITS | PR_SET_SECUREBITS | PR_GET_TIMERSLACK | PR_SET_TIMERSLACK
        | PR_TASK_PERF_EVENTS_DISABLE | PR_TASK_PERF_EVENTS_ENABLE | PR_MCE_KILL | PR_MCE_KILL_GET
        | PR_SET_PTRACER | PR_SET_CHILD_SUBREAPER | PR_GET_NO_NEW_PRIVS | PR_SET_NO_NEW_PRIVS
        | PR_GET_THP_DISABLE | PR_SET_THP_DISABLE | PR_GET_SPECULATION_CTRL | PR_SET_SPECULATION_CTRL
        | PR_GET_IO_FLUSHER | PR_SET_IO_FLUSHER | PR_GET_MDWE | PR_GET_MEMORY_MERGE | PR_SET_MEMORY_MERGE
        | PR_FUTEX_HASH => vec![],
        PR_GET_PDEATHSIG | PR_GET_CHILD_SUBREAPER | PR_GET_TSC => vec![Value, output::<c_int>()],
        PR_SET_NAME => vec![Value, Text],
        PR_GET_NAME => vec![Value, output::<[u8; NAME_BYTES]>()],
        PR_SCHED_CORE if operation as u32 == PR_SCHED_CORE_GET => {
            vec![Value, Value, Value, Value, output::<u64>()]
        }
        PR_SCHED_CORE => vec![],
        _ => return unknown("prctl", option),
    })
}

#[rustfmt::skip]
pub(super) fn keyctl(call: &Call) -> Description {
    #[allow(clippy::wildcard_imports)]
    use libc::*;
    const KEYCTL_RESTRICT_KEYRING: u32 = 29;
    const KEYCTL_MOVE: u32 = 30;
    const KEYCTL_CAPABILITIES: u32 = 31;
    const KEYCTL_WATCH_KEY: u32 = 32;
    let [command, _, _, bytes, ..] = call.arguments;
    Ok(match command as u32 {
        KEYCTL_GET_KEYRING_ID | KEYCTL_REVOKE | KEYCTL_CHOWN | KEYCTL_SETPERM | KEYCTL_CLEAR | KEYCTL_LINK
        | KEYCTL_UNLINK | KEYCTL_NEGATE | KEYCTL_SET_REQKEY_KEYRING | KEYCTL_SET_TIMEOUT
        | KEYCTL_ASSUME_AUTHORITY | KEYCTL_SESSION_TO_PARENT | KEYCTL_REJECT | KEYCTL_INVALIDATE
        | KEYCTL_GET_PERSISTENT | KEYCTL_MOVE | KEYCTL_WATCH_KEY => vec![],
        KEYCTL_JOIN_SESSION_KEYRING => vec![Value, Text],
        KEYCTL_UPDATE | KEYCTL_INSTANTIATE => vec![Value, Value, input_bytes(bytes, RECORD_BYTES_MAX)],
        KEYCTL_SEARCH | KEYCTL_RESTRICT_KEYRING => vec![Value, Value, Text, Text],
        // If the buffer is too small, the kernel may return the size without writing anything.
        KEYCTL_DESCRIBE | KEYCTL_READ | KEYCTL_GET_SECURITY => {
            let answer = Region::results(bytes, 1).at_most(RECORD_BYTES_MAX);
            vec![Value, Value, Flat(Region { is_read: true, ..answer })]
        }
        KEYCTL_CAPABILITIES => vec![Value, Flat(Region::output(call.arguments[2]))],
        _ => return unsupported(format!("the command {} of keyctl", command as c_int), Errno::OPNOTSUPP),
    })
}

pub(super) fn semctl(call: &Call) -> Description {
    #[allow(clippy::wildcard_imports)]
    use libc::*;
    let [set, _, command, ..] = call.arguments;
    let parameter = match command as c_int {
        IPC_RMID | GETPID | GETVAL | GETNCNT | GETZCNT | SETVAL => Value,
        IPC_STAT | SEM_STAT | SEM_STAT_ANY => output::<semid_ds>(),
        IPC_SET => input::<semid_ds>(),
        IPC_INFO | SEM_INFO => output::<seminfo>(),
        GETALL => values_bytes(set).map_or(Replaced(0), |bytes| Flat(Region::output(bytes))),
        SETALL => values_bytes(set).map_or(Replaced(0), |bytes| Flat(Region::input(bytes))),
        _ => return unknown("semctl", command),
    };
    Ok(vec![Value, Value, Value, parameter])
}

/// Returns the size of the values of a set of semaphores. Unlike `IPC_STAT`, this needs no permission.
fn values_bytes(set: usize) -> Option<usize> {
    let mut status = [0_usize; size_of::<libc::semid_ds>() / size_of::<usize>()];
    let arguments = [set, 0, libc::SEM_STAT_ANY as usize, status.as_mut_ptr() as usize];
    Call::new(libc::SYS_semctl, &arguments).make().ok()?;
    Some(status[offset_of!(libc::semid_ds, sem_nsems) / size_of::<usize>()] * size_of::<c_ushort>())
}

pub(super) fn shmctl(call: &Call) -> Description {
    const SHM_STAT: c_int = 13;
    const SHM_INFO: c_int = 14;
    const SHM_STAT_ANY: c_int = 15;
    /// The kernel's `struct shminfo64` and `struct shm_info`.
    type Limits = [c_ulong; 9];
    type Usage = [c_ulong; 6];
    let [_, command, ..] = call.arguments;
    let parameter = match command as c_int {
        libc::IPC_RMID | libc::SHM_LOCK | libc::SHM_UNLOCK => Value,
        libc::IPC_STAT | SHM_STAT | SHM_STAT_ANY => output::<libc::shmid_ds>(),
        libc::IPC_SET => input::<libc::shmid_ds>(),
        libc::IPC_INFO => output::<Limits>(),
        SHM_INFO => output::<Usage>(),
        _ => return unknown("shmctl", command),
    };
    Ok(vec![Value, Value, parameter])
}

pub(super) fn msgctl(call: &Call) -> Description {
    const MSG_STAT: c_int = 11;
    const MSG_STAT_ANY: c_int = 13;
    let [_, command, ..] = call.arguments;
    let parameter = match command as c_int {
        libc::IPC_RMID => Value,
        libc::IPC_STAT | MSG_STAT | MSG_STAT_ANY => output::<libc::msqid_ds>(),
        libc::IPC_SET => input::<libc::msqid_ds>(),
        libc::IPC_INFO | libc::MSG_INFO => output::<libc::msginfo>(),
        _ => return unknown("msgctl", command),
    };
    Ok(vec![Value, Value, parameter])
}

pub(super) fn socket(call: &Call) -> Description {
    // The control messages of this family contain pointers.
    if call.arguments[0] as c_int == libc::AF_RDS {
        return unsupported("the socket family AF_RDS".into(), Errno::AFNOSUPPORT);
    }
    Ok(vec![])
}

/// Describes a `struct sock_fprog`.
fn filter_program(address: usize) -> Parameter {
    let instructions = usize::from(peek::<c_ushort>(address, offset_of!(sock_fprog, len)));
    let filter = Flat(Region::input(instructions * size_of::<sock_filter>()));
    Region::input(size_of::<sock_fprog>()).pointing(offset_of!(sock_fprog, filter), filter)
}

/// Describes setsockopt(2) and getsockopt(2).
pub(super) fn socket_option(call: &Call) -> Description {
    #[allow(clippy::wildcard_imports)]
    use linux_raw_sys::net::*;
    const PACKET_FANOUT_DATA: u32 = 22;
    /// The options of iptables, arptables and ebtables, some of which contain pointers.
    const NETFILTER: [std::ops::RangeInclusive<u32>; 2] = [64..=65, 96..=131];
    const OPTION_BYTES_MAX: usize = 64 << 10;
    let [_, level, option, value, length, _] = call.arguments;
    let level = level as c_int;
    let option = option as u32;
    let is_set = call.number == libc::SYS_setsockopt;
    // The upper bounds are the last options of Linux 6.17.
    let is_described = match level {
        // With this option, the kernel would read the copy of the data after the call has returned.
        libc::SOL_SOCKET => option <= SO_INQ && !(is_set && option == SO_ZEROCOPY),
        libc::SOL_IP => option <= IP_PROTOCOL || option == SO_ORIGINAL_DST,
        libc::SOL_IPV6 => option <= SO_ORIGINAL_DST && !NETFILTER.iter().any(|range| range.contains(&option)),
        libc::SOL_TCP => option <= TCP_DELACK_MAX_US && option != TCP_ZEROCOPY_RECEIVE,
        // No option of these levels contains a pointer, except the one below.
        libc::SOL_UDP | libc::IPPROTO_UDPLITE | libc::SOL_ICMPV6 | libc::SOL_RAW | libc::SOL_PACKET => true,
        libc::SOL_NETLINK | libc::SOL_ALG | libc::SOL_TLS | libc::SOL_CAN_RAW | libc::AF_VSOCK => true,
        _ => false,
    };
    if !is_described {
        return unsupported(format!("the socket option {option} of level {level}"), Errno::NOPROTOOPT);
    }
    // Some options of getsockopt(2) take their question from the buffer.
    let answer = |element_bytes| Counted {
        length: Length::Argument(4),
        element_bytes,
        limit: OPTION_BYTES_MAX,
        is_read: true,
    };
    let parameter = match (level, option) {
        (libc::SOL_SOCKET, SO_GET_FILTER) if !is_set => answer(size_of::<sock_filter>()),
        _ if !is_set => answer(1),
        (libc::SOL_SOCKET, SO_ATTACH_FILTER | SO_ATTACH_REUSEPORT_CBPF) => filter_program(value),
        // For a group with an eBPF program, the value is a descriptor instead.
        (libc::SOL_PACKET, PACKET_FANOUT_DATA) if int(length) == size_of::<sock_fprog>() => {
            filter_program(value)
        }
        _ => input_bytes(int(length), OPTION_BYTES_MAX),
    };
    Ok(vec![Value, Value, Value, parameter])
}

pub(super) fn fsconfig(call: &Call) -> Description {
    use kernel::fsconfig_command as Command;
    let [_, command, _, _, auxiliary, _] = call.arguments;
    let is = |wanted: Command| command as u32 == wanted as u32;
    let value = if is(Command::FSCONFIG_SET_BINARY) {
        input_bytes(int(auxiliary), RECORD_BYTES_MAX)
    } else if command as u32 <= Command::FSCONFIG_CMD_CREATE_EXCL as u32 {
        // The commands that take no string require a null pointer.
        Text
    } else {
        return unsupported(format!("the command {} of fsconfig", command as c_int), Errno::OPNOTSUPP);
    };
    Ok(vec![Value, Value, Text, value])
}

pub(super) fn quotactl(call: &Call) -> Description {
    const Q_GETNEXTQUOTA: c_int = 0x80_0009;
    /// The low bits of the command are the type of the quota.
    const TYPE_BITS: u32 = 8;
    /// The kernel's `struct if_dqinfo`. Its `struct if_nextdqblk` has the size of `dqblk`.
    type Information = [u64; 3];
    let has_path = call.number == libc::SYS_quotactl;
    let command = unsigned(call.arguments[usize::from(!has_path)]) >> TYPE_BITS;
    let parameter = match command as c_int {
        libc::Q_SYNC | libc::Q_QUOTAOFF => Value,
        libc::Q_QUOTAON => Text,
        libc::Q_GETFMT => output::<u32>(),
        libc::Q_GETINFO => output::<Information>(),
        libc::Q_SETINFO => input::<Information>(),
        libc::Q_GETQUOTA | Q_GETNEXTQUOTA => output::<libc::dqblk>(),
        libc::Q_SETQUOTA => input::<libc::dqblk>(),
        _ => return unknown("quotactl", command),
    };
    Ok(vec![Value, if has_path { Text } else { Value }, Value, parameter])
}

pub(super) fn syslog(call: &Call) -> Description {
    const READ: c_int = 2;
    const READ_CLEAR: c_int = 4;
    const SIZE_BUFFER: c_int = 10;
    let [action, _, bytes, ..] = call.arguments;
    match action as c_int {
        READ..=READ_CLEAR => Ok(vec![Value, result_bytes(int(bytes))]),
        0..=SIZE_BUFFER => Ok(vec![]),
        _ => unknown("syslog", action),
    }
}

pub(super) fn sysfs(call: &Call) -> Description {
    const INDEX_OF_NAME: c_int = 1;
    const NAME_OF_INDEX: c_int = 2;
    const COUNT: c_int = 3;
    /// The call has no length, and no file system has a longer name.
    const NAME_BYTES_MAX: usize = 64;
    let [option, ..] = call.arguments;
    match option as c_int {
        INDEX_OF_NAME => Ok(vec![Value, Text]),
        NAME_OF_INDEX => Ok(vec![Value, Value, Flat(Region::update(NAME_BYTES_MAX).checked())]),
        COUNT => Ok(vec![]),
        _ => unknown("sysfs", option),
    }
}

pub(super) fn kcmp(call: &Call) -> Description {
    const KCMP_EPOLL_TFD: c_int = 7;
    /// The kernel's `struct kcmp_epoll_slot`.
    type Slot = [u32; 3];
    let [_, _, kind, ..] = call.arguments;
    match kind as c_int {
        0..KCMP_EPOLL_TFD => Ok(vec![]),
        KCMP_EPOLL_TFD => Ok(vec![Value, Value, Value, Value, input::<Slot>()]),
        _ => unknown("kcmp", kind),
    }
}

pub(super) fn landlock_add_rule(call: &Call) -> Description {
    const PATH_BENEATH: c_int = 1;
    const NET_PORT: c_int = 2;
    let [_, kind, ..] = call.arguments;
    match kind as c_int {
        // The rights are followed by a descriptor without padding, or by a port.
        PATH_BENEATH => Ok(vec![Value, Value, input::<[u32; 3]>()]),
        NET_PORT => Ok(vec![Value, Value, input::<[u64; 2]>()]),
        _ => unknown("landlock_add_rule", kind),
    }
}

pub(super) fn perf_event_open(call: &Call) -> Description {
    /// These are offsets in `struct perf_event_attr`, and the size of its first version.
    const SIZE: usize = 4;
    const CONFIG1: usize = 56;
    const BYTES_MIN: usize = 64;
    /// The kernel numbers the other sources of events when it boots.
    const PERF_TYPE_MAX: u32 = 6;
    let [attributes, ..] = call.arguments;
    // Those include kprobes and uprobes, for which this field points to a name.
    if peek::<u32>(attributes, 0) >= PERF_TYPE_MAX && memory::is_shareable(peek(attributes, CONFIG1)) {
        return unsupported("perf_event_open for a probe".into(), Errno::NOENT);
    }
    let bytes = (peek::<u32>(attributes, SIZE) as usize).max(BYTES_MIN);
    Ok(vec![Flat(Region::update(bytes).at_most(PAGE_BYTES).written(Written::IfChanged))])
}
