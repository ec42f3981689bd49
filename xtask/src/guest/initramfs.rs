//! Builds the guest's initramfs: busybox, the required kernel modules and `init.sh`.
//!
//! Writing the archive directly needs no root privileges for device nodes. It is uncompressed because
//! decompression is slow under emulation.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use super::cpio::Cpio;
use super::kernel::{Kernel, module_name};
use crate::error::{Context, Error, output_of};

const BUSYBOX: &str = "/bin/busybox";
const INIT: &str = include_str!("init.sh");

/// Modules that init loads in this order, with their dependencies.
const LOADED: [&str; 7] =
    ["virtio_pci", "virtio_console", "virtio_net", "9pnet_virtio", "9p", "overlay", "fuse"];

/// Modules available to modprobe in the guest. At run time, rdma_rxe requests `crc32_generic`, and ext4
/// requests `crc32c_generic`.
const AVAILABLE: [&str; 18] = [
    "crc32_generic",
    "ib_uverbs",
    "rdma_ucm",
    "rdma_rxe",
    "dummy",
    "veth",
    "sch_netem",
    "nbd",
    "virtio_blk",
    "crc32c_generic",
    "ext4",
    // The switch and the links of `tests/hosts` need the rest.
    "bridge",
    "nf_tables",
    "nfnetlink_queue",
    "nft_compat",
    "xt_NFQUEUE",
    "xt_length",
    "xt_tcpudp",
];

/// The busybox applets that `init.sh` uses.
const APPLETS: [&str; 14] = [
    "sh",
    "mount",
    "mkdir",
    "insmod",
    "cat",
    "cp",
    "switch_root",
    "poweroff",
    "ln",
    "head",
    "uname",
    "mkfifo",
    "sync",
    "sleep",
];

/// Writes the initramfs to `archive`. It collects the modules in `root`, a new directory.
pub(super) fn build(kernel: &Kernel, root: &Path, archive: &Path) -> Result<(), Error> {
    let load_order = copy_modules(kernel, root)?;
    let mut cpio = Cpio::default();
    cpio.directory("dev");
    cpio.character_device("dev/console", 5, 1);
    for name in ["bin", "proc", "sys", "root", "host", "upper"] {
        cpio.directory(name);
    }
    let busybox = fs::read(BUSYBOX).context(|| format!("read {BUSYBOX} (package busybox-static)"))?;
    cpio.file("bin/busybox", 0o755, &busybox);
    for applet in APPLETS {
        cpio.symlink(&format!("bin/{applet}"), "busybox");
    }
    cpio.file("init", 0o755, INIT.as_bytes());
    cpio.file("modules.load", 0o644, load_order.as_bytes());
    cpio.tree(root, "")?;
    fs::write(archive, cpio.finish()).context(|| format!("write {}", archive.display()))
}

/// Describes the archive's inputs, for detecting changes.
pub(super) fn stamp(kernel_package: &Path) -> Result<String, Error> {
    let mut stamp = String::new();
    for input in [kernel_package, Path::new(BUSYBOX)] {
        let file = fs::metadata(input).context(|| format!("stat {}", input.display()))?;
        stamp += &format!("file {} {}\n", file.size(), file.mtime());
    }
    Ok(format!("{stamp}modules {LOADED:?} {AVAILABLE:?}\napplets {APPLETS:?}\ninit\n{INIT}"))
}

/// Copies the modules and their dependencies. Returns the paths that init loads, one per line.
fn copy_modules(kernel: &Kernel, root: &Path) -> Result<String, Error> {
    let mut files = Vec::new();
    for module in LOADED {
        kernel.collect_module(module, &mut files)?;
    }
    let loaded = files.len();
    for module in AVAILABLE {
        kernel.collect_module(module, &mut files)?;
    }

    let place = format!("lib/modules/{}", kernel.release);
    let dir = root.join(&place);
    fs::create_dir_all(&dir).context(|| format!("create {}", dir.display()))?;
    let mut load_order = String::new();
    for (index, file) in files.iter().enumerate() {
        let name = format!("{}.ko", module_name(&file.to_string_lossy()));
        fs::write(dir.join(&name), read_module(file)?).context(|| format!("copy {}", file.display()))?;
        if index < loaded {
            load_order += &format!("/{place}/{name}\n");
        }
    }
    for list in ["modules.builtin", "modules.order"] {
        let from = kernel.module_dir.join(list);
        fs::copy(&from, dir.join(list)).context(|| format!("copy {}", from.display()))?;
    }
    output_of(Command::new(super::tool("depmod")).arg("-b").arg(root).arg(&kernel.release))?;
    Ok(load_order)
}

/// Reads a module and decompresses it, as busybox requires.
fn read_module(file: &Path) -> Result<Vec<u8>, Error> {
    let tool = match file.extension().and_then(|e| e.to_str()) {
        Some("xz") => "xz",
        Some("zst") => "zstd",
        Some("gz") => "gzip",
        _ => return fs::read(file).context(|| format!("read {}", file.display())),
    };
    Ok(output_of(Command::new(tool).args(["-d", "-c", "-q"]).arg(file))?.stdout)
}
