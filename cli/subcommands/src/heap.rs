//! `scifs heap`: inspects, unlocks or compacts a shared heap.

mod java;

use std::fmt::Write;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use indicatif::{ProgressBar, ProgressStyle};
use nix::sys::signal::{SigHandler, Signal, signal};
use scifs_heap::{AbandonedLock, Compaction, Error, Heap, Space, Stat, Usage};
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use scifs_command::text::{bytes, printable};
use scifs_command::{CliError, CommandError, print};
use scifs_control::exit::Exit;

/// The number of names in the text output.
const NAMES_SHOWN_MAX: usize = 10;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show how a heap's memory is used, by space and by node, and the state of its collector
    Stat(Args),
    /// Verify a heap's metadata, its tables and the typed objects that are reachable from them
    ///
    /// Programs may keep running, but collections wait for the check. Exits with status 32 if the heap is
    /// damaged. Memory that a killed process had allocated is not an error. The monitor of a Java object that
    /// it has held is one, until `scifs heap unlock` frees it.
    Check(Args),
    /// Free the monitors of Java objects that dead JVMs hold, and so accept the data under them
    ///
    /// Those JVMs may have been in the middle of a change. Programs may keep running.
    Unlock(Args),
    /// Copy the reachable objects of a typed heap, such as Java's, into a new file that then replaces it
    ///
    /// This returns the memory that scattered objects keep in use. No program may have the heap open, and
    /// those that open it meanwhile wait. The cluster needs room for the copy. A heap with manually allocated
    /// objects is refused. If the command fails or is killed, the heap is unchanged.
    Compact(Args),
}

#[derive(Debug, clap::Args)]
pub struct Args {
    /// A file created by scifs_heap_open; it must be writable, because the command takes the heap's locks
    path: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, thiserror::Error)]
enum HeapError {
    #[error(transparent)]
    Heap(#[from] Error),
    #[error("the heap is damaged, probably by a write outside an object; rebuild it in a new file")]
    Damaged,
    #[error(
        "JVMs have ended while they held these monitors, so the data under them may be inconsistent; rebuild \
         the heap, or accept the data with scifs heap unlock"
    )]
    AbandonedMonitors,
    #[error(
        "{0} pages of the heap are unavailable; if a node is paused or disconnected, let it rejoin; if it \
         has crashed, rebuild the heap in a new file"
    )]
    Unavailable(u64),
    #[error("cannot handle signals: {0}")]
    Signals(std::io::Error),
}

impl CommandError for HeapError {
    fn exit(&self) -> Exit {
        match self {
            Self::Heap(Error::Client(scifs_client::Error::Interrupted)) => Exit::Interrupted,
            Self::Heap(Error::Missing { .. } | Error::NotAHeap { .. }) => Exit::Usage,
            Self::Heap(Error::Client(error)) if !matches!(error, scifs_client::Error::Node { .. }) => {
                Exit::Usage
            }
            _ => Exit::Failed,
        }
    }
}

pub(crate) fn run(command: &Command) -> Result<(), CliError> {
    let (Command::Stat(args) | Command::Check(args) | Command::Unlock(args) | Command::Compact(args)) =
        command;
    report_sigbus();
    if let pages @ 1.. = super::check::unavailable_pages(&args.path) {
        return Err(HeapError::Unavailable(pages).into());
    }
    let open = || Heap::open(&args.path, 0).map_err(HeapError::from);
    match command {
        Command::Stat(_) => {
            let stat = open()?.stat().map_err(HeapError::from)?;
            print(&if args.json { format!("{:#}", json!(stat)) } else { describe(&stat) });
            Ok(())
        }
        Command::Check(_) => Ok(check(&open()?, args.json)?),
        Command::Unlock(_) => Ok(unlock(&open()?, args.json)?),
        Command::Compact(_) => Ok(compact(args)?),
    }
}

/// Makes the process exit with a message if it touches a page that SciFS cannot provide.
#[allow(unsafe_code)]
fn report_sigbus() {
    extern "C" fn on_sigbus(_: libc::c_int) {
        let message = "scifs: cannot access the heap: the cluster is out of memory or has lost a node; see \
                       scifs status\n";
        let _ = rustix::io::write(rustix::stdio::stderr(), message.as_bytes());
        signal_hook::low_level::exit(Exit::Failed.code().into());
    }
    // SAFETY: the handler calls only write and _exit, which are async-signal-safe.
    let _ = unsafe { signal(Signal::SIGBUS, SigHandler::Handler(on_sigbus)) };
}

