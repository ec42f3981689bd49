//! `scifs doctor`: checks whether this machine and this user can run SciFS.
//!
//! Each check runs the code that the feature itself uses, so the advice is that of its error message.

mod hosts;
mod pkg_config;

use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};
use scifs_client::{Access, Segment};
use scios::memory::{MemoryError, Region};
use scios::verbs::rdma;
use serde::Serialize;
use serde_json::json;

use super::dev::{down, up};
use super::{exec, nbd};
use scifs_command::{CliError, CommandError, installed, print, text};
use scifs_control::exit::Exit;
use scifs_control::tools;

/// Check whether this machine can run SciFS, and say how to fix it
///
/// Mounts a temporary node on loopback, maps a file on both paths, and looks for what the optional features
/// need. Run it as the user that will run SciFS. Exits with status 2 if SciFS cannot be mounted, or if a
/// check named in --require does not pass. Any other problem is a warning.
///
/// With --hosts, it checks only what a job on those hosts needs, and measures the link from each of them to this
/// machine. Like a job, it copies SciFS into their ~/.cache/scifs.
#[derive(Debug, clap::Args)]
#[command(mut_group("Network", |group| group.requires("HostList")))]
pub struct Args {
    #[command(flatten)]
    hosts: scifs_jobs::hosts::HostList,
    #[command(flatten)]
    network: scifs_jobs::Network,
    /// Treat a problem in these checks as an error; separate them with commas
    #[arg(long, value_name = "CHECK", value_delimiter = ',')]
    require: Vec<Check>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Check {
    Fuse,
    Kernel,
    Userfaultfd,
    HugeFolios,
    Priority,
    MountHelper,
    Libraries,
    PkgConfig,
    Java,
    Nbd,
    Rdma,
    Memlock,
}

impl Check {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    fn needed_for(self) -> &'static str {
        match self {
            Self::Fuse => "every mount",
            Self::Kernel => "plain mmap",
            Self::Userfaultfd => "the fast path",
            Self::HugeFolios => "filling and reading large files at full speed",
            Self::Priority => "fast page faults while every core is busy",
            Self::MountHelper => "mount(8) and fstab",
            Self::Libraries => "scifs exec and libscifs",
            Self::PkgConfig => "building C and C++ programs",
            Self::Java => "scifs java",
            Self::Nbd => "scifs nbd",
            Self::Rdma | Self::Memlock => "fabric=verbs",
        }
    }
}

/// What a check found. By convention, an error message has the form "problem; fix".
type Outcome = Result<String, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Status {
    Ok,
    Warning,
    Error,
}

#[derive(Debug, Serialize)]
struct Finding<Name> {
    name: Name,
    status: Status,
    needed_for: &'static str,
    detail: String,
    fix: Option<String>,
}

impl<Name> Finding<Name> {
    fn new(name: Name, needed_for: &'static str, outcome: &Outcome, is_required: bool) -> Self {
        let (status, detail, fix) = match outcome {
            Ok(detail) => (Status::Ok, detail.as_str(), None),
            Err(message) => {
                let (problem, fix) = message.split_once("; ").unzip();
                (if is_required { Status::Error } else { Status::Warning }, problem.unwrap_or(message), fix)
            }
        };
        Self { name, status, needed_for, detail: detail.into(), fix: fix.map(Into::into) }
    }
}

