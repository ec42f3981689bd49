//! `cargo xtask demo`: speeds up xz with a second node, runs a Java program on two JVMs, and
//! shares a linked list between three languages. After the build, its output fits 24 lines of 80 columns.

mod cluster;
mod cpus;
mod programs;

use std::fs::File;
use std::thread;

use crate::error::Error;
use crate::setup::{self, Capability};
use crate::{cargo, java, paths, root};
use cluster::Cluster;
use programs::{INPUT_MIB, Programs};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Leave the cluster mounted and print commands to try
    #[arg(long)]
    keep: bool,
}

/// Installs the packages, and builds the command, its libraries, the JVM adapter and the examples.
fn build() -> Result<Programs, Error> {
    setup::ensure(&[Capability::Fuse, Capability::Languages, Capability::Xz])?;
    if !root::is_root() {
        // sudo may ask for a password, and Cargo's output would hide the prompt.
        setup::ensure(&[Capability::Java])?;
    }
    println!("Building scifs and the examples (a few minutes the first time) ...");
    thread::scope(|scope| {
        // A new machine downloads the JDK and Maven's plugins while the compiler runs.
        let others = scope.spawn(|| java::build_adapter().and_then(|()| programs::build()));
        cargo::build(&[&["--profile=demo", "--lib", "--bins"], &cargo::PRODUCTS[..]].concat())?;
        others.join().expect("a build does not panic")
    })
}

pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    if File::options().read(true).write(true).open("/dev/fuse").is_err() {
        root::rerun("mount, because this user cannot open /dev/fuse")?;
    }
    let programs = build()?;
    programs.write_input()?;
    let cluster = Cluster::up(3)?;
    println!("\nSciFS is running three nodes on this machine: n1, n2 and n3.");

    show_speed_up(&programs, &cluster)?;
    show_java(&programs, &cluster)?;
    println!("\n3. C, Python and Rust map one file, and build a list with plain pointers:");
    for line in programs.ring(&cluster)? {
        println!("   {line}");
    }

    if options.keep {
        return Ok(cluster.keep());
    }
    cluster.down()?;
    println!("\nThe nodes have stopped; --keep leaves them. Next: docs/start/first-steps.md");
    Ok(0)
}

fn show_speed_up(programs: &Programs, cluster: &Cluster) -> Result<(), Error> {
    let cpus = cpus::choose_two();
    println!("\n1. This machine's own xz compresses {INPUT_MIB} MiB with a deep search, one CPU per node:");
    if cpus[0] == cpus[1] {
        println!("   Only one CPU is available here, so a second node cannot be faster.");
    }
    cluster.confine(1, cpus[0])?;
    cluster.confine(2, cpus[1])?;
    let one = programs.compress_plainly(cpus[0])?;
    println!("   without SciFS  {:5.1} s   {} bytes", one.time.as_secs_f64(), one.compressed.len());
    let two = programs.compress_on_nodes(cluster, &cpus)?;
    println!("   on two nodes   {:5.1} s   {} bytes", two.time.as_secs_f64(), two.compressed.len());
    if one.compressed != two.compressed {
        return Err(Error::Usage("the two results differ, which is a bug in SciFS".into()));
    }
    println!("   The same bytes, {:.1} times as fast.", one.time.div_duration_f64(two.time));
    Ok(())
}

fn show_java(programs: &Programs, cluster: &Cluster) -> Result<(), Error> {
    println!("\n2. An unmodified Java ray tracer (examples/java/Render.java) on two JVMs:");
    let rendering = programs.render(cluster)?;
    for line in rendering.output.lines() {
        if let Some((process, bands)) = line.split_once(" rendered rows ") {
            println!("   {process} rendered {} bands of the shared image", bands.split(' ').count());
        }
    }
    if !rendering.equals_plain_java {
        return Err(Error::Usage(
            "the image differs from that of plain java, which is a bug in SciFS".into(),
        ));
    }
    let image = rendering.image.strip_prefix(paths::workspace()).unwrap_or(&rendering.image);
    println!("   The same image as from plain java: {}", image.display());
    Ok(())
}
