//! New threads, child processes and execve(2).

#![allow(unsafe_code)]

use std::ffi::{OsStr, c_int, c_void};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use rustix::io::{Errno, Result};
use scifs_omp_abi::{SETTINGS_VARIABLE, Settings};

use super::{Process, Thread};
use crate::calls::Copies;
use crate::cpu::{self, Call, Cpu};
use crate::elf::Elf;
use crate::loader::{KernelOnly, OWN_EXECUTABLE, Program, ResolveError};
use crate::report::{self, OrFail};
use crate::{lock, memory, procfs};

/// The flags of clone(2) for a thread and for vfork(2), and those that any kind of child may have.
const THREAD: i32 = libc::CLONE_VM
    | libc::CLONE_FS
    | libc::CLONE_FILES
    | libc::CLONE_SIGHAND
    | libc::CLONE_THREAD
    | libc::CLONE_SYSVSEM;
const VFORK: i32 = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
const OPTIONAL: i32 = libc::CLONE_SETTLS
    | libc::CLONE_PARENT_SETTID
    | libc::CLONE_CHILD_SETTID
    | libc::CLONE_CHILD_CLEARTID
    | libc::CLONE_DETACHED;
/// The stack on which this process's own code runs for a thread or a child.
const STACK_BYTES: usize = 512 << 10;

fn check(result: c_int) -> Result<usize> {
    usize::try_from(result)
        .map_err(|_| Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::AGAIN))
}

impl Thread {
    pub(super) fn clone(&mut self, arguments: [usize; 6]) -> Result<usize> {
        let [flags, stack, parent_word, child_word, thread_pointer, _] = arguments;
        let flags = flags as i32;
        let if_set = |flag, address| if flags & flag == 0 { 0 } else { address };
        let kind = flags & !OPTIONAL;
        let signals =
            if kind == THREAD { self.signals.for_new_thread() } else { self.signals.for_new_process() };
        let mut child =
            Self::new(self.process, self.is_in_job && kind == THREAD, self.context.clone(), signals);
        child.context.finish_call(Ok(0));
        child.tid_address = if_set(libc::CLONE_CHILD_CLEARTID, child_word);
        if stack != 0 {
            child.context.registers.rsp = stack;
        }
        if flags & libc::CLONE_SETTLS != 0 {
            child.context.thread_pointer = thread_pointer;
        }
        let parent_word = if_set(libc::CLONE_PARENT_SETTID, parent_word);
        let child_word = if_set(libc::CLONE_CHILD_SETTID, child_word);
        match kind {
            THREAD => child.start([parent_word, child_word]),
            VFORK if flags == VFORK => child.run_while_parent_waits(),
            libc::SIGCHLD => {
                let id = self.fork()?;
                if id == 0 {
                    // The kernel keeps using the old signal stack until the thread next enters the program.
                    std::mem::swap(&mut self.cpu, &mut child.cpu);
                    *self = child;
                    memory::write_optional(child_word, &cpu::thread_id())?;
                } else {
                    memory::write_optional(parent_word, &(id as u32))?;
                }
                Ok(id)
            }
            _ => report::fail(format!(
                "clone with the flags {flags:#x} is not supported; use fork or pthread_create"
            )),
        }
    }

    /// Starts a thread, which first stores its ID in two words unless their addresses are null.
    fn start(self, words: [usize; 2]) -> Result<usize> {
        let (sender, receiver) = mpsc::channel();
        let body = move || {
            let id = cpu::thread_id();
            for word in words {
                memory::write_optional(word, &id).or_fail("store the ID of a thread");
            }
            sender.send(id as usize).or_fail("report a new thread");
            self.live();
        };
        std::thread::Builder::new().stack_size(STACK_BYTES).spawn(body).map_err(|_| Errno::AGAIN)?;
        receiver.recv().map_err(|_| Errno::AGAIN)
    }

    /// Runs a child that shares the memory until it calls execve(2) or exits.
    fn run_while_parent_waits(mut self) -> Result<usize> {
        extern "C" fn run(child: *mut c_void) -> c_int {
            // SAFETY: the owner of the value is suspended.
            unsafe { &mut *child.cast::<Thread>() }.run() as c_int
        }
        let mut stack = Vec::<u128>::with_capacity(STACK_BYTES / size_of::<u128>());
        let top = stack.spare_capacity_mut().as_mut_ptr_range().end;
        // SAFETY: the child has its own stack, and takes this thread's place in every other respect.
        check(unsafe { libc::clone(run, top.cast(), VFORK, (&raw mut self).cast()) })
    }