impl Finding<Check> {
    fn text(&self) -> String {
        let status = format!("{:?}", self.status).to_lowercase();
        let mut lines = vec![format!("{status:<8} {:<13} {}", self.name.name(), self.detail)];
        if self.status != Status::Ok {
            lines.push(format!("needed for: {}", self.needed_for));
        }
        lines.extend(self.fix.iter().map(|fix| format!("fix: {fix}")));
        lines.join(&format!("\n{:23}", ""))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("this machine is not ready; apply the fix for {0}, and run scifs doctor again")]
struct NotReady(String);

impl CommandError for NotReady {
    fn exit(&self) -> Exit {
        Exit::System
    }
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    if args.hosts.is_given() {
        return hosts::run(args);
    }
    let mut outcomes = vec![
        (Check::HugeFolios, huge_folios()),
        (Check::Priority, priority()),
        (Check::MountHelper, mount_helper()),
        (Check::Libraries, libraries()),
        (Check::PkgConfig, pkg_config::check()),
        (Check::Java, scifs_launcher::check().map_err(message)),
        (Check::Nbd, nbd::check().map_err(message)),
        (Check::Rdma, rdma::describe_ports().map_err(message)),
        (Check::Memlock, memlock()),
    ];
    outcomes.extend(mount_checks());
    outcomes.sort();
    let is_required = |check| check == Check::Fuse || args.require.contains(&check);
    let findings: Vec<_> = outcomes
        .iter()
        .map(|(check, outcome)| Finding::new(*check, check.needed_for(), outcome, is_required(*check)))
        .collect();
    let errors = findings.iter().filter(|finding| finding.status == Status::Error);
    let errors: Vec<_> = errors.map(|finding| finding.name.name()).collect();
    if args.json {
        print(&format!("{:#}", json!({ "ready": errors.is_empty(), "checks": findings })));
    } else {
        for finding in findings.iter() {
            print(&finding.text());
        }
        if errors.is_empty() && findings.iter().any(|finding| finding.status == Status::Warning) {
            print(
                "Most jobs need none of these fixes. To check only what they need: scifs doctor --hosts localhost",
            );
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(NotReady(errors.join(", ")).into()) }
}

fn message(error: impl Display) -> String {
    error.to_string()
}

const PROBE_BYTES: u64 = 4096;

/// Runs the checks that need a mount.
fn mount_checks() -> [(Check, Outcome); 3] {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let probed = with_temporary_mount(|mountpoint| {
        let path = mountpoint.join("probe");
        let file = File::create_new(&path)?;
        file.set_len(PROBE_BYTES)?;
        Ok((plain_mmap(file, &release), fast_path(&path)))
    });
    let fuse = probed.as_ref().map(|_| "mounted and unmounted a temporary node".into()).map_err(message);
    let unchecked = || Err(format!("not checked on Linux {release}; it needs a mount, so fix fuse first"));
    let (kernel, userfaultfd) = probed.unwrap_or_else(|_| (unchecked(), unchecked()));
    [(Check::Fuse, fuse), (Check::Kernel, kernel), (Check::Userfaultfd, userfaultfd)]
}

fn create_temporary_dir() -> Result<PathBuf, String> {
    let id = scifs_command::random().map(u64::from_ne_bytes).map_err(message)?;
    let dir = std::env::temp_dir().join(format!("scifs-doctor-{id:016x}"));
    fs::DirBuilder::new().mode(0o700).create(&dir).map_err(|error| {
        format!("cannot create {}: {error}; set TMPDIR to a writable directory", dir.display())
    })?;
    Ok(dir)
}

fn with_temporary_mount<T>(probe: impl FnOnce(&Path) -> io::Result<T>) -> Result<T, String> {
    let dir = create_temporary_dir()?;
    let cluster = up::Args { nodes: 1, dir: dir.clone(), options: Vec::new() };
    let probed = up::start(&cluster).map_err(message).and_then(|mountpoints| {
        let probed = probe(&mountpoints[0]).map_err(|error| format!("cannot create a file: {error}"));
        down::run(&down::Args { dir: dir.clone() }).map_err(message).and(probed)
    });
    // This fails only if the node is still mounted, which `down` has reported.
    let _ = fs::remove_dir(dir);
    probed
}

/// Tries the feature instead of comparing versions, because distributions backport it.
fn plain_mmap(file: File, release: &str) -> Outcome {
    match Region::map(file.into(), PROBE_BYTES) {
        Ok(_) => Ok(format!("Linux {release} supports shared mappings through FUSE")),
        Err(MemoryError::Map { source, .. }) if source.raw_os_error() == Some(libc::ENODEV) => Err(format!(
            "Linux {release} refuses shared mappings through FUSE; upgrade to Linux 6.6 or later, or map \
             files only with scifs exec or libscifs"
        )),
        Err(error) => Err(message(error)),
    }
}

fn fast_path(path: &Path) -> Outcome {
    let segment = Segment::map_anywhere(path, Access::ReadWrite).map_err(message)?;
    if let Some(why) = segment.by_kernel() {
        return Err(message(why));
    }
    segment.write(0, b"probe").map_err(message)?;
    Ok("served a page fault on the fast path".into())
}

fn huge_folios() -> Outcome {
    scios::memory::check_huge_folios().map_err(message)?;
    Ok("allocated a folio of 2 MiB".into())
}

fn priority() -> Outcome {
    scios::priority::enable().map_err(message)?;
    Ok("real-time priority is permitted".into())
}

/// Follows `mount -t fuse scifs DIR`, which runs mount.fuse, which runs `scifs` without the caller's `PATH`.
fn mount_helper() -> Outcome {
    let helper =
        tools::find_standard("mount.fuse").ok_or("cannot find mount.fuse; install the package fuse3")?;
    let scifs = tools::find_standard("scifs").ok_or(
        "scifs is not in a directory that mount(8) searches; install the Debian package, or run \
         `cargo xtask install`",
    )?;
    Ok(format!("{} runs {}", helper.display(), scifs.display()))
}

fn libraries() -> Outcome {
    let preload = exec::find_library().map_err(message)?;
    Ok(format!("{}, {}", find_libscifs()?.display(), preload.display()))
}

fn find_libscifs() -> Result<PathBuf, String> {
    installed::LIBSCIFS.find().map_err(|paths| {
        format!("cannot find libscifs.so (tried {paths}); install it with `cargo xtask install`")
    })
}

/// The least locked memory that leaves an RDMA node room for more than its message buffers.
const MEMLOCK_BYTES_MIN: u64 = 64 << 20;

fn memlock() -> Outcome {
    if capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK)) {
        return Ok("locked memory is unlimited (CAP_IPC_LOCK)".into());
    }
    match getrlimit(Resource::Memlock).current {
        None => Ok("locked memory is unlimited".into()),
        Some(limit) if limit >= MEMLOCK_BYTES_MIN => Ok(format!("{} can be locked", text::bytes(limit))),
        Some(limit) => Err(format!(
            "only {} can be locked; add `* - memlock unlimited` to /etc/security/limits.conf and log in \
             again, or use the systemd units, which raise the limit",
            text::bytes(limit)
        )),
    }
}
