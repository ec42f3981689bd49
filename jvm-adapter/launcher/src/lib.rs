//! `scifs java`: runs one Java program on several JVMs that share a heap.
//!
//! [`scifs_jobs::runtime`] runs the job. This crate finds and instruments the JDK, describes the JVMs to it,
//! and has the tools that look into them.

mod argument_files;
mod arguments;
mod error;
mod hosts;
mod image;
mod inspection;
mod jdk;
mod jvm;
mod memory;
pub mod naming;
mod placement;
mod profile;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;

use clap::ValueHint;
use error::JavaError;
use jvm::Java;
use memory::HeapRequest;
use scifs_command::{CliError, installed};
use scifs_control::files::Consistency;
use scifs_control::options::{Amount, Size};
use scifs_jobs::runtime::{self, Ending, Job, Restartable};
use scifs_jobs::with_cluster::Detach;
use scifs_jobs::{IoContext, Site, TemporaryClusters, restart};
use scios::memory::MachineMemory;

pub use arguments::separate as separate_arguments;
pub use hosts::{SearchArgs, find_jdk, jdk_search};
pub use profile::advice;

/// Run a Java program on several JVMs that share their objects
///
/// The threads of an unmodified program are spread over one JVM per rank. Rank 0 runs main and represents the
/// job: it has the standard streams, the files and the sockets, receives SIGINT, SIGTERM and SIGHUP, and
/// exits with the program's exit code. On SIGQUIT, it prints the threads of all JVMs. If a JVM or its node
/// fails, all ranks exit with code 32. Other ranks exit with 0 otherwise; after a signal they give rank 0 ten
/// seconds to finish.
///
/// With --hosts, this machine is rank 0, and ssh starts one more rank on each of the others. They need a JDK of
/// the same release, but neither SciFS nor the program.
///
/// With --mount, start the same command once per rank. The rank, size and job name are taken from MPICH, Open
/// MPI, Slurm or a Kubernetes indexed Job (which needs --size). Without any of them, the job has one JVM.
///
/// With --state, the job restarts after a failure, like that of scifs run. Its heap is then in that directory,
/// and main starts again with the named roots of the last Cluster.checkpoint().
///
/// A JVM and its node must fit the memory of their machine or control group together. If necessary, the node gets
/// less than its memory=, and the JVM less than its -Xmx.
///
/// JAVA_HOME selects the JDK, which must be version 17 or later. The first run on a JDK takes some seconds to
/// instrument its class library, which is then kept in ~/.cache/scifs/jvm.
#[derive(Debug, clap::Args)]
#[command(
    override_usage = "scifs java <--hosts HOSTS | --nodes N | --mount DIR> [OPTIONS] [JAVA OPTIONS] \
                      <CLASS | -jar FILE> [ARGUMENT]...",
    after_help = EXAMPLES,
    arg_required_else_help = true
)]
pub struct Args {
    #[command(flatten)]
    site: Site,
    /// The size of the shared heap, such as 512M or 8G (default: 7/8 of the cluster's memory, up to 1T)
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    heap: Option<u64>,
    /// The consistency model of a new heap's primitive arrays of 1 MiB or more: lazy lets several nodes write
    /// to one page at once; use strict if threads race on their elements
    #[arg(long, value_name = "MODEL", default_value = "lazy", value_parser = parse_consistency)]
    consistency: Consistency,
    /// Use a heap that outlives the job and that other jobs can share, in or relative to DIR; it is created
    /// if absent
    #[arg(long, value_name = "PATH", conflicts_with_all = ["nodes", "HostList"])]
    heap_file: Option<PathBuf>,
    /// Accept a --heap-file that another user owns or may write. Every such user can then run code in this
    /// JVM, as you. Each rank needs this option
    #[arg(long, requires = "heap_file", conflicts_with_all = ["nodes", "HostList"])]
    trust_heap_writers: bool,
    /// Let each JVM use the files below DIR on its own machine instead of on that of rank 0; may be repeated
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    local: Vec<PathBuf>,
    /// Declare that the files below DIR do not change once they are read, so that each is copied to the
    /// cluster's memory only once; may be repeated
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    cache: Vec<PathBuf>,
    /// Run the native methods of this class or package in every JVM instead of on rank 0, which is safe if
    /// their library uses no files and has no state that threads share; may be repeated
    #[arg(long, value_name = "PATTERN", value_parser = parse_class_pattern)]
    native_everywhere: Vec<String>,
    /// Start the threads whose name matches PATTERN, in which * stands for any text, on this rank, or spread
    /// them evenly even if they communicate a lot. For the workers of a pool, this places all their tasks.
    /// May be repeated. Only rank 0 needs this option
    #[arg(long, value_name = "PATTERN=RANK|spread", value_parser = placement::Rule::parse)]
    place: Vec<placement::Rule>,
    /// Run the program twice, first without SciFS, and print both times. It must not delete or change its input
    #[arg(long)]
    compare: bool,
    /// End with a report on the standard error of rank 0: each JVM's time on the CPU and waiting for pages,
    /// the largest cost, and the most contended fields, arrays and monitors, with advice. Each rank needs this
    /// option
    #[arg(long)]
    profile: bool,
    /// Have rank 0 write the profile to FILE as JSON. Each rank needs this option or --profile
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    profile_json: Option<PathBuf>,
    /// Let your debugger attach to rank R at 127.0.0.1:(PORT + R) on the machine of rank 0. Each rank needs
    /// this option
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    debug: Option<u16>,
    /// Restart the job after a failure, from the last checkpoint of this directory, which has the heap. It
    /// is on a SciFS mount or relative to that of --mount, and must be empty or belong to this job
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    state: Option<PathBuf>,
    #[command(flatten)]
    restart: restart::Policy,
    /// Run as a rank of a restartable job, with the heap at this path in its state directory (internal)
    #[arg(long, hide = true)]
    restartable_heap: Option<PathBuf>,
    /// Passed to java unchanged. The options above are recognized only before the class, -jar, -m or @file
    #[arg(required = true, value_name = "JAVA ARGUMENT", allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

const EXAMPLES: &str = "\
Examples:
  scifs java --hosts bob,alice@carol -jar app.jar
  scifs java --hosts bob,carol --compare -jar app.jar
  scifs java --nodes 3 -cp app.jar Main input.txt
  scifs java --nodes 2 -o memory=4G --heap 6G -Xmx512m -jar app.jar
  scifs java --nodes 3 --cache /srv/index --debug 5005 -jar search.jar
  scifs java --nodes 4 --place 'writer-*=0' --place 'worker-*=spread' -jar app.jar
  scifs java --nodes 2 --profile -jar app.jar
  mpirun -n 8 scifs java --mount /dsm -jar app.jar
  srun -n 8 scifs with-cluster -- scifs java -jar app.jar
  srun -n 8 --kill-on-bad-exit=0 --no-kill scifs java --state /dsm/job --restarts 5 -jar app.jar
  scifs java --mount /dsm --job nightly --rank 1 --size 4 -jar app.jar";

fn parse_bytes(text: &str) -> Result<u64, String> {
    match Size::parse(text).map(|size| size.amount()) {
        Ok(Amount::Bytes(bytes)) => Ok(bytes),
        _ => Err("use a size such as 512M or 8G".into()),
    }
}

fn parse_consistency(text: &str) -> Result<Consistency, &'static str> {
    Consistency::from_name(text.as_bytes()).ok_or("use strict or lazy")
}

