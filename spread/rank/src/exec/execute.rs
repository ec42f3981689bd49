//! execve(2). A program that needs this runtime gets a new one, and the kernel runs any other.

use std::ffi::{CStr, CString, OsStr};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::io::Result;
use scifs_client::program::ProgramKind;
use scifs_client::runtime::{self, Launch};

use super::thread::Thread;
use super::{Obstacle, c_string};
use crate::calls::Copies;
use crate::cpu::{self, Call, RESTART};
use crate::loader::{self, OWN_EXECUTABLE, Program, ResolveError};
use crate::{memory, procfs};

/// The arguments of execveat(2).
#[derive(Clone, Copy)]
struct Request {
    directory: i32,
    path: usize,
    arguments: usize,
    environment: usize,
    flags: i32,
}

/// A call of execve(2) that starts a new runtime, and the descriptor that this will inherit.
struct Handover {
    call: Call,
    _file: OwnedFd,
}

impl Request {
    fn of(call: Call) -> Self {
        match (call.number, call.arguments) {
            (libc::SYS_execve, [path, arguments, environment, ..]) => {
                Self { directory: libc::AT_FDCWD, path, arguments, environment, flags: 0 }
            }
            (_, [directory, path, arguments, environment, flags, _]) => {
                Self { directory: directory as i32, path, arguments, environment, flags: flags as i32 }
            }
        }
    }

    /// Returns a path of the file that needs no directory.
    fn full_path(&self) -> Result<CString> {
        let path = memory::read_text(self.path)?;
        Ok(match path.as_bytes() {
            _ if self.directory == libc::AT_FDCWD => path,
            [] if self.flags & libc::AT_EMPTY_PATH == 0 => path,
            [] => c_string(&procfs::link_to(self.directory)),
            _ => c_string(&procfs::link_to(self.directory).join(as_path(&path))),
        })
    }
}

fn as_path(text: &CStr) -> &Path {
    Path::new(OsStr::from_bytes(text.to_bytes()))
}

impl Thread {
    /// The child of a vfork cannot free what it has allocated when this succeeds. It therefore keeps nothing but
    /// `exec_arguments` during the call.
    pub(super) fn execute(&mut self, mut call: Call) -> Result<usize> {
        self.exec_arguments = Copies::default();
        let mut request = Request::of(call);
        if procfs::names(&request.full_path()?, "exe") {
            request.path = self.exec_arguments.text(self.process.executable.link.as_os_str().as_bytes());
            call.arguments[usize::from(call.number == libc::SYS_execveat)] = request.path;
        }
        let obstacle = match self.prepare_handover(request)? {
            None => None,
            Some(Err(obstacle)) => Some(obstacle),
            Some(Ok(handover)) => match self.replace_process(handover.call) {
                Err(RESTART) => return Err(RESTART),
                result => result.err().map(Obstacle::Start),
            },
        };
        if let Some(obstacle) = obstacle {
            runtime::warn_of_slow_path(as_path(&request.full_path()?), &obstacle);
        }
        self.replace_process(call)
    }

    /// Returns `None` if the kernel should run the program, or refuse to.
    fn prepare_handover(
        &mut self,
        request: Request,
    ) -> Result<Option<std::result::Result<Handover, Obstacle>>> {
        let path = request.full_path()?;
        let is_refused_link = request.flags & libc::AT_SYMLINK_NOFOLLOW != 0 && as_path(&path).is_symlink();
        let has_other_flags = request.flags & !(libc::AT_EMPTY_PATH | libc::AT_SYMLINK_NOFOLLOW) != 0;
        if is_refused_link || has_other_flags || !runtime::is_wanted(ProgramKind::inspect(&path)) {
            return Ok(None);
        }
        let environment = memory::read_texts(request.environment)?;
        if Launch::has_made(&environment) {
            // The program is `scifs exec`, which is starting a runtime itself.
            return Ok(None);
        }
        if !Path::new(OWN_EXECUTABLE).exists() {
            return Ok(Some(Err(Obstacle::NoProc)));
        }
        // Errors can be returned to the program only until the runtime has replaced it.
        memory::read_texts(request.arguments)?;
        match Program::resolve(as_path(&path), loader::open(as_path(&path))?, Vec::new()) {
            Ok(_) => {}
            Err(ResolveError::Failed(errno)) => return Err(errno),
            Err(error) => return Ok(Some(Err(error.into()))),
        }
        let executable = &self.process.executable;
        let name = if as_path(&path) == executable.link { c_string(&executable.path) } else { path.clone() };
        let launch = Launch::new(&path, &name, self.process.library.as_os_str(), environment);
        Ok(Some(launch.map_err(Obstacle::Start).map(|launch| {
            let copies = &mut self.exec_arguments;
            let pointers = [
                copies.text(OWN_EXECUTABLE.as_bytes()),
                request.arguments,
                copies.texts(&launch.environment),
            ];
            Handover { call: Call::new(libc::SYS_execve, &pointers), _file: launch.file }
        })))
    }

    fn replace_process(&self, call: Call) -> Result<usize> {
        // The new program inherits the mask, including the signals that this process never blocks.
        let mask = &raw const self.signals.mask as usize;
        let set_mask =
            Call::new(libc::SYS_rt_sigprocmask, &[libc::SIG_SETMASK as usize, mask, 0, size_of::<u64>()]);
        let result = set_mask.make_interruptibly().and_then(|_| call.make_interruptibly());
        // A signal that has arrived is delivered after the call.
        let _ = cpu::block_signals();
        result
    }
}
