//! Describes the requests of ioctl(2).
//!
//! The size and the direction that a request's number encodes are not enough to pass on an unknown one. Its
//! structure may contain pointers or end with an array, and some numbers are simply wrong: `FICLONE` takes a
//! descriptor, and `FS_IOC_GETFLAGS` writes half of what it says.

use std::mem::offset_of;

use libc::{c_int, c_long, c_ushort, ifconf, ifreq};
use linux_raw_sys::general as kernel;
#[allow(clippy::wildcard_imports)]
use linux_raw_sys::ioctl::*;
use rustix::io::Errno;

use super::parameter::Parameter::{Counted, Flat, Text, Value};
use super::parameter::{
    Description, Length, Parameter, Region, input, input_bytes, int, output, peek, unsupported, update,
};
use super::table::RECORD_BYTES_MAX;
use crate::cpu::Call;

pub(super) fn describe(call: &Call) -> Description {
    let [_, request, address, ..] = call.arguments;
    let request = request as u32;
    let parameter = terminals(request)
        .or_else(|| files(request, address))
        .or_else(|| sockets(request))
        .or_else(|| disks(request))
        .or_else(|| devices(request, address));
    match parameter {
        Some(parameter) => Ok(vec![Value, Value, parameter]),
        None => unsupported(format!("the request {request:#x} of ioctl"), Errno::NOTTY),
    }
}

/// Describes a request whose number is known to tell the truth about a structure without pointers.
fn as_encoded(request: u32) -> Parameter {
    let bytes = (request >> kernel::_IOC_SIZESHIFT & kernel::_IOC_SIZEMASK) as usize;
    Flat(match request >> kernel::_IOC_DIRSHIFT {
        kernel::_IOC_WRITE => Region::input(bytes),
        kernel::_IOC_READ => Region::output(bytes),
        _ => Region::update(bytes),
    })
}

#[rustfmt::skip]
fn terminals(request: u32) -> Option<Parameter> {
    /// The kernel's `struct serial_icounter_struct` and `struct serial_rs485`.
    type Counters = [c_int; 20];
    type Rs485 = [u32; 8];
    Some(match request {
        TCSBRK | TCSBRKP | TCXONC | TCFLSH | TIOCEXCL | TIOCNXCL | TIOCSCTTY | TIOCNOTTY | TIOCCONS | TIOCSBRK
        | TIOCCBRK | TIOCSIG | TIOCVHANGUP | TIOCGPTPEER | TIOCMIWAIT => Value,
        TCGETS | TIOCGLCKTRMIOS => output::<kernel::termios>(),
        TCSETS | TCSETSW | TCSETSF | TIOCSLCKTRMIOS => input::<kernel::termios>(),
        TCGETA => output::<kernel::termio>(),
        TCSETA | TCSETAW | TCSETAF => input::<kernel::termio>(),
        TIOCGWINSZ => output::<kernel::winsize>(),
        TIOCSWINSZ => input::<kernel::winsize>(),
        TIOCGPGRP | TIOCGSID | TIOCOUTQ | TIOCGETD | TIOCMGET | TIOCGSOFTCAR | TIOCSERGETLSR | KDGETMODE
        | KDGKBMODE => output::<c_int>(),
        TIOCSPGRP | TIOCSETD | TIOCMSET | TIOCMBIS | TIOCMBIC | TIOCSSOFTCAR | TIOCPKT => input::<c_int>(),
        TIOCSTI => input::<u8>(),
        KDGKBTYPE => output::<u8>(),
        TIOCGICOUNT => output::<Counters>(),
        TIOCGRS485 => output::<Rs485>(),
        TIOCSRS485 => update::<Rs485>(),
        TCGETS2 | TCSETS2 | TCSETSW2 | TCSETSF2 | TIOCGPTN | TIOCSPTLCK | TIOCGPTLCK | TIOCGPKT | TIOCGEXCL
        | TIOCGDEV => as_encoded(request),
        _ => return None,
    })
}

