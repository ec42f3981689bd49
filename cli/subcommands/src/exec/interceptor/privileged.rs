//! Handles execve(2) of set-user-ID programs, and of others that gain privileges.
//!
//! Without CAP_SYS_ADMIN, installing the filter requires `no_new_privs`, which no descendant can clear. The
//! interceptor has neither, so it starts such a program itself, with the state of the calling process. That
//! process becomes the program's [stand-in](super::stand_in).

#![allow(unsafe_code)]

use std::ffi::{CStr, CString};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{Gid, Pid, Uid, getpgid};
use rustix::thread;
use scifs_client::program::grants_privileges;

use super::filter::Call;
use super::server::Server;
use super::target::Target;
use super::tracee::Tracee;
use super::{check, fork, pair, pointers, stand_in, to_errno};

/// What must be the same for the process and the interceptor, so that the program escapes no restriction.
const CONTEXT: [&str; 9] =
    ["ns/user", "ns/mnt", "ns/pid", "ns/net", "ns/ipc", "ns/uts", "ns/cgroup", "root", "cgroup"];
/// The capability sets that a program would get from the interceptor.
const INHERITED_CAPABILITIES: [&str; 3] = ["CapBnd", "CapInh", "CapAmb"];
/// RLIM_NLIMITS
const RESOURCES: u32 = 16;
const SIGNALS: i32 = 64;
/// The exit code of a shell for a command that cannot be executed.
const CANNOT_EXECUTE: i32 = 126;

/// The arguments of execveat(2).
#[derive(Clone, Copy)]
struct Arguments {
    directory: RawFd,
    path: u64,
    arguments: u64,
    environment: u64,
    flags: i32,
}

impl Arguments {
    fn of(call: &Call) -> Self {
        if call.number == libc::SYS_execve {
            let [path, arguments, environment, ..] = call.arguments;
            return Self { directory: libc::AT_FDCWD, path, arguments, environment, flags: 0 };
        }
        let [directory, path, arguments, environment, flags, _] = call.arguments;
        Self { directory: directory as RawFd, path, arguments, environment, flags: flags as i32 }
    }

    /// Returns a path under which the interceptor finds the program.
    fn resolve(&self, target: &Target, path: &CStr) -> Result<CString, Errno> {
        let base = match path.to_bytes() {
            [b'/', ..] => target.path("root"),
            _ if self.directory == libc::AT_FDCWD => target.path("cwd"),
            _ => target.path(&format!("fd/{}", self.directory)),
        };
        let mut resolved = base.into_os_string().into_vec();
        if !path.is_empty() {
            resolved.push(b'/');
            resolved.extend_from_slice(path.to_bytes());
        }
        CString::new(resolved).map_err(|_| Errno::INVAL)
    }
}

pub(super) fn exec(server: &Server, target: &Target, call: &mut Call) -> Result<(), Errno> {
    let arguments = Arguments::of(call);
    let path = target.memory()?.string(arguments.path)?;
    // Under a debugger, the kernel grants no privileges either.
    if !grants_privileges(&arguments.resolve(target, &path)?) || target.number("TracerPid", 10) != 0 {
        return Ok(());
    }
    let is_restricted = server.has_own_filter(target)
        || server.may_be_denied_access(target)
        || INHERITED_CAPABILITIES.into_iter().any(|name| target.field(name) != server.own.field(name))
        || !CONTEXT.into_iter().all(|name| target.shares(&server.own, name));
    if is_restricted {
        let warning = format!(
            "scifs[{}]: warning: {} runs without its privileges, since a Go, static or musl program under scifs \
             exec has started it in a sandbox; start it outside that program\n",
            target.pid(),
            path.to_string_lossy()
        );
        target.print(&server.own, &warning);
        return Ok(());
    }

    let launch = Launch::capture(target, &server.own, arguments, path);
    let mut tracee = Tracee::seize(target, call)?;
    match launch.and_then(|launch| start(server, &mut tracee, &launch)) {
        Ok(Started { program, socket, command, list }) => {
            tracee.finish_with_exec(command, list);
            stand_in::serve(socket, target.process, program, stand_in::Children::Program)
        }
        Err(errno) => {
            tracee.finish(Err(errno));
            Ok(())
        }
    }
}

struct Started {
    program: Pid,
    socket: OwnedFd,
    /// The addresses of the path and the arguments of the stand-in.
    command: u64,
    list: u64,
}

