//! `cargo xtask demo`: runs a Java program on three JVMs, shares a linked list between programs in three
//! languages on three local nodes, measures a page migration and cleans up.

mod baseline;
mod cluster;
mod programs;

use std::fs::File;
use std::thread;

use crate::error::Error;
use crate::setup::{self, Capability};
use crate::{cargo, java, root};
use cluster::Cluster;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Leave the cluster mounted and print commands to try
    #[arg(long)]
    keep: bool,
}

const NOTES: u32 = 12;
const ROUNDS: u32 = 2_000;

/// Installs the packages, and builds the command, its libraries and the JVM adapter.
fn build() -> Result<(), Error> {
    setup::ensure(&[Capability::Fuse, Capability::Languages])?;
    if !root::is_root() {
        // sudo may ask for a password, and Cargo's output would hide the prompt.
        setup::ensure(&[Capability::Java])?;
    }
    println!("Building scifs and the examples (a few minutes the first time) ...");
    thread::scope(|scope| {
        // A new machine downloads the JDK and Maven's plugins while the compiler runs.
        let adapter = scope.spawn(java::build_adapter);
        let packages = ["-pscifs-cli", "-pscifs-c", "-pscifs-preload", "-pscifs-client", "-pscifs-jvm"];
        cargo::build(&[&["--profile=demo", "--lib", "--bins", "--examples"], &packages[..]].concat())?;
        adapter.join().expect("building the adapter does not panic")
    })
}

pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    if File::options().read(true).write(true).open("/dev/fuse").is_err() {
        root::rerun("mount, because this user cannot open /dev/fuse")?;
    }
    build()?;
    let programs = programs::build()?;

    println!("\nA plain multithreaded Java program renders an image on three JVMs that share its objects:");
    programs.render()?;

    println!("\nStarting a three-node cluster on this machine, with one mount per node:");
    let cluster = Cluster::up(3)?;
    print!("{}", cluster.scifs(&["status", &cluster.mountpoint(1)])?);

    println!("\nCreating a 1 MiB file on n1. It has the same address in every process on every node:");
    print!("{}", cluster.scifs(&["create", &format!("{}/ring", cluster.mountpoint(1)), "--size", "1M"])?);

    println!(
        "\nProcesses on three nodes map it and take turns appending to a list linked by plain pointers:"
    );
    programs.ring(&cluster, NOTES)?;
    println!("\nThe state of the file, as seen from n3:");
    print!("{}", cluster.scifs(&["stat", &format!("{}/ring", cluster.mountpoint(3))])?);

    println!("\nWith libscifs, processes lock memory and wait for each other across nodes:");
    cluster.scifs(&["create", &format!("{}/board", cluster.mountpoint(1)), "--size", "64K"])?;
    programs.board(&cluster)?;
    println!("\nAn unmodified program uses the fast path under scifs exec:");
    programs.ring_by_exec(&cluster)?;

    println!("\nTwo processes alternately write one page, {ROUNDS} times each (median latency):");
    let baseline_us = baseline::page_over_tcp_us(ROUNDS)?;
    let migration_us = programs.pingpong(&cluster, ROUNDS)?;
    println!("  {migration_us:>7.1} µs  dirty-page migration between n1 and n2 through FUSE");
    println!("  {baseline_us:>7.1} µs  baseline: fetching a page over raw loopback TCP");
    println!("This build is not optimized; `cargo xtask bench` measures a release, which is much faster.");

    if options.keep {
        return Ok(cluster.keep());
    }
    cluster.down()?;
    println!("\nDone; the cluster has been removed. Use --keep to leave it mounted.");
    Ok(0)
}