#[rustfmt::skip]
fn files(request: u32, address: usize) -> Option<Parameter> {
    /// These describe `struct fiemap`, which is followed by its extents.
    const FIEMAP_BYTES: usize = 32;
    const FIEMAP_COUNT_OFFSET: usize = 24;
    const EXTENT_BYTES: usize = 56;
    const LABEL_BYTES: usize = kernel::FSLABEL_MAX as usize;
    Some(match request {
        FIOCLEX | FIONCLEX | FICLONE | FIFREEZE | FITHAW => Value,
        FIONBIO | FIOASYNC | FS_IOC_SETFLAGS | FS_IOC_SETVERSION => input::<c_int>(),
        FIONREAD | FIGETBSZ | FS_IOC_GETFLAGS => output::<c_int>(),
        // Most file systems write an `int`, but FUSE may write all that the number says.
        FS_IOC_GETVERSION => update::<c_long>(),
        FIOQSIZE => output::<libc::loff_t>(),
        FIBMAP => update::<c_int>(),
        FICLONERANGE | FITRIM | FS_IOC_FSGETXATTR | FS_IOC_FSSETXATTR | FS_IOC_SETFSLABEL => {
            as_encoded(request)
        }
        FS_IOC_GETFSLABEL => update::<[u8; LABEL_BYTES]>(),
        FS_IOC_FIEMAP => {
            let extents = peek::<u32>(address, FIEMAP_COUNT_OFFSET) as usize;
            Flat(Region::update(FIEMAP_BYTES + extents * EXTENT_BYTES))
        }
        FIDEDUPERANGE => {
            let targets: u16 = peek(address, offset_of!(kernel::file_dedupe_range, dest_count));
            let bytes = usize::from(targets) * size_of::<kernel::file_dedupe_range_info>();
            Flat(Region::update(size_of::<kernel::file_dedupe_range>() + bytes))
        }
        _ => return None,
    })
}

#[rustfmt::skip]
fn sockets(request: u32) -> Option<Parameter> {
    const SIOCGSTAMPNS: u32 = 0x8907;
    const SIOCOUTQNSD: u32 = 0x894b;
    const SIOCGSKNS: u32 = 0x894c;
    Some(match request {
        SIOCGSKNS => Value,
        FIOSETOWN | SIOCSPGRP => input::<c_int>(),
        FIOGETOWN | SIOCGPGRP | SIOCATMARK | SIOCOUTQNSD => output::<c_int>(),
        SIOCGSTAMP | SIOCGSTAMPNS | SIOCGSTAMP_NEW | SIOCGSTAMPNS_NEW => output::<libc::timespec>(),
        SIOCGIFNAME | SIOCGIFINDEX | SIOCGIFFLAGS | SIOCGIFPFLAGS | SIOCGIFADDR | SIOCGIFDSTADDR
        | SIOCGIFBRDADDR | SIOCGIFNETMASK | SIOCGIFMETRIC | SIOCGIFMTU | SIOCGIFHWADDR | SIOCGIFMAP
        | SIOCGIFTXQLEN => {
            update::<ifreq>()
        }
        // The structure that an IPv6 socket takes instead is shorter.
        SIOCSIFNAME | SIOCSIFFLAGS | SIOCSIFPFLAGS | SIOCSIFADDR | SIOCDIFADDR | SIOCSIFDSTADDR
        | SIOCSIFBRDADDR | SIOCSIFNETMASK | SIOCSIFMETRIC | SIOCSIFMTU | SIOCSIFHWADDR | SIOCSIFHWBROADCAST
        | SIOCSIFMAP | SIOCSIFTXQLEN | SIOCADDMULTI | SIOCDELMULTI => input::<ifreq>(),
        SIOCGIFCONF => {
            let length = Length::Field(offset_of!(ifconf, ifc_len));
            let list = Counted { length, element_bytes: 1, limit: usize::MAX, is_read: false };
            Region::update(size_of::<ifconf>()).pointing(offset_of!(ifconf, ifc_ifcu), list)
        }
        SIOCGARP => update::<libc::arpreq>(),
        SIOCSARP | SIOCDARP => input::<libc::arpreq>(),

        TUNSETPERSIST | TUNSETOWNER | TUNSETGROUP | TUNSETLINK | TUNSETOFFLOAD | TUNSETNOCSUM => Value,
        TUNSETIFF | TUNGETIFF => update::<ifreq>(),
        TUNSETQUEUE => input::<ifreq>(),
        TUNGETFEATURES | TUNGETSNDBUF | TUNSETSNDBUF | TUNGETVNETHDRSZ | TUNSETVNETHDRSZ | TUNSETCARRIER => {
            as_encoded(request)
        }
        _ => return None,
    })
}

