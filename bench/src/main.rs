//! `scifs-bench`: measures SciFS against baselines, such as raw sockets, tmpfs and MPI, in the same run.

mod andrew;
mod apps;
mod comparison;
mod counters;
mod durability;
mod error;
mod events;
mod fabric;
mod files;
mod heap;
mod measurement;
mod membership;
mod memory;
mod nbd;
mod pages;
mod papers;
mod report;
mod restart;
mod testbed;
mod worker;
mod working_set;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::error::BenchError;

#[derive(Debug, Parser)]
#[command(
    name = "scifs-bench",
    about = "Compares SciFS with raw sockets, raw verbs, tmpfs and other systems"
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Compare whole programs with the same programs on tmpfs: time, faults, messages and bytes.
    Apps(apps::Options),
    /// Measure the speed-up of whole programs on 1 to 16 nodes, beside that on tmpfs.
    Scale(apps::scale::Options),
    /// Compare a fabric with raw sockets or raw verbs: latency and throughput.
    Fabric(fabric::Options),
    /// Compare faults and bulk transfers on each access path with the bare network and tmpfs.
    Pages(pages::Options),
    /// Compare tar, ls, git and warm reads with bindfs over tmpfs, and a busy directory with cache=off.
    Files(files::Options),
    /// Compare the Andrew benchmark on one to four nodes with a local directory.
    Andrew(andrew::Options),
    /// Repeat the experiments of Kaffemik, MemX, Khazana, Libra and Plurix, beside their published results.
    Papers(papers::Options),
    /// Measure the longest stall of unrelated I/O while an empty node joins and leaves, and the time to join.
    Membership(membership::Options),
    /// Compare a working set of three times the memory of a node with tmpfs.
    WorkingSet(working_set::Options),
    /// Compare real programs that have a part of their memory on another host with local memory and swap.
    Memory(memory::Options),
    /// Compare the mutex and the shared heap with glibc, and measure collector pauses.
    Heap(heap::Options),
    /// Compare transactions with the mutex, the reader-writer lock and msync.
    Transactions(heap::Options),
    /// Compare messages with Redis publish and subscribe, and the example directory service with LMDB.
    Events(heap::Options),
    /// Compare replicas with a single copy and checkpoints with dd, and measure the pauses of a writer.
    Durability(durability::Options),
    /// Measure the checkpoint of a job, and its restart after the failure of a node.
    Restart(restart::Options),
    /// Compare scifs nbd with the memory plugin of nbdkit: reads and writes of resident pages.
    Nbd(nbd::Options),
    /// Internal: a mutator of the heap benchmark.
    #[command(hide = true, name = heap::pauses::COMMAND)]
    HeapWorker(heap::pauses::Options),
    /// Internal: a rank of the restart benchmark.
    #[command(hide = true, name = restart::COMMAND)]
    RestartWorker(restart::WorkerOptions),
    /// Internal: the server of the fabric benchmark.
    #[command(hide = true)]
    Serve(fabric::ServeOptions),
    /// Internal: a load generator of the pages benchmark.
    #[command(hide = true, name = pages::generator::COMMAND)]
    PagesWorker(pages::generator::Options),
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

fn run(command: &Command) -> Result<ExitCode, BenchError> {
    match command {
        Command::Apps(options) => apps::compare(options),
        Command::Scale(options) => apps::scale::compare(options),
        Command::Fabric(options) => Ok(fabric::compare(options)?),
        Command::Pages(options) => pages::compare(options),
        Command::Files(options) => files::compare(options),
        Command::Andrew(options) => andrew::compare(options),
        Command::Papers(options) => papers::compare(options),
        Command::Membership(options) => membership::compare(options),
        Command::WorkingSet(options) => working_set::compare(options),
        Command::Memory(options) => memory::compare(options),
        Command::Heap(options) => heap::compare(options),
        Command::Transactions(options) => heap::transactions::compare(options),
        Command::Events(options) => events::compare(options),
        Command::Durability(options) => durability::compare(options),
        Command::Restart(options) => restart::compare(options),
        Command::RestartWorker(options) => restart::run_worker(options),
        Command::Nbd(options) => nbd::compare(options),
        Command::HeapWorker(options) => heap::pauses::run_worker(options),
        Command::Serve(options) => Ok(fabric::serve(options)?),
        Command::PagesWorker(options) => pages::generator::run_worker(options),
    }
}