/// Returns absolute paths. They need not exist: the program may create them, and other ranks may lack them.
fn resolve_directories(
    site: &Site,
    option: &'static str,
    paths: &[PathBuf],
) -> Result<Vec<String>, JavaError> {
    let mut resolved = Vec::new();
    for path in paths {
        let path = site.resolve(path)?;
        if path.exists() && !path.is_dir() {
            return Err(JavaError::Directory { option, path, problem: "this is not a directory" });
        }
        // The JVMs receive the paths as the lines of a system property.
        match path.to_str() {
            Some(text) if !text.contains('\n') => resolved.push(text.into()),
            _ => {
                return Err(JavaError::Directory {
                    option,
                    path,
                    problem: "use a path in UTF-8 without a newline",
                });
            }
        }
    }
    Ok(resolved)
}

fn parse_class_pattern(text: &str) -> Result<String, &'static str> {
    let is_identifier =
        |word: &str| !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '$'));
    if text.split('.').all(is_identifier) {
        Ok(text.into())
    } else {
        Err("use the name of a class or a package, such as net.jpountz.lz4")
    }
}

/// Runs the job and exits with its status. Returns only on failure, or after a comparison.
pub fn run(args: &Args, clusters: &'static dyn TemporaryClusters, detach: Detach) -> Result<(), CliError> {
    let local = resolve_directories(&args.site, "--local", &args.local)?;
    let cache = resolve_directories(&args.site, "--cache", &args.cache)?;
    if args.compare {
        let jdk = jdk::Jdk::find()?;
        // Only the first job on a JDK pays for its image.
        let _image = image::ensure(&jdk, &find_jar()?)?;
        let mut plain = std::process::Command::new(jdk.java());
        plain.args(&args.arguments);
        return scifs_jobs::compare::run(&args.site, plain);
    }
    if args.site.has_hosts() {
        if let Some(state) = &args.state {
            restart::check_private_state(state)?;
        }
        return hosts::run(args, detach);
    }
    let heap = HeapRequest::read(&args.arguments);
    let job = match (&args.restartable_heap, &args.state) {
        (Some(heap), _) => Restartable::rank(&args.site, heap)?,
        (None, Some(state)) => {
            let job = Restartable::new(&args.site, state, args.heap_file.as_deref())?;
            // These errors would otherwise use up the restarts.
            find_library()?;
            let _image = image::ensure(&jdk::Jdk::find()?, &find_jar()?)?;
            return job.run::<Java>(args.restart, &args.arguments, clusters);
        }
        (None, None) => Job::new::<Java>(&args.site.yielding_to(&heap)?, args.heap_file.as_deref())?,
    };
    if let Some(port) = args.debug
        && u64::from(port) + u64::from(job.size()) - 1 > u16::MAX.into()
    {
        return Err(JavaError::DebugPorts { port, size: job.size() }.into());
    }
    placement::check_task_mode()?;
    let place = placement::check(&args.place, job.size())?;
    let arguments = fit_heap(&heap, args, job.first_rank())?;
    let jdk = jdk::Jdk::find()?;
    let jar = find_jar()?;
    let library = find_library()?;
    let image = image::ensure(&jdk, &jar)?;
    let is_on_another_host = args.site.is_on_hosts() && job.first_rank() > 0;
    let java = Java {
        java: jdk.java(),
        image: image.dir.clone(),
        jar,
        library,
        local,
        cache,
        native_everywhere: args.native_everywhere.clone(),
        place,
        arguments: if is_on_another_host { hosts::without_log_files(&arguments) } else { arguments },
        heap_bytes: args.heap,
        consistency: args.consistency,
        trusts_heap_writers: args.trust_heap_writers,
        jcmd: jdk.jcmd(),
        debug_port: args.debug,
        is_profiled: args.profile || args.profile_json.is_some(),
    };
    // A wrong path must not waste a long run.
    let json_path = if job.first_rank() == 0 { args.profile_json.as_ref() } else { None };
    let json_file = json_path.map(|path| File::create(path).context("create", path)).transpose()?;
    let Ending { code, profile } = runtime::run(&job, &java, clusters)?;
    if let Some(profile) = profile {
        let profile: profile::Profile = serde_json::from_value(profile).context("parse", "the profile")?;
        if args.profile {
            // A closed standard error must not change the program's exit code.
            let _ = io::stderr().write_all(profile.to_string().as_bytes());
        }
        if let Some((path, mut file)) = json_path.zip(json_file) {
            writeln!(file, "{:#}", serde_json::json!(profile)).context("write", path)?;
        }
    }
    std::process::exit(code.into())
}

