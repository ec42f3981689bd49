//! `scifs-bench`: measures SciFS against baselines, minimal programs that do the same work.

mod apps;
mod cluster;
mod comparison;
mod durability;
mod fabric;
mod heap;
mod mapped;
mod membership;
mod memory;
mod mode;
mod mount;
mod nbd;
mod report;
mod sweep;
mod vm;
mod wire;
mod worker;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[derive(Debug, Parser)]
#[command(name = "scifs-bench", about = "Compares SciFS with minimal programs that do the same work")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Compare whole programs with the same programs on tmpfs: time, faults, messages and bytes.
    Apps(apps::Options),
    /// Compare a fabric with raw sockets or raw verbs: latency and throughput.
    Fabric(fabric::Options),
    /// Compare the FUSE path with a minimal FUSE file system: faults, migrations, locks, reads and writes.
    Mount(mount::Options),
    /// Compare the fast path with a minimal userfaultfd program: faults, migrations and upgrades.
    Vm(vm::Options),
    /// Measure the longest stall of unrelated I/O while an empty node joins and leaves.
    Membership(membership::Options),
    /// Compare a working set of three times the memory of a node with tmpfs.
    Memory(memory::Options),
    /// Compare the mutex and the shared heap with glibc, and measure collector pauses.
    Heap(heap::Options),
    /// Compare replicas with a single copy and checkpoints with dd, and measure the pauses of a writer.
    Durability(durability::Options),
    /// Compare scifs nbd with the memory plugin of nbdkit: reads and writes of resident pages.
    Nbd(nbd::Options),
    /// Internal: a mutator of the heap benchmark.
    #[command(hide = true, name = heap::pauses::COMMAND)]
    HeapWorker(heap::pauses::Options),
    /// Internal: the server of the fabric benchmark.
    #[command(hide = true)]
    Serve(fabric::ServeOptions),
    /// Internal: a worker of the mount benchmark.
    #[command(hide = true, name = mount::COMMAND)]
    MountWorker(mount::WorkerOptions),
    /// Internal: a worker of the vm benchmark.
    #[command(hide = true, name = vm::COMMAND)]
    VmWorker(vm::WorkerOptions),
    /// Internal: the worker that manages the SciFS cluster.
    #[command(hide = true)]
    Cluster(cluster::Options),
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Apps(#[from] apps::AppsError),
    #[error(transparent)]
    Fabric(#[from] fabric::BenchError),
    #[error(transparent)]
    Mount(#[from] mount::MountBenchError),
    #[error(transparent)]
    Cluster(#[from] cluster::ClusterError),
    #[error(transparent)]
    Vm(#[from] vm::VmBenchError),
    #[error(transparent)]
    Membership(#[from] membership::MembershipError),
    #[error(transparent)]
    Heap(#[from] heap::HeapBenchError),
    #[error(transparent)]
    Durability(#[from] durability::DurabilityError),
    #[error(transparent)]
    Nbd(#[from] nbd::NbdBenchError),
}

fn main() -> ExitCode {
    match run(&Arguments::parse().command) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("scifs-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: &Command) -> Result<ExitCode, Error> {
    Ok(match command {
        Command::Apps(options) => apps::compare(options)?,
        Command::Fabric(options) => fabric::compare(options)?,
        Command::Mount(options) => mount::compare(options)?,
        Command::Serve(options) => fabric::serve(options)?,
        Command::MountWorker(options) => mount::worker(options)?,
        Command::Vm(options) => vm::compare(options)?,
        Command::Membership(options) => membership::compare(options)?,
        Command::Memory(options) => memory::compare(options)?,
        Command::Heap(options) => heap::compare(options)?,
        Command::Durability(options) => durability::compare(options)?,
        Command::Nbd(options) => nbd::compare(options)?,
        Command::HeapWorker(options) => heap::pauses::run_worker(options)?,
        Command::VmWorker(options) => vm::worker(options)?,
        Command::Cluster(options) => {
            cluster::run_worker(options)?;
            ExitCode::SUCCESS
        }
    })
}
