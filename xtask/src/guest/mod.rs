//! `cargo xtask guest -- COMMAND`: runs a command in a virtual machine that has soft-RoCE devices.
//!
//! QEMU boots Debian's stock kernel with the host's root mounted read-only under a tmpfs overlay, so host
//! programs run at their usual paths. The command's output and exit code are passed through. The image is
//! built in `target/guest` from Debian packages. Failures print the last lines of the console.

mod accel;
mod console;
mod cpio;
mod initramfs;
mod job;
mod kernel;
mod machine;
mod ports;
mod run_dir;
mod session;
mod stream;

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::error::{Context, Error};
use crate::setup::{self, Capability};

const VMLINUX: &str = "vmlinux";
const INITRAMFS: &str = "initramfs.cpio";

/// The network under the soft-RoCE devices of a single guest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Wire {
    /// One device, rxe0, on the loopback interface, with eight addresses
    #[default]
    Lo,
    /// Two devices, rxe0 and rxe1, on a veth pair that supports `tc netem`
    Veth,
    /// No device and no RDMA modules loaded
    None,
}

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Number of guests; two guests are linked to each other and both run COMMAND
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    pub(crate) nodes: u8,
    /// The network of a single guest
    #[arg(long, value_enum, default_value_t)]
    pub(crate) wire: Wire,
    /// Stop everything after this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    pub(crate) timeout: u64,
    /// Memory of each guest, in MiB
    #[arg(long, value_name = "MIB", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(256..))]
    pub(crate) memory: u32,
    /// CPUs per guest; polling needs several, but emulated cross-CPU wakeups are slow
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=16))]
    pub(crate) cpus: u8,
    /// Emulate this processor, in the syntax of QEMU's -cpu; repeat the option for the second guest
    #[arg(long = "processor", value_name = "MODEL")]
    pub(crate) processors: Vec<String>,
    /// Boot the kernel of this Debian release, for example trixie [default: the host's release]
    #[arg(long, value_name = "SUITE", value_parser = suite)]
    pub(crate) debian: Option<String>,
    /// Host directory that COMMAND can write to as $SCIFS_GUEST_OUT [default: target/guest/out]
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// Forward an environment variable, in addition to RUST_*, SCIFS_*, PATH and a few others
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub(crate) env: Vec<String>,
    /// The command and its arguments, after `--`
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

/// `cargo xtask guest`
pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    if options.nodes > 1 && options.wire != Wire::Lo {
        return Err(Error::Usage(
            "--wire applies only to a single guest; leave out --wire or --nodes 2".into(),
        ));
    }
    if ![0, options.nodes.into()].contains(&options.processors.len()) {
        return Err(Error::Usage("give --processor once for each guest, or not at all".into()));
    }
    let image = prepare(options.debian.as_deref())?;
    let out = match &options.out {
        Some(dir) => std::path::absolute(dir).context(|| format!("find {}", dir.display()))?,
        None => crate::paths::guest().join("out"),
    };
    fs::create_dir_all(&out).context(|| format!("create {}", out.display()))?;
    let session = || session::run(&image, options, &out, Duration::from_secs(options.timeout));
    match session() {
        // An emulated kernel can crash while it boots. That says nothing about the command, which has not
        // run.
        Err(Error::GuestDiedEarly(error)) => {
            eprintln!("{}\nguest: it died before its command; starting it once more", error.describe());
            session()
        }
        result => result,
    }
}

/// The boot files and accelerator, shared by all guests.
#[derive(Debug)]
pub(crate) struct Image {
    pub(crate) vmlinux: PathBuf,
    pub(crate) initramfs: PathBuf,
    pub(crate) accelerator: accel::Accelerator,
}

/// Validates a suite name, which is used in a path and in `sources.list`.
fn suite(name: &str) -> Result<String, String> {
    let is_word =
        !name.is_empty() && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '-');
    if is_word { Ok(name.into()) } else { Err("expected a Debian release such as trixie".into()) }
}

/// Installs, fetches and builds the missing parts of the image, under a file lock.
pub(crate) fn prepare(debian: Option<&str>) -> Result<Image, Error> {
    if std::env::consts::ARCH != "x86_64" {
        return Err(Error::Architecture(std::env::consts::ARCH));
    }
    let dir = debian.map_or_else(crate::paths::guest, |suite| crate::paths::guest().join(suite));
    fs::create_dir_all(&dir).context(|| format!("create {}", dir.display()))?;
    let _lock = crate::paths::lock("guest")?;
    setup::ensure(&[Capability::Guest])?;
    let package = kernel::ensure_package(&dir.join("kernel"), debian)?;
    let boot = dir.join("boot");
    ensure_boot_files(&package, &boot)?;
    let [vmlinux, initramfs] = [VMLINUX, INITRAMFS].map(|name| boot.join(name));
    let accelerator = accel::choose(&crate::paths::guest(), &vmlinux, &initramfs)?;
    Ok(Image { vmlinux, initramfs, accelerator })
}

/// Builds the kernel image and the initramfs in `dir` if an input has changed. They are built together
/// because unpacking the package takes most of the time.
fn ensure_boot_files(package: &Path, dir: &Path) -> Result<(), Error> {
    let stamp_file = dir.join("stamp");
    let stamp = initramfs::stamp(package)?;
    if fs::read_to_string(&stamp_file).is_ok_and(|old| old == stamp) {
        return Ok(());
    }
    eprintln!("guest: unpacking the kernel and building its initramfs ...");
    crate::paths::remove_dir(dir)?;
    let work = dir.join("work");
    fs::create_dir_all(&work).context(|| format!("create {}", work.display()))?;
    let kernel = kernel::Kernel::unpack(package, &work.join("package"))?;
    kernel.write_vmlinux(&dir.join(VMLINUX))?;
    initramfs::build(&kernel, &work.join("root"), &dir.join(INITRAMFS))?;
    crate::paths::remove_dir(&work)?;
    fs::write(&stamp_file, stamp).context(|| format!("write {}", stamp_file.display()))
}

/// Finds an administrative program; /usr/sbin is not in every user's PATH.
fn tool(name: &str) -> PathBuf {
    ["/usr/sbin", "/sbin"]
        .iter()
        .map(|dir| Path::new(dir).join(name))
        .find(|path| path.exists())
        .unwrap_or_else(|| PathBuf::from(name))
}