#[rustfmt::skip]
fn disks(request: u32) -> Option<Parameter> {
    const LOOP_SET_FD: u32 = 0x4c00;
    const LOOP_CLR_FD: u32 = 0x4c01;
    const LOOP_SET_STATUS: u32 = 0x4c02;
    const LOOP_GET_STATUS: u32 = 0x4c03;
    const LOOP_SET_STATUS64: u32 = 0x4c04;
    const LOOP_GET_STATUS64: u32 = 0x4c05;
    const LOOP_CHANGE_FD: u32 = 0x4c06;
    const LOOP_SET_BLOCK_SIZE: u32 = 0x4c09;
    const LOOP_CONFIGURE: u32 = 0x4c0a;
    const LOOP_CTL_ADD: u32 = 0x4c80;
    const LOOP_CTL_GET_FREE: u32 = 0x4c82;
    /// The kernel's `struct loop_info`, `struct loop_info64` and `struct loop_config`.
    type LoopInfo = [u8; 168];
    type LoopInfo64 = [u8; 232];
    type LoopConfig = [u8; 304];
    /// The kernel's `struct blkpg_ioctl_arg`, which ends with a pointer, and its `struct blkpg_partition`.
    type PartitionRequest = [usize; 3];
    type Partition = [u8; 152];
    Some(match request {
        BLKRRPART | BLKFLSBUF | BLKRASET | BLKFRASET => Value,
        BLKROGET | BLKSSZGET | BLKPBSZGET | BLKBSZGET | BLKIOMIN | BLKIOOPT | BLKALIGNOFF | BLKDISCARDZEROES
        | BLKGETZONESZ | BLKGETNRZONES => output::<c_int>(),
        BLKROSET | BLKBSZSET => input::<c_int>(),
        BLKSECTGET | BLKROTATIONAL => output::<c_ushort>(),
        BLKGETSIZE | BLKGETSIZE64 | BLKRAGET | BLKFRAGET | BLKGETDISKSEQ => output::<u64>(),
        BLKDISCARD | BLKSECDISCARD | BLKZEROOUT => input::<[u64; 2]>(),
        BLKPG => {
            let outer = Region::input(size_of::<PartitionRequest>());
            outer.pointing(outer.bytes - size_of::<usize>(), input::<Partition>())
        }

        LOOP_SET_FD | LOOP_CLR_FD | LOOP_CHANGE_FD..=LOOP_SET_BLOCK_SIZE
        | LOOP_CTL_ADD..=LOOP_CTL_GET_FREE => Value,
        LOOP_SET_STATUS => input::<LoopInfo>(),
        LOOP_GET_STATUS => output::<LoopInfo>(),
        LOOP_SET_STATUS64 => input::<LoopInfo64>(),
        LOOP_GET_STATUS64 => output::<LoopInfo64>(),
        LOOP_CONFIGURE => input::<LoopConfig>(),
        _ => return None,
    })
}

/// Describes the other devices, and the descriptors that system calls create.
#[rustfmt::skip]
fn devices(request: u32, address: usize) -> Option<Parameter> {
    const PERF_EVENT_IOC_ENABLE: u32 = 0x2400;
    const PERF_EVENT_IOC_RESET: u32 = 0x2403;
    const PERF_EVENT_IOC_SET_OUTPUT: u32 = 0x2405;
    const EPIOCSPARAMS: u32 = 0x4008_8a01;
    const EPIOCGPARAMS: u32 = 0x8008_8a02;
    const PIDFD_GET_CGROUP_NAMESPACE: u32 = 0xff01;
    const PIDFD_GET_UTS_NAMESPACE: u32 = 0xff0a;
    /// This lacks the size, which grows with the kernel's version.
    const PIDFD_GET_INFO: u32 = 0xc000_ff0b;
    Some(match request {
        RNDZAPENTCNT | RNDCLEARPOOL | RNDRESEEDCRNG | RTC_AIE_ON | RTC_AIE_OFF | RTC_UIE_ON | RTC_UIE_OFF
        | RTC_PIE_ON | RTC_PIE_OFF | RTC_IRQP_SET | NS_GET_USERNS | NS_GET_PARENT | NS_GET_NSTYPE
        | INOTIFY_IOC_SETNEXTWD | PERF_EVENT_IOC_ENABLE..=PERF_EVENT_IOC_RESET | PERF_EVENT_IOC_SET_OUTPUT
        | PERF_EVENT_IOC_PAUSE_OUTPUT | PIDFD_GET_CGROUP_NAMESPACE..=PIDFD_GET_UTS_NAMESPACE => Value,
        RNDGETENTCNT | RNDADDTOENTCNT | RTC_RD_TIME | RTC_SET_TIME | RTC_ALM_READ | RTC_ALM_SET | RTC_WKALM_RD
        | RTC_WKALM_SET | RTC_IRQP_READ | TFD_IOC_SET_TICKS | PERF_EVENT_IOC_ID | PERF_EVENT_IOC_PERIOD
        | EPIOCSPARAMS | EPIOCGPARAMS => as_encoded(request),
        NS_GET_OWNER_UID => output::<libc::uid_t>(),
        PERF_EVENT_IOC_SET_FILTER => Text,
        RNDADDENTROPY => {
            let bytes = int(peek::<u32>(address, offset_of!(kernel::rand_pool_info, buf_size)) as usize);
            input_bytes(size_of::<kernel::rand_pool_info>() + bytes, RECORD_BYTES_MAX)
        }
        _ if request & !kernel::IOCSIZE_MASK == PIDFD_GET_INFO => as_encoded(request),
        _ => return None,
    })
}
