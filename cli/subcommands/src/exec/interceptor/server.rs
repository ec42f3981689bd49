//! The interceptor's main loop, and the state that its threads share.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::Scope;

use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;
use rustix::process::{PidfdFlags, getpid, pidfd_open};
use rustix::thread::CapabilitySet;
use scifs_abi::MemfdId;
use scifs_client::Why;
use scifs_client::attach::{Report, VERBOSE_VARIABLE};
use scifs_client::remote::File;
use scifs_client::sys::Request;

use super::filter::Call;
use super::mmap::{self, AddressSpace};
use super::target::Target;
use super::{lock, privileged, ranges};

/// The epoll token of the filter. All others are PIDs.
const LISTENER: u64 = 0;
const READY_MAX: usize = 16;

pub(super) struct Server {
    /// The interceptor itself.
    pub(super) own: Target,
    /// The path of the `scifs` command.
    pub(super) command: PathBuf,
    epoll: OwnedFd,
    /// The live processes that have mapped a SciFS file.
    processes: Mutex<HashMap<u32, Arc<Mutex<Process>>>>,
    /// The files that have been mapped, by their memfd. Forked children need them too.
    files: Mutex<HashMap<MemfdId, File>>,
    /// Some process has restricted itself in a way that `/proc` does not show. Nothing tells which others
    /// have inherited that.
    has_sandbox: AtomicBool,
    is_verbose: bool,
}

pub(super) struct Process {
    /// Is in the epoll set for as long as it is open.
    _pidfd: OwnedFd,
    pub(super) space: Option<AddressSpace>,
    has_warned: bool,
}

/// Serves calls until no process has the filter any more.
pub(super) fn serve(listener: OwnedFd, command: PathBuf) -> Result<(), Errno> {
    let server = Server {
        own: Target::new(getpid().as_raw_pid())?,
        command,
        epoll: epoll::create(CreateFlags::CLOEXEC)?,
        processes: Mutex::default(),
        files: Mutex::default(),
        has_sandbox: AtomicBool::new(false),
        is_verbose: std::env::var_os(VERBOSE_VARIABLE).is_some(),
    };
    epoll::add(&server.epoll, &listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    // Wait for the threads, one of which may have to kill the program of a stand-in that was killed.
    std::thread::scope(|scope| receive_calls(&server, &Arc::new(listener), scope))
}

fn receive_calls<'a>(
    server: &'a Server,
    listener: &Arc<OwnedFd>,
    scope: &'a Scope<'a, '_>,
) -> Result<(), Errno> {
    let mut ready = Vec::with_capacity(READY_MAX);
    loop {
        ready.clear();
        rustix::io::retry_on_intr(|| {
            epoll::wait(&server.epoll, rustix::buffer::spare_capacity(&mut ready), None)
        })?;
        for &epoll::Event { data, flags, .. } in &ready {
            if data.u64() != LISTENER {
                lock(&server.processes).remove(&(data.u64() as u32));
            } else if flags.contains(EventFlags::HUP) {
                return Ok(());
            } else if let Ok(call) = Call::receive(listener) {
                // A signal can interrupt a call until it is received, so this thread does nothing else. Each
                // new one stands for a blocked thread of the program, which bounds their number. Without
                // one, the call is dropped and the kernel performs it.
                let _ = std::thread::Builder::new().spawn_scoped(scope, move || server.handle(call));
            }
        }
    }
}

