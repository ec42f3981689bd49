//! execve(2). The job continues with the new program, so that a script can prepare for it.

use std::ffi::OsStr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;

use rustix::io::{Errno, FdFlags, Result, fcntl_setfd};
use rustix::process::Resource;
use scifs_client::runtime;
use scifs_client::sys::duplicate_at_high_number;
use scifs_spread_abi::{Legacy, SETTINGS_VARIABLE, Settings};

use super::Thread;
use crate::calls::Copies;
use crate::cpu::{self, Call};
use crate::loader::{self, KernelOnly, OWN_EXECUTABLE, Program, ResolveError};
use crate::{memory, procfs, report};

impl Thread {
    pub(super) fn execute(&mut self, path: usize, arguments: usize, environment: usize) -> Result<usize> {
        let path = memory::read_text(path)?;
        let name = Path::new(OsStr::from_bytes(path.as_bytes()));
        let path = if procfs::names(&path, "exe") { &self.process.executable.link } else { name };
        let arguments = memory::read_texts(arguments)?;
        let environment = memory::read_texts(environment)?;
        if self.seat.is_some() {
            self.process.moves.release();
            memory::budget::close_account();
        }
        let Some(file) = self.open_for_runtime(path)? else {
            return self.replace_process(path, &arguments, &environment);
        };
        let is_first = self.seat.is_some() && self.process.settings.is_first_process();
        let mut settings = Settings {
            report: is_first.then(|| report::LAUNCHER.number()),
            stack_limit: None,
            program_file: Some(file.as_raw_fd()),
            legacy: Legacy {
                private_files: self.scout.private_files_after_exec(),
                uses_record_locks: memory::image::USES_RECORD_LOCKS.load(SeqCst),
            },
            ..self.process.settings.clone()
        };
        settings.options.program = name.into();
        let json = serde_json::to_string(&settings).map_err(|_| Errno::ILSEQ)?;
        let mut environment: Vec<_> = environment.into_iter().map(runtime::hide).collect();
        environment.insert(0, format!("{SETTINGS_VARIABLE}={json}").into_bytes());
        let inherited = Vec::from_iter(self.process.job_descriptors().chain(settings.report));
        let set_flags = |flags: i32| {
            for descriptor in inherited.iter().copied() {
                Call::new(libc::SYS_fcntl, &[descriptor as usize, libc::F_SETFD as usize, flags as usize])
                    .make()?;
            }
            Ok(())
        };
        set_flags(0)?;
        let result = self.replace_process(Path::new(OWN_EXECUTABLE), &arguments, &environment);
        set_flags(libc::FD_CLOEXEC).and(result)
    }

    /// Returns a descriptor of a program that survives execve(2), or `None` if the kernel should run it.
    fn open_for_runtime(&self, program: &Path) -> Result<Option<OwnedFd>> {
        let process = self.process;
        let is_child = self.is_child();
        if process.is_retired() {
            return Ok(None);
        }
        let stays = |reason: &dyn std::fmt::Display| {
            report::warn(&format!("a program runs without the other ranks: {reason}"));
            Ok(None)
        };
        if !Path::new(OWN_EXECUTABLE).exists() {
            return stays(&"/proc is not mounted");
        }
        let Ok(file) = duplicate_at_high_number(loader::open(program)?.as_fd()) else {
            return stays(&"`ulimit -n` is too low");
        };
        match Program::resolve(program, file.try_clone().map_err(|_| Errno::MFILE)?, Vec::new()) {
            Ok(_) => {}
            Err(ResolveError::Failed(errno)) => return Err(errno),
            // A shell tries a script without #! in this way. Scripts also call tools such as sudo.
            Err(ResolveError::KernelOnly { reason, .. })
                if is_child || reason == KernelOnly::UnknownFormat =>
            {
                return Ok(None);
            }
            Err(error) => return stays(&error),
        }
        if memory::has_low_limit(Resource::Fsize) || memory::has_low_limit(Resource::As) {
            return stays(&"`ulimit -f` or `ulimit -v` is too low");
        }
        fcntl_setfd(&file, FdFlags::empty())?;
        Ok(Some(file))
    }

    fn replace_process(
        &mut self,
        path: &Path,
        arguments: &[Vec<u8>],
        environment: &[Vec<u8>],
    ) -> Result<usize> {
        // Another thread must not take the process away now. The child of a vfork has its parent's pass.
        let _residence = self.seat.is_some().then(|| self.process.moves.reside());
        let image = if self.seat.is_some() { memory::image::current() } else { None };
        let copies = &mut self.exec_arguments;
        *copies = Copies::default();
        let pointers =
            [copies.text(path.as_os_str().as_bytes()), copies.texts(arguments), copies.texts(environment)];
        // The new program inherits the mask, including the signals that this process never blocks.
        let mask = &raw const self.signals.mask as usize;
        Call::new(libc::SYS_rt_sigprocmask, &[libc::SIG_SETMASK as usize, mask, 0, 8])
            .make_interruptibly()?;
        if let Some(image) = &image {
            image.pass.unsubscribe();
        }
        let result = Call::new(libc::SYS_execve, &pointers).make_interruptibly();
        if let Some(image) = &image {
            image.pass.subscribe();
        }
        let _ = cpu::block_signals();
        result
    }
}
