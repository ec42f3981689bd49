//! Two simulated hosts with one CPU each, on which an ordinary user runs programs and nodes.

use std::fs::{self, File, Permissions};
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::RecvTimeoutError;
use scifs_harness::{MemoryGroup, Sandbox};

use crate::error::BenchError;
use crate::testbed::{Testbed, output_of};
use crate::worker::Interrupts;

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/hosts/hosts.sh");
const PRODUCTS: [&str; 2] = ["scifs-spread-rank", "libscifs_spread_preload.so"];
/// The user alice of the fixture.
const USER: u32 = 4242;
/// The hosts see the sandbox here, because the user may be unable to reach it or the build directory.
const WORK_DIR: &str = "/mnt";
/// The output of the programs must depend neither on chance nor on the number of CPUs.
const ENVIRONMENT: &str = "PATH=/mnt/bin:/usr/bin:/bin PYTHONPATH=/mnt/packages PYTHONHASHSEED=0 LC_ALL=C \
    OMP_NUM_THREADS=1 OPENBLAS_NUM_THREADS=1";
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Hosts {
    fixture: Child,
    /// The path of the fixture's program `on`.
    on: String,
    sandbox: Sandbox,
    interrupts: Interrupts,
    /// Nodes end by being killed, so each cluster needs its own port and directories.
    next_port: AtomicU16,
}

/// What a program that has succeeded has cost and printed.
pub(super) struct Run {
    pub(super) time: Duration,
    /// The peak of its control group.
    pub(super) peak_bytes: u64,
    pub(super) output: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error("it did not finish in time")]
    TimedOut,
    #[error("the kernel has killed a process for lack of memory")]
    OutOfMemory,
    #[error("its output differs from that of the first run")]
    WrongOutput,
    #[error("{0}")]
    Failed(String),
}

/// A node on one of the hosts. It ends with its control group.
pub(super) struct Node<'a> {
    pub(super) group: &'a MemoryGroup,
    /// Without this, the node has its default size.
    pub(super) memory_bytes: Option<u64>,
}

/// Returns the measured round trip of a link, with its unit.
pub(super) fn round_trip(link: &str) -> Result<String, BenchError> {
    Ok(output_of(Command::new(FIXTURE).args(["--pin", "--link", link, "round-trip"]))?.trim().into())
}

impl Hosts {
    pub(super) fn start(testbed: &Testbed, link: &str, packages: Option<&Path>) -> Result<Self, BenchError> {
        let sandbox = Sandbox::with_program(testbed.scifs(), "bench-memory")?;
        fs::set_permissions(&sandbox.dir, Permissions::from_mode(0o755))?;
        let mut copy = Command::new("cp");
        copy.arg(testbed.scifs()).args(PRODUCTS.map(|name| testbed.libraries().join(name)));
        output_of(copy.arg(sandbox.mkdir("bin")))?;

        let mut script = Command::new(FIXTURE);
        script.args(["--serve", "--pin", "--share-files", "--link", link]);
        script.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut fixture = script.spawn().map_err(|source| BenchError::spawn(&script, source))?;
        let mut lines = BufReader::new(fixture.stdout.take().expect("the output is piped")).lines();
        let on = lines.next().ok_or_else(|| BenchError::Failed("the hosts did not start".into()))??;
        let interrupts = testbed.interrupts.clone();
        let hosts = Self { fixture, on, sandbox, interrupts, next_port: 7000.into() };

        if let Some(packages) = packages {
            let target = hosts.sandbox.mkdir("packages");
            output_of(hosts.as_root(0).args(["mount", "--no-mtab", "--bind"]).arg(packages).arg(target))?;
        }
        for host in 0..2 {
            let mut mount = hosts.as_root(host);
            output_of(mount.args(["mount", "--no-mtab", "--rbind"]).arg(hosts.dir()).arg(WORK_DIR))?;
        }
        Ok(hosts)
    }