/// Prepares the process to become the stand-in, and starts the program.
fn start(server: &Server, tracee: &mut Tracee<'_>, launch: &Launch) -> Result<Started, Errno> {
    // Once the program runs, the stand-in must not fail.
    rustix::fs::access(&server.command, rustix::fs::Access::EXEC_OK)?;
    let (socket, remote) = pair()?;
    let descriptor = tracee.give(remote.as_fd())?;
    let number = descriptor.to_string();
    let words = [server.command.as_os_str().as_bytes(), stand_in::SUBCOMMAND.as_bytes(), number.as_bytes()];

    // The array of pointers is followed by the strings.
    let list = tracee.scratch()?;
    let command = list + ((words.len() + 1) * size_of::<u64>()) as u64;
    let mut array = Vec::new();
    let mut strings = Vec::new();
    for word in words {
        array.extend((command + strings.len() as u64).to_ne_bytes());
        strings.extend(word);
        strings.push(0);
    }
    array.extend(0_u64.to_ne_bytes());
    let started = tracee
        .put(&[array, strings].concat())
        .and_then(|_| tracee.call(libc::SYS_fcntl, &[descriptor as u64, libc::F_SETFD as u64, 0]))
        .and_then(|_| launch.spawn());
    let program = started.inspect_err(|_| tracee.close(descriptor))?;
    Ok(Started { program, socket, command, list })
}

/// A descriptor of the calling process.
struct Inherited {
    number: RawFd,
    /// Has a higher number than any that is inherited.
    duplicate: OwnedFd,
    closes_on_exec: bool,
}

struct Credentials {
    users: Vec<u64>,
    groups: Vec<u64>,
    supplementary: Vec<Gid>,
}

/// The state that a program inherits from the process that executes it.
struct Launch {
    call: Arguments,
    path: CString,
    arguments: Vec<CString>,
    environment: Vec<CString>,
    directory: OwnedFd,
    descriptors: Vec<Inherited>,
    /// `None` if they are those of the interceptor.
    credentials: Option<Credentials>,
    limits: Vec<libc::rlimit>,
    group: Option<Pid>,
    umask: Mode,
    cpus: thread::CpuSet,
    niceness: i32,
    blocked_signals: u64,
    ignored_signals: u64,
}