    /// Shared pages cannot be copied on write, so the child gets a copy of all of them at once.
    fn fork(&self) -> Result<usize> {
        let mut space = lock(&self.process.space);
        // The other threads stop until the space is unlocked.
        let mut runners = cpu::runners();
        runners.kick();
        if self.is_in_job {
            self.process.peers.kick();
        }
        let snapshots = memory::shared().snapshot().unwrap_or_else(|errno| {
            report::fail(format!(
                "fork cannot copy the program's memory to the machine of rank 0: {errno}; use posix_spawn \
                 or system"
            ))
        });
        // SAFETY: this thread holds the locks that the child needs, apart from those that libc handles.
        let id = check(unsafe { libc::fork() })?;
        if id == 0 {
            report::leave_job();
            memory::shared().replace_by(snapshots);
            memory::board().placement.set_distributed(false);
            space.protect_again();
            runners.clear();
            runners.check_in();
            Cpu::intercept();
        }
        Ok(id)
    }

    /// Calls execve(2). The job continues with the new program, so that a script can prepare for it. A
    /// child's new program is an ordinary process.
    pub(super) fn execute(&mut self, path: usize, arguments: usize, environment: usize) -> Result<usize> {
        let call = self.prepare_execution(path, arguments, environment)?;
        let set_flags = |flags: i32| {
            Call::new(
                libc::SYS_fcntl,
                &[report::LAUNCHER.number() as usize, libc::F_SETFD as usize, flags as usize],
            )
            .make()
        };
        if !self.is_in_job || self.process.peers.were_used() {
            return call.make_interruptibly(self.signals.mask);
        }
        set_flags(0)?;
        let result = call.make_interruptibly(self.signals.mask);
        set_flags(libc::FD_CLOEXEC).and(result)
    }

    fn prepare_execution(&mut self, path: usize, arguments: usize, environment: usize) -> Result<Call> {
        let Process { executable, peers, settings, .. } = self.process;
        let path = memory::read_text(path)?;
        let mut path = if procfs::names(&path, "exe") {
            executable
        } else {
            Path::new(OsStr::from_bytes(path.as_bytes()))
        };
        let mut environment = read_texts(environment)?;
        if self.is_in_job {
            match Program::resolve(path, Vec::new()) {
                Ok(_) => {}
                Err(ResolveError::Failed(errno)) => return Err(errno),
                Err(ResolveError::KernelOnly { reason: KernelOnly::UnknownFormat, .. }) => {
                    return Err(Errno::NOEXEC);
                }
                Err(error) => report::fail(error),
            }
            if peers.were_used() {
                report::warn(
                    "the program calls exec after it has used the other ranks, so the new one runs without \
                     them",
                );
            } else {
                environment.insert(0, self.settings_for(path.into())?);
                path = Path::new(OWN_EXECUTABLE);
            }
        } else if settings.size > 1
            && !peers.were_used()
            && Elf::open(path).is_some_and(|elf| elf.has_regions())
        {
            report::warn(&format!(
                "{} runs on one machine, because it is a child process; pass it to `scifs omp` itself, or \
                 let the script start it with `exec`",
                path.display()
            ));
        }
        let copies = &mut self.exec_arguments;
        *copies = Copies::default();
        let arguments = [
            copies.text(path.as_os_str().as_bytes()),
            copies.texts(&read_texts(arguments)?),
            copies.texts(&environment),
        ];
        Ok(Call::new(libc::SYS_execve, &arguments))
    }

    /// Returns the entry of the environment with which this executable runs another program.
    fn settings_for(&self, program: PathBuf) -> Result<Vec<u8>> {
        let report = report::LAUNCHER.number();
        let mut settings =
            Settings { report, is_successor: true, stack_limit: None, ..self.process.settings.clone() };
        settings.options.program = program;
        let json = serde_json::to_string(&settings).map_err(|_| Errno::ILSEQ)?;
        Ok(format!("{SETTINGS_VARIABLE}={json}").into_bytes())
    }
}

/// Reads a list of strings that ends with a null pointer.
fn read_texts(mut address: usize) -> Result<Vec<Vec<u8>>> {
    let mut texts = Vec::new();
    while let Some(text @ 1..) = memory::read_optional::<usize>(address)? {
        texts.push(memory::read_text(text)?.into_bytes());
        address += size_of::<usize>();
    }
    Ok(texts)
}
