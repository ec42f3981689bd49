//! Tests of the fast path: processes started by `scifs exec`, alone and mixed with plain FUSE mappings.

use std::path::Path;

use super::mounts::{Mounts, hammer_options, scifs_program, with_timeout};
use super::posix::{FsxLoad, fsx_arguments};
use super::runner::Runner;
use crate::error::Error;
use crate::tools::FSX;

/// A combination of access paths and process placement. Litmus threads rotate, so a mix covers both orders.
/// The `litmus` suites cover plain FUSE mappings on different nodes.
#[derive(Clone, Copy)]
struct Mix {
    surfaces: &'static str,
    place: &'static str,
    /// Except in a full run, the mixes of each placement divide the litmus tests between them.
    shard: &'static str,
}

const MIXES: [Mix; 5] = [
    Mix { surfaces: "vm", place: "different", shard: "1/2" },
    Mix { surfaces: "file,vm", place: "same", shard: "2/3" },
    Mix { surfaces: "file,vm", place: "different", shard: "2/2" },
    Mix { surfaces: "vm", place: "same", shard: "1/3" },
    Mix { surfaces: "file", place: "same", shard: "3/3" },
];

pub(super) fn scattered(runner: &Runner) -> Result<(), Error> {
    let mounts = Mounts::up(1, "memory=5G")?;
    // Both counts exceed the default of vm.max_map_count.
    let pages = runner.scale.pick("100000", "1000000");
    for access in ["--surfaces=vm", "--library"] {
        runner.print(&format!("--- {pages} scattered pages, {access}"));
        run(runner, &mounts, "scattered", &[access, "--pages", pages])?;
    }
    Ok(())
}

fn run(runner: &Runner, mounts: &Mounts, program: &str, arguments: &[&str]) -> Result<(), Error> {
    let scifs = scifs_program().display().to_string();
    mounts.run(runner, program, &[&["--scifs", &scifs], arguments].concat())
}

pub(super) fn litmus(runner: &Runner) -> Result<(), Error> {
    let mounts = Mounts::up(2, "memory=256M")?;
    for Mix { surfaces, place, shard } in MIXES {
        runner.print(&format!("--- {surfaces}, {place} nodes"));
        let mix = ["--surfaces", surfaces, "--place", place];
        // On one node iterations are cheap, and more are needed to observe different interleavings.
        let iterations = runner.scale.pick(if place == "same" { "320" } else { "80" }, "1000");
        let sample = ["--iterations", iterations, "--shard", runner.scale.pick(shard, "1/1")];
        run(runner, &mounts, "litmus", &[mix, sample].concat())?;
        run(
            runner,
            &mounts,
            "hammer",
            &[&mix[..], &["--skip", "storm"], hammer_options(runner.scale)].concat(),
        )?;
    }
    mounts.check_huge_folios(runner, 0);
    Ok(())
}

pub(super) fn kills(runner: &Runner) -> Result<(), Error> {
    let mounts = Mounts::up(2, "memory=256M")?;
    let kills = runner.scale.pick("200", "10000");
    for surfaces in ["file,vm", "vm"] {
        runner.print(&format!("--- {kills} kills, {surfaces}"));
        run(runner, &mounts, "hammer", &["--surfaces", surfaces, "--only", "storm", "--kills", kills])?;
    }
    Ok(())
}

pub(super) fn files(runner: &Runner) -> Result<(), Error> {
    let mounts = Mounts::up(2, "memory=256M")?;
    for more in [&["--surfaces=file,vm"][..], &["--surfaces=vm"], &["--surfaces=vm", "--processes=false"]] {
        runner.print(&format!("--- random operations, {}", more.join(" ")));
        run(
            runner,
            &mounts,
            "fsxr",
            &[&["--ops", "1000", "--seeds", runner.scale.pick("1", "20")], more].concat(),
        )?;
    }
    for load in [FsxLoad::SMALL, FsxLoad::HUGE_FOLIOS] {
        fsx(runner, mounts.dir(1), load, runner.scale.pick(1, 3))?;
    }
    mounts.check_huge_folios(runner, 1);
    Ok(())
}

/// Runs `scifs exec --verbose`, and fails unless all mappings use the fast path. There is a line for each
/// mapping, so only a failure shows the output.
const REQUIRE_FAST_PATH: &str = r#"
    out=$("$@" 2>&1) && [[ $out = *"by userfaultfd"* && $out != *"by the kernel"* ]] && exit
    echo "$out"
    exit 1"#;

/// Runs fsx under `scifs exec` and checks that all its mappings use the fast path.
fn fsx(runner: &Runner, dir: &Path, load: FsxLoad, seeds: u64) -> Result<(), Error> {
    let program = FSX.ensure()?;
    for seed in 1..=seeds {
        let mut command = with_timeout(Path::new("bash"));
        command.args(["-c", REQUIRE_FAST_PATH, "bash"]).arg(scifs_program());
        fsx_arguments(command.args(["exec", "--verbose", "--"]).arg(&program), dir, load, seed)?;
        runner.check(&command)?;
    }
    Ok(())
}