impl Launch {
    fn capture(target: &Target, own: &Target, call: Arguments, path: CString) -> Result<Self, Errno> {
        let memory = target.memory()?;
        let is_other_user =
            ["Uid", "Gid", "Groups"].into_iter().any(|name| target.field(name) != own.field(name));
        Ok(Self {
            call,
            path,
            arguments: memory.strings(call.arguments)?,
            environment: memory.strings(call.environment)?,
            directory: rustix::fs::open(target.path("cwd"), OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?,
            descriptors: descriptors(target, call.directory)?,
            credentials: is_other_user.then(|| Credentials {
                users: target.numbers("Uid", 10),
                groups: target.numbers("Gid", 10),
                supplementary: target.groups(),
            }),
            limits: limits(target),
            group: getpgid(Some(target.process)).ok(),
            umask: Mode::from_raw_mode(target.number("Umask", 8) as u32),
            cpus: thread::sched_getaffinity(Some(target.thread))?,
            niceness: rustix::process::getpriority_process(Some(target.thread))?,
            blocked_signals: target.number("SigBlk", 16),
            ignored_signals: target.number("SigIgn", 16),
        })
    }

    /// `Command` would not do: its own descriptors could have the numbers that the program must inherit.
    fn spawn(&self) -> Result<Pid, Errno> {
        let arguments = pointers(&self.arguments);
        let environment = pointers(&self.environment);
        // SAFETY: the child makes only system calls.
        if let Some(child) = unsafe { fork() }? {
            return Ok(child);
        }
        let Arguments { directory, flags, .. } = self.call;
        // SAFETY: the arrays are null-terminated. The raw call bypasses the preload library.
        unsafe {
            if self.apply().is_ok() {
                let path = self.path.as_ptr();
                libc::syscall(
                    libc::SYS_execveat,
                    directory,
                    path,
                    arguments.as_ptr(),
                    environment.as_ptr(),
                    flags,
                );
            }
            for part in [b"scifs: cannot execute ", self.path.to_bytes(), b"\n"] {
                libc::write(libc::STDERR_FILENO, part.as_ptr().cast(), part.len());
            }
            libc::_exit(CANNOT_EXECUTE)
        }
    }

    /// Gives the calling process the captured state.
    ///
    /// # Safety
    /// The caller must be a forked child that uses none of its descriptors afterwards.
    unsafe fn apply(&self) -> Result<(), Errno> {
        // A process group in another session cannot be joined.
        if self.group.is_none_or(|group| rustix::process::setpgid(None, Some(group)).is_err()) {
            rustix::process::setsid()?;
        }
        rustix::process::fchdir(&self.directory)?;
        rustix::process::umask(self.umask);
        thread::sched_setaffinity(None, &self.cpus)?;
        // This fails only if the process has a higher priority than the interceptor may take.
        let _ = rustix::process::setpriority_process(None, self.niceness);
        // SAFETY: guaranteed by the caller. The other calls read only the values that they are given.
        unsafe {
            check(libc::syscall(libc::SYS_close_range, 0, u32::MAX, libc::CLOSE_RANGE_CLOEXEC))?;
            for Inherited { number, duplicate, closes_on_exec } in &self.descriptors {
                check(libc::dup3(
                    duplicate.as_raw_fd(),
                    *number,
                    if *closes_on_exec { libc::O_CLOEXEC } else { 0 },
                ))?;
            }
            for (resource, limit) in (0..).zip(&self.limits) {
                libc::setrlimit(resource, limit);
            }
            for signal in 1..=SIGNALS {
                let is_ignored = self.ignored_signals >> (signal - 1) & 1 != 0;
                libc::signal(signal, if is_ignored { libc::SIG_IGN } else { libc::SIG_DFL });
            }
            let mask = &raw const self.blocked_signals;
            check(libc::syscall(
                libc::SYS_rt_sigprocmask,
                libc::SIG_SETMASK,
                mask,
                0_usize,
                size_of::<u64>(),
            ))?;
        }
        let Some(Credentials { users, groups, supplementary }) = &self.credentials else { return Ok(()) };
        let ([uid, euid, suid, _], [gid, egid, sgid, _]) = (&users[..], &groups[..]) else {
            return Err(Errno::INVAL);
        };
        let user = |id: &u64| Uid::from_raw(*id as u32);
        let group = |id: &u64| Gid::from_raw(*id as u32);
        thread::set_thread_groups(supplementary)?;
        thread::set_thread_res_gid(group(gid), group(egid), group(sgid))?;
        thread::set_thread_res_uid(user(uid), user(euid), user(suid))
    }
}

/// Duplicates the descriptors that survive exec, and the one that the call itself needs.
fn descriptors(target: &Target, needed: RawFd) -> Result<Vec<Inherited>, Errno> {
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(target.path("fdinfo")).map_err(to_errno)?.flatten() {
        let Some(number) = entry.file_name().to_str().and_then(|name| name.parse::<RawFd>().ok()) else {
            continue;
        };
        // Another thread may have closed it.
        let Ok(info) = std::fs::read_to_string(entry.path()) else { continue };
        let flags =
            info.lines().find_map(|line| i32::from_str_radix(line.strip_prefix("flags:")?.trim(), 8).ok());
        let closes_on_exec = flags.is_none_or(|flags| flags & libc::O_CLOEXEC != 0);
        if !closes_on_exec || number == needed {
            numbers.push((number, closes_on_exec));
        }
    }
    let above = numbers.iter().map(|(number, _)| number + 1).max().unwrap_or(0);
    let inherit = |(number, closes_on_exec)| {
        let duplicate = rustix::io::fcntl_dupfd_cloexec(target.duplicate(number)?, above)?;
        Ok(Inherited { number, duplicate, closes_on_exec })
    };
    numbers.into_iter().map(inherit).collect()
}

/// Returns the resource limits in the order of their numbers. prlimit(2) would need the same user.
fn limits(target: &Target) -> Vec<libc::rlimit> {
    const NAME_COLUMNS: usize = 26;
    let table = std::fs::read_to_string(target.path("limits")).unwrap_or_default();
    let parse = |line: &str| {
        let mut values = line.get(NAME_COLUMNS..)?.split_ascii_whitespace();
        let mut next = || Some(values.next()?.parse().unwrap_or(libc::RLIM_INFINITY));
        Some(libc::rlimit { rlim_cur: next()?, rlim_max: next()? })
    };
    table.lines().skip(1).take(RESOURCES as usize).map_while(parse).collect()
}