/// Returns the arguments of `java`, with a heap that fits this machine.
fn fit_heap(heap: &HeapRequest, args: &Args, rank: u32) -> Result<Vec<OsString>, JavaError> {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let on_host = |message| format!("rank {rank} on {host}: {message}");
    let machine = MachineMemory::read().map_err(|error| JavaError::NoMemory(on_host(error.to_string())))?;
    let fitted = heap.fit(&args.arguments, machine, args.site.local_ranks());
    let fitted = fitted.map_err(|problem| JavaError::NoMemory(on_host(problem)))?;
    if let Some(notice) = fitted.notice {
        // A closed standard error must not keep the program from running.
        let _ = io::stderr().write_all(format!("scifs: {}\n", on_host(notice)).as_bytes());
    }
    Ok(fitted.arguments)
}

/// Runs the coordinator of the parent process's job.
pub fn coordinate(clusters: &'static dyn TemporaryClusters) -> Result<(), CliError> {
    runtime::coordinate::<Java>(clusters)
}

/// Looks for everything that a job needs, and describes it.
pub fn check() -> Result<String, CliError> {
    let jdk = jdk::Jdk::find()?;
    let jar = find_jar()?;
    let _library = find_library()?;
    Ok(format!("{}, {}", jdk.home.display(), jar.display()))
}

fn find_jar() -> Result<PathBuf, JavaError> {
    find(installed::JVM_JAR, "mvn -f jvm-adapter/pom.xml -pl agent,api package")
}

fn find_library() -> Result<PathBuf, JavaError> {
    find(installed::JVM_LIBRARY, "cargo build -p scifs-jvm")
}

fn find(part: installed::Part, build: &'static str) -> Result<PathBuf, JavaError> {
    part.find().map_err(|paths| JavaError::NoAdapter {
        name: part.name,
        paths,
        build,
        variable: part.variable,
    })
}
