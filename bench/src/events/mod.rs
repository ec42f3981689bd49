//! Compares messages with Redis publish and subscribe, and the directory of `examples/` with LMDB.

use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use scifs_harness::{ChildGuard, free_port, try_wait_for};

use crate::error::BenchError;
use crate::heap::{Options, compile};
use crate::measurement::Measurement;
use crate::report::{Report, Row, Unit};
use crate::testbed::{Testbed, output_of};

const MESSAGES: &str = "message of 64 bytes, one way";
/// The name, and the percentage of operations that are puts.
const DIRECTORIES: [(&str, &str); 2] =
    [("directory with three writers", "100"), ("directory, 10 % puts", "10")];

/// The duration of a measurement at the default effort.
const MILLISECONDS: u32 = 1000;

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let testbed = Testbed::new(&options.testbed)?;
    let dir = tempfile::TempDir::with_prefix("scifs-bench-")?;
    let milliseconds = (MILLISECONDS * common.effort / 100).to_string();
    let cluster = testbed.cluster(2, "memory=512M")?;
    let mut report = Report::new("two nodes against Redis and LMDB".into(), common.rounds);

    if common.wants(MESSAGES) {
        let program = compile(dir.path(), testbed.libraries(), include_str!("messages.c"), &[])?;
        let address = free_port();
        let port = address.rsplit(':').next().unwrap_or_default();
        let _redis = start_redis(dir.path(), port)?;
        std::fs::write(cluster.path(0, "topics"), [0; 2])?;
        let paths = [0, 1].map(|node| cluster.path(node, "topics"));
        let mut row = Row::new(MESSAGES.into(), None, Unit::Latency);
        row.baseline_name = Some("Redis");
        for _ in common.rounds_with_progress(MESSAGES.into()) {
            testbed.interrupts.check()?;
            row.baseline.push(measure(Command::new(&program).args([&milliseconds, port]))?);
            row.subject.push(measure(Command::new(&program).arg(&milliseconds).args(&paths))?);
        }
        report.add(row);
    }

    std::fs::write(dir.path().join("directory.h"), include_str!("../../../examples/directory/directory.h"))?;
    for (name, puts) in DIRECTORIES.into_iter().filter(|(name, _)| common.wants(name)) {
        let program = compile(dir.path(), testbed.libraries(), include_str!("directory.c"), &["-llmdb"])?;
        let paths = [0, 1, 0].map(|node| cluster.path(node, "store"));
        let mut row = Row::new(name.into(), None, Unit::Latency);
        row.baseline_name = Some("LMDB");
        for _ in common.rounds_with_progress(name.into()) {
            testbed.interrupts.check()?;
            let mut lmdb = Command::new(testbed.scifs());
            lmdb.arg("exec").arg(&program).args(["lmdb", &milliseconds, puts]);
            row.baseline.push(measure(lmdb.args(&paths))?);
            std::fs::remove_file(&paths[0])?;
            std::fs::remove_file(cluster.path(0, "store-lock"))?;
            row.subject
                .push(measure(Command::new(&program).args(["heap", &milliseconds, puts]).args(&paths))?);
            std::fs::remove_file(&paths[0])?;
        }
        report.add(row);
    }
    Ok(common.finish(&report)?)
}

fn measure(command: &mut Command) -> Result<Measurement, BenchError> {
    Ok(Measurement { typical: serde_json::from_str(&output_of(command)?)?, p99: None })
}

/// Starts a server without persistence.
fn start_redis(dir: &Path, port: &str) -> Result<ChildGuard, BenchError> {
    // In Debian, redis-server is only a link to this program of redis-tools.
    let mut command = Command::new("redis-check-rdb");
    command.arg0("redis-server").args(["--bind", "127.0.0.1", "--port", port, "--save", ""]);
    let server = command.current_dir(dir).stdout(Stdio::null()).spawn().map_err(|error| {
        std::io::Error::new(error.kind(), format!("cannot start Redis: {error}; run cargo xtask setup redis"))
    })?;
    let server = ChildGuard(server);
    try_wait_for("Redis", || TcpStream::connect(format!("127.0.0.1:{port}")).ok())?;
    Ok(server)
}
