//! The processes of the ranks of `scifs spread`. See `spread/DESIGN.md`.
//!
//! Rank 0 loads the program, and stands between its threads and the kernel. The other
//! ranks only execute instructions. This executable has its own libc and its own memory, of which the program
//! knows nothing. It is also the runtime in which `scifs exec` runs programs that bypass glibc.
//!
//! | Layer | Modules |
//! |---|---|
//! | `scifs exec` | `exec` |
//! | Rank 0 | `thread`, `process`, `moves`, `job`, `curfew`, `placement`, `profile`, `peer`, `peers`, `meetings`, `signals` |
//! | Other ranks | `listener`, `broker`, `remote` |
//! | Between ranks | `wire`, `link`, `futex`, `processors`, `foresight` |
//! | The program's kernel | `loader`, `space`, `elf`, `calls`, `procfs`, `robust`, `cpus`, `vdso` |
//! | Any rank | `runners`, `samples`, `cpu`, `clocks`, `memory`, `report`, `role` |

// Rust's own start-up code would change the signal actions and descriptors that the program inherits.
#![cfg_attr(not(test), no_main)]

mod broker;
mod calls;
mod clocks;
mod cpu;
mod cpus;
mod curfew;
mod elf;
mod exec;
mod foresight;
mod futex;
mod job;
mod link;
mod listener;
mod loader;
mod meetings;
mod memory;
mod moves;
mod peer;
mod peers;
mod placement;
mod process;
mod processors;
mod procfs;
mod profile;
mod remote;
mod report;
mod robust;
mod role;
mod runners;
mod samples;
mod signals;
mod space;
mod thread;
mod vdso;
mod wire;

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use scifs_spread_abi::{LOCAL_GATE, SETTINGS_VARIABLE, Settings};

use crate::loader::Program;
use crate::process::Process;
use crate::report::OrFail;
use crate::runners::Runner;
use crate::signals::{Actions, Signals};
use crate::space::Space;
use crate::thread::Thread;

/// Locks a mutex of the standard library, whose state, unlike that of parking_lot, survives a fork. A panic
/// ends the process, so poison never matters.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[allow(unsafe_code)]
#[cfg_attr(not(test), unsafe(export_name = "main"))]
#[cfg_attr(test, allow(dead_code))]
extern "C" fn start() -> i32 {
    if let Some(target) = scifs_client::runtime::Target::inherited() {
        use_one_arena();
        exec::run(target);
    }
    let text = std::env::var(SETTINGS_VARIABLE).unwrap_or_default();
    let Ok(settings) = serde_json::from_str::<Settings>(&text) else {
        eprintln!("this program is a part of SciFS; see `scifs spread --help`");
        return 1;
    };
    make_room(&settings);
    keep_buffers();
    report::open(settings.report);
    runners::IS_PROFILING.store(settings.options.is_profiling(), SeqCst);
    rustix::thread::set_name(&process_name(&settings)).or_fail("name the process");
    if settings.rank == 0 { run_program(settings) } else { listener::serve(&settings) }
}

/// Returns the name that the kernel would give the program's process.
fn process_name(settings: &Settings) -> CString {
    CString::new(settings.options.program.file_name().unwrap_or_default().as_bytes()).unwrap_or_default()
}

/// Keeps this executable's malloc from reserving 64 MiB of addresses for each thread, which count against the
/// program's `ulimit -v`.
#[allow(unsafe_code)]
fn use_one_arena() {
    // SAFETY: the call takes no pointers.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
}

/// Keeps this executable's malloc from returning the buffers of each message to the kernel, which would make the
/// next message fault them in again.
#[allow(unsafe_code)]
fn keep_buffers() {
    const KEPT_BYTES: i32 = 8 << 20;
    // SAFETY: the calls take no pointers.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, KEPT_BYTES / 2);
        libc::mallopt(libc::M_TRIM_THRESHOLD, KEPT_BYTES);
    }
}

/// Starts this process again if its libraries lie among the program's addresses, as they do after
/// `ulimit -s unlimited`.
fn make_room(settings: &Settings) {
    const USUAL_STACK_BYTES: u64 = 8 << 20;
    let limit = getrlimit(Resource::Stack);
    let set_limit = |bytes| {
        setrlimit(Resource::Stack, Rlimit { current: Some(bytes), ..limit }).or_fail("limit the stack")
    };
    let has_room = libc::getpid as *const () as usize > LOCAL_GATE + (1 << 40);
    match (has_room, settings.stack_limit) {
        (true, None) => {}
        (true, Some(bytes)) => set_limit(bytes),
        (false, None) => {
            set_limit(USUAL_STACK_BYTES);
            let settings =
                Settings { stack_limit: Some(limit.current.unwrap_or(u64::MAX)), ..settings.clone() };
            let mut arguments = std::env::args_os();
            let mut command = Command::new(loader::OWN_EXECUTABLE);
            command.arg0(arguments.next().unwrap_or_default()).args(arguments);
            Err(command.env(SETTINGS_VARIABLE, serde_json::json!(settings).to_string()).exec())
                .or_fail("start again")
        }
        (false, Some(_)) => {
            report::fail("the legacy layout of addresses is in use; set vm.legacy_va_layout=0")
        }
    }
}

fn run_program(mut settings: Settings) -> ! {
    let name = &settings.options.program;
    let operation = format!("run {}", name.display());
    let file = settings.program_file.map_or_else(|| loader::open(name).or_fail(&operation), report::inherit);
    let program = Program::resolve(name, file, std::env::args_os().collect()).or_fail(&operation);
    let actions = Actions::inherit();
    let signals = Signals::new(actions, cpu::take_over(0));
    vdso::map();
    let runner = Runner::new();
    runner.cpu.attach();
    memory::image::USES_RECORD_LOCKS.store(settings.legacy.uses_record_locks, SeqCst);
    let peers = process::map_memory(&mut settings);
    let mut space = Space::new(&program.link(), &settings.options.library);
    let context = program.load(&mut space, &settings.options.library).or_fail("load the program");
    let process = Process::new(settings, program.into_executable(), space, peers);
    Thread::run_first(Box::leak(Box::new(process)), runner, context, signals)
}
