//! Tests of the fast path: processes started by `scifs exec`, alone and mixed with plain FUSE mappings.

use std::path::Path;

use super::Scale;
use super::mounts::{Mounts, hammer_options, scifs_program, with_timeout};
use super::posix::fsx_arguments;
use super::tally::Tally;
use crate::error::Error;
use crate::tools::FSX;

/// A combination of access paths and process placement. Litmus threads rotate, so a mix covers both orders.
/// The `litmus` step covers plain FUSE mappings on different nodes.
#[derive(Clone, Copy)]
struct Mix {
    surfaces: &'static str,
    place: &'static str,
    /// Except in a full run, the mixes of each placement divide the litmus tests between them.
    shard: &'static str,
}

const QUICK_MIXES: &[Mix] = &[
    Mix { surfaces: "vm", place: "different", shard: "1/2" },
    Mix { surfaces: "file,vm", place: "same", shard: "2/3" },
];
const OTHER_MIXES: &[Mix] = &[
    Mix { surfaces: "file,vm", place: "different", shard: "2/2" },
    Mix { surfaces: "vm", place: "same", shard: "1/3" },
    Mix { surfaces: "file", place: "same", shard: "3/3" },
];

pub(super) fn vm(scale: Scale) -> Result<Tally, Error> {
    let mounts = Mounts::up(2, "memory=256M")?;
    let mut tally = mixes(&mounts, scale)?;
    tally += kills(&mounts, scale)?;
    tally += files(&mounts, scale)?;
    drop(mounts);
    let mounts = Mounts::up(1, "memory=5G")?;
    // Both counts exceed the default of vm.max_map_count.
    let pages = scale.pick("100000", "1000000");
    for access in scale.select(&["--surfaces=vm"], &["--library"]) {
        println!("--- {pages} scattered pages, {access}");
        tally += run(&mounts, "scattered", &[access, "--pages", pages])?;
    }
    Ok(tally)
}

fn run(mounts: &Mounts, program: &str, arguments: &[&str]) -> Result<Tally, Error> {
    let scifs = scifs_program().display().to_string();
    mounts.run(program, &[&["--scifs", &scifs], arguments].concat())
}

fn mixes(mounts: &Mounts, scale: Scale) -> Result<Tally, Error> {
    let mut tally = Tally::default();
    for Mix { surfaces, place, shard } in scale.select(QUICK_MIXES, OTHER_MIXES) {
        println!("--- {surfaces}, {place} nodes");
        let mix = ["--surfaces", surfaces, "--place", place];
        // On one node iterations are cheap, and more are needed to observe different interleavings.
        let iterations = scale.pick(if place == "same" { "320" } else { "80" }, "1000");
        let sample = ["--iterations", iterations, "--shard", scale.pick(shard, "1/1")];
        tally += run(mounts, "litmus", &[mix, sample].concat())?;
        tally += run(mounts, "hammer", &[&mix[..], &["--skip", "storm"], hammer_options(scale)].concat())?;
    }
    Ok(tally)
}

fn kills(mounts: &Mounts, scale: Scale) -> Result<Tally, Error> {
    let kills = scale.pick("200", "10000");
    let mut tally = Tally::default();
    for surfaces in scale.select(&["file,vm"], &["vm"]) {
        println!("--- {kills} kills, {surfaces}");
        tally += run(mounts, "hammer", &["--surfaces", surfaces, "--only", "storm", "--kills", kills])?;
    }
    Ok(tally)
}

fn files(mounts: &Mounts, scale: Scale) -> Result<Tally, Error> {
    let mut tally = Tally::default();
    let quick: &[&[&str]] = &[&["--surfaces", "file,vm"]];
    let rest: &[&[&str]] = &[&["--surfaces", "vm"], &["--surfaces", "vm", "--processes=false"]];
    for more in scale.select(quick, rest) {
        println!("--- random operations, {}", more.join(" "));
        tally += run(mounts, "fsxr", &[&["--ops", "1000", "--seeds", scale.pick("1", "20")], more].concat())?;
    }
    if scale.has_quick() {
        tally += fsx(mounts.dir(1), scale.pick(1, 3))?;
    }
    Ok(tally)
}

/// Runs fsx under `scifs exec` and checks that all its mappings use the fast path.
fn fsx(dir: &Path, seeds: u64) -> Result<Tally, Error> {
    let program = FSX.ensure()?;
    let mut tally = Tally::default();
    for seed in 1..=seeds {
        let mut command = with_timeout(&scifs_program());
        fsx_arguments(command.args(["exec", "--verbose", "--"]).arg(&program), dir, seed)?;
        let output =
            command.output().map_err(|source| Error::Spawn { program: "scifs exec".into(), source })?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let fast = stderr.contains("by userfaultfd") && !stderr.contains("by the kernel");
        if output.status.success() && fast {
            tally += Tally::success();
        } else {
            tally +=
                Tally::failure(format!("{command:?}\n{}{stderr}", String::from_utf8_lossy(&output.stdout)));
        }
    }
    println!("fsx: {tally}");
    Ok(tally)
}
