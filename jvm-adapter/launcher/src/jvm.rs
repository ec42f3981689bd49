//! The JVM as the runtime of a job: its heap and its command line.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use scifs_command::CliError;
use scifs_control::files::Consistency;
use scifs_heap::{Heap, OpenOptions, Writers};
use scifs_jobs::IoContext;
use scifs_jobs::runtime::{Console, Inspector, Job, Rank, Runtime};
use serde::{Deserialize, Serialize};

use super::arguments::without_jar_option;
use super::error::JavaError;
use super::inspection::{JvmInspector, debug_socket};
use super::naming::Namer;

/// Every heap takes its size from the cluster's 32 TiB of address space, even while it is empty.
const DEFAULT_HEAP_BYTES_MAX: u64 = 1 << 40;

/// `ulimit -f` is meant for the program's files, not for the heap or the image of the JDK.
pub(crate) fn without_soft_file_size_limit<T>(action: impl FnOnce() -> T) -> T {
    let limit = getrlimit(Resource::Fsize);
    let set = |current| {
        setrlimit(Resource::Fsize, Rlimit { current, ..limit }).expect("the hard limit allows that");
    };
    set(limit.maximum);
    let result = action();
    set(limit.current);
    result
}

/// The settings that the JVMs of one launcher share.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Java {
    pub(crate) java: PathBuf,
    /// The program that obtains thread dumps.
    pub(crate) jcmd: PathBuf,
    pub(crate) image: PathBuf,
    pub(crate) jar: PathBuf,
    pub(crate) library: PathBuf,
    pub(crate) local: Vec<String>,
    pub(crate) cache: Vec<String>,
    pub(crate) native_everywhere: Vec<String>,
    pub(crate) place: Vec<String>,
    pub(crate) arguments: Vec<OsString>,
    pub(crate) heap_bytes: Option<u64>,
    pub(crate) consistency: Consistency,
    /// The heap may belong to another user, or be writable by one.
    pub(crate) trusts_heap_writers: bool,
    /// The port at which a debugger attaches to rank 0.
    pub(crate) debug_port: Option<u16>,
    pub(crate) is_profiled: bool,
}

impl Runtime for Java {
    const NAME: &str = "java";
    const PROCESS: &str = "JVM";

    /// Creates the heap unless it exists. By default it fills up before the cluster does, so that the program
    /// gets an `OutOfMemoryError` instead of SIGBUS.
    fn create_heap(&self, mount: &Path, path: &Path) -> Result<(), CliError> {
        let bytes = match self.heap_bytes {
            Some(bytes) => bytes,
            None => {
                let cluster = rustix::fs::statvfs(mount).context("query the size of", mount)?;
                (cluster.f_blocks * cluster.f_frsize / 8 * 7).min(DEFAULT_HEAP_BYTES_MAX)
            }
        };
        let writers = if self.trusts_heap_writers { Writers::Any } else { Writers::OnlyThisUser };
        let options =
            OpenOptions { size_max: bytes, is_lazy: self.consistency == Consistency::Lazy, writers };
        if File::open(path).ok().and_then(Namer::open).is_some_and(|mut namer| namer.has_old_java_objects()) {
            return Err(JavaError::OldHeap(path.into()).into());
        }
        // This only gives an early error. Each JVM checks the file that it opens itself.
        match without_soft_file_size_limit(|| Heap::open_with(path, options)) {
            Ok(_) => Ok(()),
            Err(error @ scifs_heap::Error::OtherWriters { .. }) => {
                Err(JavaError::UntrustedHeap(error).into())
            }
            Err(error) => Err(JavaError::Heap(error).into()),
        }
    }

    fn command(&self, job: &Job, rank: &Rank<'_>) -> Command {
        let option = |prefix: &str, path: &Path| [prefix.as_ref(), path.as_os_str()].join(OsStr::new(""));
        let mut command = Command::new(&self.java);
        if self.debug_port.is_some() {
            command.args(debug_options(&self.library, &debug_socket(job, rank.number)));
        }
        for (property, values, separator) in [
            ("local", &self.local, "\n"),
            ("cache", &self.cache, "\n"),
            ("nativeEverywhere", &self.native_everywhere, ","),
            ("place", &self.place, "\n"),
        ] {
            if !values.is_empty() {
                command.arg(format!("-Dscifs.{property}={}", values.join(separator)));
            }
        }
        command
            .arg(option("@", &self.image.join("java.args")))
            .arg("--patch-module")
            .arg(option("java.base=", &self.image.join("java.base.jar")))
            .arg(option("-javaagent:", &self.jar))
            .arg(option("-Dscifs.image=", &self.image))
            .arg(option("-Dscifs.library=", &self.library))
            .arg(option("-Dscifs.heap=", rank.heap))
            .arg(format!("-Dscifs.trustHeapWriters={}", self.trusts_heap_writers))
            .arg(format!("-Dscifs.job={}", rank.run))
            .arg(format!("-Dscifs.rank={}", rank.number))
            .arg(format!("-Dscifs.size={}", job.size()))
            .arg(format!("-Dscifs.report={}", rank.report));
        if job.has_lasting_heap() {
            command.arg("-Dscifs.lastingHeap=true");
        }
        if rank.number == 0 {
            command.args(&self.arguments);
        } else {
            command.args(without_jar_option(&self.arguments));
        }
        command
    }

    /// Removes the files through which jps(1) and jcmd(1) find a JVM, which a killed one leaves behind.
    fn clean_up_after(pid: u32) {
        // HotSpot ignores TMPDIR.
        let _ = std::fs::remove_file(format!("/tmp/.java_pid{pid}"));
        if let Ok(Some(user)) = nix::unistd::User::from_uid(nix::unistd::geteuid()) {
            let _ = std::fs::remove_file(format!("/tmp/hsperfdata_{}/{pid}", user.name));
        }
    }

    fn inspect(&self, job: &Job, console: Console) -> Result<Arc<dyn Inspector>, CliError> {
        let inspector = JvmInspector::new(self.clone(), job.clone(), console);
        inspector.listen_for_debuggers()?;
        Ok(Arc::new(inspector))
    }
}

/// Starts the JDK's debug agent with the adapter's library as its transport. The JDK's own transport listens
/// on a TCP port, which every user of the machine can reach.
fn debug_options(library: &Path, socket: &str) -> [String; 2] {
    // The agent looks for `libNAME.so` on the boot library path, to which the property appends.
    let dir = library.parent().unwrap_or(library);
    let stem = library.file_stem().unwrap_or_default().to_string_lossy();
    let name = stem.strip_prefix("lib").unwrap_or(&stem);
    [
        format!("-Dsun.boot.library.path={}", dir.display()),
        format!("-agentlib:jdwp=transport={name},server=y,suspend=n,quiet=y,address={socket}"),
    ]
}
