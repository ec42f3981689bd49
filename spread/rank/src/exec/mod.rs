//! The runtime of `scifs exec`, for programs that do not call glibc. See `docs/internals/fast-path.md`.
//!
//! This executable does call glibc, and has the library of `scifs exec` preloaded. It runs the program, and turns
//! the system calls that concern mappings into calls of that library. The program's memory never leaves this
//! machine, so the kernel gets all other calls as they are, unless they concern state that the two must share.

mod debugger;
mod execute;
mod mappings;
mod spawn;
mod thread;

use std::ffi::CString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use rustix::io::{Errno, FdFlags};
use scifs_client::runtime::{self, Target};
use scifs_spread_abi::PAGE_BYTES;

use crate::calls::Copies;
use crate::cpu::{self, Call, Unfit};
use crate::loader::{Executable, Loaded, OWN_EXECUTABLE, Program, ResolveError};
use crate::report::{self, OrFail};
use crate::role::Role;
use crate::signals::{Actions, Signals};
use mappings::Break;
use thread::Thread;

/// The first thread keeps this much of its stack for this executable's code. The program has the rest, which thus
/// grows and overflows as usual.
const OWN_STACK_BYTES: usize = 256 << 10;
/// The exit code of `scifs exec` for a program that cannot be executed.
const CANNOT_RUN: i32 = 2;

/// What the program's threads share.
#[derive(Debug)]
struct Process {
    executable: Executable,
    /// The path of `libscifs_preload.so`.
    library: PathBuf,
    program_break: Mutex<Break>,
}

/// Why a program has to run without this runtime. Each text completes the words "on the slow path, since ...".
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(transparent)]
    Machine(#[from] Unfit),
    #[error("/proc is not mounted")]
    NoProc,
    #[error("{0} cannot be preloaded; make it readable for this user")]
    NoLibrary(PathBuf),
    #[error(transparent)]
    Program(#[from] ResolveError),
    #[error("scifs cannot load it ({0}); raise `ulimit -s` and `ulimit -v`")]
    Load(Errno),
    #[error("scifs-spread-rank cannot be started: {0}")]
    Start(Errno),
}

pub(crate) fn run(target: Target) -> ! {
    Role::Exec.assume();
    report::open(None);
    let program = resolve(&target).unwrap_or_else(|obstacle| run_plainly(&target.name, &obstacle));
    let stack_end = (&raw const target as usize - OWN_STACK_BYTES).next_multiple_of(PAGE_BYTES);
    let Loaded { context, modules } = program
        .load_anywhere(stack_end)
        .unwrap_or_else(|errno| run_plainly(&target.name, &Obstacle::Load(errno)));
    debugger::announce(modules);
    let name = c_string(target.name.file_name().unwrap_or_default().as_ref());
    rustix::thread::set_name(&name).or_fail("name the process");
    let process = Process {
        executable: program.into_executable(),
        library: target.library,
        program_break: Mutex::new(Break::new()),
    };
    let actions = Actions::inherit();
    let signals = Signals::new(actions, cpu::take_over(0));
    let mut thread = Thread::new(Box::leak(Box::new(process)), context, signals);
    thread.cpu.attach();
    thread.live();
    unreachable!("the first thread does not return")
}

fn resolve(target: &Target) -> Result<Program, Obstacle> {
    let file = report::inherit(target.file);
    rustix::io::fcntl_setfd(&file, FdFlags::CLOEXEC).or_fail("inherit the program's file");
    cpu::check_machine()?;
    if !Path::new(OWN_EXECUTABLE).exists() {
        return Err(Obstacle::NoProc);
    }
    if !mappings::is_library_loaded() {
        return Err(Obstacle::NoLibrary(target.library.clone()));
    }
    Ok(Program::resolve(&target.name, file, std::env::args_os().collect())?)
}

/// Leaves the program to the kernel.
fn run_plainly(name: &Path, obstacle: &Obstacle) -> ! {
    // The kernel is about to give the same reason.
    if !matches!(obstacle, Obstacle::Program(ResolveError::Failed(_))) {
        runtime::warn_of_slow_path(name, obstacle);
    }
    let arguments: Vec<_> = std::env::args_os().map(OsStringExt::into_vec).collect();
    let mut copies = Copies::default();
    let pointers = [
        copies.text(name.as_os_str().as_bytes()),
        copies.texts(&arguments),
        copies.texts(&runtime::program_environment()),
    ];
    let errno = Call::new(libc::SYS_execve, &pointers).make().expect_err("execve returns only on failure");
    report::say(&format!("cannot run {}: {errno}", name.display()));
    std::process::exit(CANNOT_RUN)
}

/// Converts a path that has come from the kernel, and so contains no NUL.
fn c_string(path: &Path) -> CString {
    CString::new(path.as_os_str().as_bytes()).unwrap_or_default()
}