fn check(heap: &Heap, as_json: bool) -> Result<(), HeapError> {
    let style = ProgressStyle::with_template("checking {bar:30} {percent}%").expect("valid template");
    let bar = ProgressBar::new(1).with_style(style);
    let check = heap.check(|done, total| {
        bar.set_length(total);
        bar.set_position(done);
    });
    bar.finish_and_clear();
    let check = check?;
    let is_intact = check.problems.is_empty();
    let monitors =
        if is_intact { describe_monitors(&heap.abandoned_locks(java::is_java)?) } else { Vec::new() };
    let is_ok = is_intact && monitors.is_empty();
    if as_json {
        let mut output = json!(check);
        output["abandoned_monitors"] = json!(monitors);
        output["ok"] = is_ok.into();
        print(&format!("{output:#}"));
    } else if is_ok {
        let all = check.objects;
        let typed = check.reachable_objects;
        print(&format!(
            "ok: checked {all} allocations, including internal ones, and {typed} reachable typed objects"
        ));
    } else {
        print(&[check.problems, monitors].concat().join("\n"));
    }
    if !is_intact {
        return Err(HeapError::Damaged);
    }
    if is_ok { Ok(()) } else { Err(HeapError::AbandonedMonitors) }
}

fn describe_monitors(locks: &[AbandonedLock<'_>]) -> Vec<String> {
    let describe = |lock: &AbandonedLock<'_>| {
        format!("the abandoned monitor of a {} at {:#x}", printable(java::class_of(lock.of)), lock.address)
    };
    locks.iter().map(describe).collect()
}

fn unlock(heap: &Heap, as_json: bool) -> Result<(), HeapError> {
    let freed = describe_monitors(&heap.free_abandoned_locks(java::is_java)?);
    if as_json {
        print(&format!("{:#}", json!({ "freed_monitors": freed })));
    } else if freed.is_empty() {
        print("no monitor is abandoned");
    } else {
        for monitor in freed {
            print(&format!("freed {monitor}"));
        }
    }
    Ok(())
}

fn compact(args: &Args) -> Result<(), HeapError> {
    let style = ProgressStyle::with_template("compacting {bar:30} {percent}%").expect("valid template");
    let bar = ProgressBar::new(1).with_style(style);
    bar.tick();
    // The first signal lets the compaction remove its copy. The second ends the process.
    let is_interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        let status = Exit::Interrupted.code().into();
        flag::register_conditional_shutdown(signal, status, Arc::clone(&is_interrupted))
            .and_then(|_| flag::register(signal, Arc::clone(&is_interrupted)))
            .map_err(HeapError::Signals)?;
    }
    let compaction = Heap::compact(&args.path, &java::Java, |done, total| {
        bar.set_length(total);
        bar.set_position(done);
        if is_interrupted.load(Ordering::Relaxed) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });
    bar.finish_and_clear();
    let compaction = compaction?;
    if args.json {
        print(&format!("{:#}", json!(compaction)));
    } else {
        let Compaction { before, after } = compaction;
        print(&format!(
            "kept {} of {} objects, which use {}; the heap reserves {} instead of {}",
            after.objects,
            before.objects,
            bytes(after.used_bytes),
            bytes(after.reserved_bytes),
            bytes(before.reserved_bytes)
        ));
    }
    Ok(())
}

fn describe(stat: &Stat) -> String {
    let [size, capacity, chunk] = [stat.size_bytes, stat.capacity_bytes, stat.chunk_bytes].map(bytes);
    let mut text =
        format!("heap of {size} at {}: {capacity} for objects, in chunks of {chunk}\n\n", stat.address);
    // Writing to a String cannot fail.
    let _ = writeln!(text, "{:<14}{:>12}{:>12}{:>12}", "", "OBJECTS", "USED", "RESERVED");
    let mut row = |name: &str, usage: &Usage| {
        let used = bytes(usage.used_bytes);
        let reserved = bytes(usage.reserved_bytes);
        let _ = writeln!(text, "{name:<14}{:>12}{used:>12}{reserved:>12}", usage.objects);
    };
    for (space, usage) in stat.spaces.iter().filter(|(_, usage)| usage.reserved_bytes > 0) {
        match space {
            Space::Manual => row("manual", usage),
            Space::Mutable => row("mutable", usage),
            Space::ReadOnly => row("read-only", usage),
            Space::Internal => {}
            _ => row("pointer-free", usage),
        }
    }
    row("total", &stat.total);
    for (node, usage) in stat.nodes.iter() {
        row(&format!("  node {node}"), usage);
    }
    let shown: Vec<_> = stat.names.iter().take(NAMES_SHOWN_MAX).map(|name| format!(" {name:?}")).collect();
    let more = if stat.names.len() > shown.len() { " ..." } else { "" };
    let _ = writeln!(text, "\nnames: {}{}{more}", stat.names.len(), shown.concat());
    let _ = writeln!(text, "types: {}, interned objects: {}", stat.types, stat.interned);
    let _ = write!(
        text,
        "collector: {:?}, {} processes, {} cycles",
        stat.phase, stat.collectors, stat.collections
    );
    if stat.collections > 0 {
        let [live, freed] = [stat.last_collection.live_bytes, stat.last_collection.freed_bytes].map(bytes);
        let _ = write!(text, "; the last kept {live} and freed {freed}");
    }
    text
}