    /// Returns the directory in which programs run.
    pub(super) fn dir(&self) -> &Path {
        &self.sandbox.dir
    }

    fn as_root(&self, host: usize) -> Command {
        let mut command = Command::new(&self.on);
        command.arg("--as-is").arg(host.to_string());
        command
    }

    /// Prepares a command in a control group. Its arguments may begin with assignments to variables.
    fn as_user(&self, host: usize, group: &MemoryGroup) -> Command {
        let mut command = self.as_root(host);
        command.args(["setpriv", &format!("--reuid={USER}"), &format!("--regid={USER}"), "--clear-groups"]);
        command.args(["env", "--ignore-environment", "--chdir", WORK_DIR]).args(ENVIRONMENT.split(' '));
        group.confine(&command)
    }

    /// Mounts a new cluster. Returns the words that make a program on the first host use it.
    pub(super) fn mount(&self, nodes: [Node<'_>; 2], options: &[String]) -> Result<Vec<String>, BenchError> {
        let port = self.next_port.fetch_add(1, Ordering::Relaxed);
        let name = format!("cluster{port}");
        for dir in ["", "n0", "n1"] {
            let path = PathBuf::from(self.sandbox.mkdir(&format!("{name}/{dir}")));
            chown(path, Some(USER), Some(USER))?;
        }
        let runtime_dir = format!("SCIFS_RUNTIME_DIR={WORK_DIR}/{name}/run");
        let mount_point = |host| format!("{WORK_DIR}/{name}/n{host}");
        for (host, node) in nodes.iter().enumerate() {
            let mut all = vec![format!("name=n{host},listen=10.77.0.{}:{port}", host + 1)];
            all.extend((host > 0).then(|| format!("join=10.77.0.1:{port}")));
            all.extend(node.memory_bytes.map(|bytes| format!("memory={}M", bytes >> 20)));
            all.extend_from_slice(options);
            let mut command = self.as_user(host, node.group);
            output_of(command.args([&runtime_dir, "scifs", &mount_point(host), "-o", &all.join(",")]))?;
        }
        Ok([&runtime_dir, "scifs", "spread", "--mount", &mount_point(0), "--"].map(String::from).into())
    }

    /// Runs a program on the first host. If it is too slow, it keeps running until its group is dropped.
    pub(super) fn run(
        &self,
        words: &[String],
        group: &MemoryGroup,
        timeout: Duration,
    ) -> Result<Result<Run, RunError>, BenchError> {
        let log = self.dir().join("stderr");
        let mut command = self.as_user(0, group);
        // Output in a file would count as the group's memory.
        command.args(words).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(File::create(&log)?);
        let started = Instant::now();
        let mut child = command.spawn().map_err(|source| BenchError::spawn(&command, source))?;
        let (sender, receiver) = crossbeam_channel::bounded(1);
        std::thread::spawn(move || {
            let mut output = Vec::new();
            let read = child.stdout.take().expect("the output is piped").read_to_end(&mut output);
            let _ = sender.send(read.and(child.wait()).map(|status| (status, started.elapsed(), output)));
        });
        let (status, time, output) = loop {
            let received = receiver.recv_timeout(INTERRUPT_POLL_INTERVAL);
            self.interrupts.check()?;
            match received {
                Ok(result) => break result?,
                Err(RecvTimeoutError::Timeout) if started.elapsed() < timeout => {}
                Err(_) => return Ok(Err(RunError::TimedOut)),
            }
        };
        Ok(if status.success() {
            Ok(Run { time, peak_bytes: group.peak_bytes(), output })
        } else if group.oom_kills() > 0 {
            Err(RunError::OutOfMemory)
        } else {
            Err(RunError::Failed(format!("{status}: {}", String::from_utf8_lossy(&fs::read(log)?).trim())))
        })
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        // This closes the fixture's standard input first, which ends the hosts.
        let _ = self.fixture.wait();
    }
}