impl Server {
    /// After an error, the kernel performs the call unchanged: its arguments are invalid, its thread has been
    /// killed, or a debugger has it.
    fn handle(&self, mut call: Call) -> Result<(), Errno> {
        let target = Target::new(call.thread)?;
        match call.number {
            libc::SYS_mmap => mmap::mmap(self, &target, &mut call),
            libc::SYS_munmap => ranges::munmap(self, &target, &mut call),
            libc::SYS_mremap => ranges::mremap(&target, &mut call),
            libc::SYS_msync => ranges::msync(self, &target, &mut call),
            libc::SYS_madvise => ranges::madvise(&target, &mut call),
            // The kernel would map the memfd anew, without the userfaultfd.
            libc::SYS_remap_file_pages => {
                // Unlike the other calls, this one rounds its address down.
                call.arguments[0] -= call.arguments[0] % super::layout::PAGE;
                ranges::refuse(&target, &mut call, Errno::INVAL)
            }
            libc::SYS_mprotect | libc::SYS_pkey_mprotect => ranges::refuse(&target, &mut call, Errno::ACCESS),
            libc::SYS_execve | libc::SYS_execveat => privileged::exec(self, &target, &mut call),
            libc::SYS_prctl if call.arguments[0] as i32 == libc::PR_SET_DUMPABLE => {
                self.warn_of_hiding(&target)
            }
            _ => {
                self.has_sandbox.store(true, Ordering::SeqCst);
                Ok(())
            }
        }
    }

    /// Warns a process that is about to become not dumpable. Afterwards, even its standard error is out of reach.
    fn warn_of_hiding(&self, target: &Target) -> Result<(), Errno> {
        if !rustix::thread::capabilities(None)?.effective.contains(CapabilitySet::SYS_PTRACE) {
            let warning = format!(
                "scifs[{}]: warning: this process turns off PR_SET_DUMPABLE, so its further mappings take the \
                 slow path and its set-user-ID children get no privileges; leave it on, or link the program \
                 dynamically against glibc\n",
                target.pid()
            );
            target.print(&self.own, &warning);
        }
        Ok(())
    }

    pub(super) fn process(&self, target: &Target) -> Result<Arc<Mutex<Process>>, Errno> {
        let mut processes = lock(&self.processes);
        if let Some(process) = processes.get(&target.pid()) {
            return Ok(Arc::clone(process));
        }
        let pidfd = pidfd_open(target.process, PidfdFlags::empty())?;
        let once = EventFlags::IN | EventFlags::ONESHOT;
        epoll::add(&self.epoll, &pidfd, EventData::new_u64(target.pid().into()), once)?;
        let process = Arc::new(Mutex::new(Process { _pidfd: pidfd, space: None, has_warned: false }));
        processes.insert(target.pid(), Arc::clone(&process));
        Ok(process)
    }

    pub(super) fn remember(&self, memfd: MemfdId, file: File) {
        lock(&self.files).insert(memfd, file);
    }

    pub(super) fn has_mapped(&self) -> bool {
        !lock(&self.files).is_empty()
    }

    /// Returns the files of those memfds that the interceptor has mapped. The libraries look after the others.
    pub(super) fn files(&self, memfds: &[MemfdId]) -> Vec<File> {
        let files = lock(&self.files);
        memfds.iter().filter_map(|memfd| files.get(memfd).copied()).collect()
    }

    pub(super) fn all_files(&self) -> Vec<File> {
        lock(&self.files).values().copied().collect()
    }

    /// Returns whether the target has added a seccomp filter to that of the interceptor.
    pub(super) fn has_own_filter(&self, target: &Target) -> bool {
        target.number("Seccomp_filters", 10) > self.own.number("Seccomp_filters", 10) + 1
    }

    /// Returns whether a security module may deny the target what it permits the interceptor.
    pub(super) fn may_be_denied_access(&self, target: &Target) -> bool {
        self.has_sandbox.load(Ordering::SeqCst) || !target.shares(&self.own, "attr/current")
    }

    /// Reports a new mapping of the file that `link` refers to, like the preload library.
    pub(super) fn report(
        &self,
        target: &Target,
        process: &mut Process,
        link: &Path,
        request: &Request,
        outcome: Result<u64, Why>,
    ) {
        let path = std::fs::read_link(link).unwrap_or_else(|_| "a file".into());
        let outcome = outcome.map(|address| address as usize);
        let report = Report { pid: target.pid(), path: &path, bytes: request.length, outcome };
        if self.is_verbose {
            target.print(&self.own, &report.to_string());
        } else if let Some(warning) = report.warning()
            && !process.has_warned
        {
            process.has_warned = true;
            target.print(&self.own, &warning);
        }
    }
}
