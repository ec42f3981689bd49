//! The process of a rank of `scifs omp`. See `spread/DESIGN.md`.
//!
//! Rank 0 loads the program into shared memory, and stands between its threads and the kernel. The other
//! ranks only execute instructions. This executable has its own libc and its own memory, of which the program
//! knows nothing.
//!
//! Each module uses only those after it: `thread`, `placement`, `profile`, `ledger`, `peers`, `remote`,
//! `clocks`, `mailbox`, `loader`, `space`, `elf`, `signals`, `calls`, `procfs`, `cpu`, `memory`,
//! `report`.

// Rust's own start-up code would change the signal actions and descriptors that the program inherits.
#![cfg_attr(not(test), no_main)]

mod calls;
mod clocks;
mod cpu;
mod elf;
mod ledger;
mod loader;
mod mailbox;
mod memory;
mod peers;
mod placement;
mod procfs;
mod profile;
mod remote;
mod report;
mod signals;
mod space;
mod thread;

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use scifs_omp_abi::{LOCAL_GATE, SETTINGS_VARIABLE, Settings};

use crate::loader::Program;
use crate::peers::Peers;
use crate::placement::Placer;
use crate::remote::Description;
use crate::report::OrFail;
use crate::space::Space;
use crate::thread::{Process, Thread};

/// Locks a mutex of the standard library, whose state, unlike that of parking_lot, survives a fork. A panic
/// ends the process, so poison never matters.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[allow(unsafe_code)]
#[cfg_attr(not(test), unsafe(export_name = "main"))]
#[cfg_attr(test, allow(dead_code))]
extern "C" fn start() -> i32 {
    let text = std::env::var(SETTINGS_VARIABLE).unwrap_or_default();
    let Ok(settings) = serde_json::from_str::<Settings>(&text) else {
        eprintln!("this program is a part of SciFS; see `scifs omp --help`");
        return 1;
    };
    make_room(&settings);
    report::open(settings.report);
    let name = settings.options.program.file_name().unwrap_or_default();
    rustix::thread::set_name(&CString::new(name.as_bytes()).unwrap_or_default()).or_fail("name the process");
    let description = Description::of_this_rank(&settings);
    memory::map(&settings.memory);
    if settings.rank == 0 {
        let program = Program::resolve(&settings.options.program, std::env::args_os().collect())
            .or_fail(&format!("run {}", settings.options.program.display()));
        run_program(settings, &program, &description)
    } else {
        remote::serve(settings.rank, &description)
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

fn run_program(settings: Settings, program: &Program, description: &Description) -> ! {
    let actions = signals::Actions::inherit();
    let mask = cpu::take_over(true);
    // The first barrier opens a descriptor, which may be impossible once the program runs.
    remote::barrier(1, u64::MAX).or_fail("reach the node");
    let peers = Peers::new(settings.size);
    let mut space = Space::new(&settings.options.library);
    if settings.is_successor {
        memory::shared().forget_program();
    } else {
        let machine = &memory::board().machine;
        let cluster = rustix::fs::statvfs(&settings.memory).or_fail("query the cluster's memory");
        machine.memory_bytes.store((cluster.f_blocks * cluster.f_frsize) as usize, SeqCst);
        machine.heap_bytes.store(memory::shared().window().len() / 2, SeqCst);
        machine.home_cpus.store(remote::usable_cpus(), SeqCst);
        for (slot, threads) in machine.threads.iter().zip(peers.compare(description)) {
            slot.store(threads, SeqCst);
        }
    }
    if settings.options.prints_profile || settings.options.profile_json.is_some() {
        memory::board().sites.start_recording();
    }
    let context = program.load(&mut space, &settings.options.library).or_fail("load the program");
    let process: &'static Process = Box::leak(Box::new(Process {
        executable: program.path.clone(),
        cpus: rustix::thread::sched_getaffinity(None).ok(),
        placer: Mutex::new(Placer::new(&settings)),
        space: Mutex::new(space),
        peers,
        main_thread: signals::MainThread::default(),
        settings,
    }));
    // libc installs a signal handler with its first thread, which must not replace one of the program's.
    std::thread::spawn(|| placement::watch(&process.placer, &process.peers, &process.space));
    Thread::run_first(process, context, actions, mask)
}
