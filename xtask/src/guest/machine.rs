//! One QEMU process: its command line and its channels to the guest.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::{Image, Options, accel};
use crate::error::{Context, Error};

pub(super) const QEMU: &str = "qemu-system-x86_64";

const KERNEL_PARAMETERS: &[&str] = &[
    "console=ttyS0",
    // Serial output is slow.
    "loglevel=5",
    // QEMU exits on a panic.
    "panic=-1",
    // The kernel patches its own code while it boots and loads modules. If a second emulated CPU translates
    // that code at the same moment, QEMU can keep the temporary breakpoint, and the kernel dies with
    // "Oops: int3". stage2.sh starts the other CPUs when the guest is ready.
    "maxcpus=1",
    // Otherwise the kernel distrusts the emulated TSCs and uses a clock that is 15 times slower.
    "tsc=reliable",
    // QEMU reuses translated code only at the same address. With random addresses it would translate the
    // loader, libc and the program again for every process.
    "norandmaps",
    // The kernel's hardening and self-tests are slow to emulate, and a disposable guest does not need them.
    "mitigations=off",
    "init_on_alloc=0",
    "rodata=off",
    "cryptomgr.notests",
];

/// A running guest. Dropping it kills QEMU.
#[derive(Debug)]
pub(super) struct Machine {
    qemu: Child,
    /// Kernel and setup messages.
    pub(super) console_log: PathBuf,
    pub(super) qemu_log: PathBuf,
}

/// The host's ends of the guest's ports.
#[derive(Debug)]
pub(super) struct Ports {
    pub(super) control: UnixStream,
    pub(super) out: UnixStream,
    pub(super) err: UnixStream,
}

impl Machine {
    /// Starts guest `node`. `wire` is the socket that backs its network interface, if any.
    pub(super) fn start(
        image: &Image,
        options: &Options,
        node: usize,
        wire: Option<OwnedFd>,
        out_dir: &Path,
        run_dir: &Path,
    ) -> Result<(Machine, Ports), Error> {
        let console_log = run_dir.join(format!("node{node}.console"));
        let qemu_log = run_dir.join(format!("node{node}.qemu"));
        let mut qemu = command();
        match options.processors.get(node) {
            Some(model) => qemu.args(accel::emulation_arguments(model)),
            None => qemu.args(image.accelerator.arguments()),
        };
        qemu.args(["-m", &options.memory.to_string(), "-smp", &options.cpus.to_string()]);
        boot_arguments(&mut qemu, &image.vmlinux, &image.initramfs, "");
        console_arguments(&mut qemu, &console_log);
        share_argument(&mut qemu, "hostroot", Path::new("/"), true);
        share_argument(&mut qemu, "out", out_dir, false);
        qemu.args(["-device", "virtio-serial-pci"]);
        // Kept until QEMU has inherited them.
        let mut inherited = Vec::new();
        let control = port(&mut qemu, "control", &mut inherited)?;
        let out = port(&mut qemu, "out", &mut inherited)?;
        let err = port(&mut qemu, "err", &mut inherited)?;
        match wire {
            Some(end) => network_arguments(&mut qemu, node, end, &mut inherited)?,
            None => {
                qemu.args(["-nic", "none"]);
            }
        }
        let log = File::create(&qemu_log).context(|| format!("create {}", qemu_log.display()))?;
        qemu.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let qemu = qemu.spawn().map_err(|source| Error::Spawn { program: QEMU.into(), source })?;
        Ok((Machine { qemu, console_log, qemu_log }, Ports { control, out, err }))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // This fails only if QEMU has already exited.
        let _ = self.qemu.kill();
        let _ = self.qemu.wait();
    }
}

/// Prepares QEMU with the common options. It is killed when xtask exits for any reason.
pub(super) fn command() -> Command {
    let mut command = Command::new("setpriv");
    // With autogroups, the scheduler divides the CPUs between sessions, and each daemon of another suite has
    // one. A guest that gets only a part of xtask's share spends most of it on timers.
    command.args(["--pdeathsig", "KILL", "setsid", QEMU]);
    // On the default machine, the kernel interprets ACPI code for a second to route its PCI interrupts.
    command.args([
        "-nodefaults",
        "-no-user-config",
        "-display",
        "none",
        "-no-reboot",
        "-machine",
        "q35,sata=off,smbus=off",
    ]);
    command
}

pub(super) fn boot_arguments(qemu: &mut Command, vmlinux: &Path, initramfs: &Path, extra: &str) {
    qemu.arg("-kernel").arg(vmlinux).arg("-initrd").arg(initramfs);
    qemu.arg("-append").arg(format!("{} {extra}", KERNEL_PARAMETERS.join(" ")));
}

pub(super) fn console_arguments(qemu: &mut Command, log: &Path) {
    qemu.arg("-serial").arg(concat(&["file:".as_ref(), &escaped(log)]));
}

fn share_argument(qemu: &mut Command, tag: &str, path: &Path, read_only: bool) {
    let mode = if read_only { "on" } else { "off" };
    let rest = format!(",mount_tag={tag},security_model=none,multidevs=remap,readonly={mode}");
    qemu.arg("-virtfs").arg(concat(&["local,path=".as_ref(), &escaped(path), rest.as_ref()]));
}

/// Adds a named virtio serial port and returns its host end.
fn port(qemu: &mut Command, name: &str, inherited: &mut Vec<OwnedFd>) -> Result<UnixStream, Error> {
    let (host_end, guest_end) = UnixStream::pair().context(|| "create a socket pair".into())?;
    let fd = inheritable(guest_end.into(), inherited)?;
    qemu.arg("-chardev").arg(format!("socket,id={name},fd={fd}"));
    qemu.arg("-device").arg(format!("virtserialport,chardev={name},name=scifs.{name}"));
    Ok(host_end)
}

fn network_arguments(
    qemu: &mut Command,
    node: usize,
    end: OwnedFd,
    inherited: &mut Vec<OwnedFd>,
) -> Result<(), Error> {
    let fd = inheritable(end, inherited)?;
    qemu.arg("-netdev").arg(format!("stream,id=wire,addr.type=fd,addr.str={fd}"));
    qemu.arg("-device")
        .arg(format!("virtio-net-pci,netdev=wire,mac=52:54:00:05:00:{:02x},romfile=", node + 1));
    Ok(())
}

/// Lets the next child inherit a descriptor and returns its number.
fn inheritable(fd: OwnedFd, inherited: &mut Vec<OwnedFd>) -> Result<i32, Error> {
    rustix::io::fcntl_setfd(fd.as_fd(), rustix::io::FdFlags::empty())
        .context(|| "hand a socket to QEMU".into())?;
    let number = fd.as_raw_fd();
    inherited.push(fd);
    Ok(number)
}

/// Escapes a path for a QEMU option by doubling its commas.
fn escaped(path: &Path) -> OsString {
    let mut bytes = Vec::new();
    for &byte in path.as_os_str().as_bytes() {
        bytes.push(byte);
        if byte == b',' {
            bytes.push(byte);
        }
    }
    OsString::from_vec(bytes)
}

fn concat(parts: &[&OsStr]) -> OsString {
    parts.iter().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comma_in_a_path_is_written_twice() {
        assert_eq!(escaped(Path::new("/a,b/c")), OsString::from("/a,,b/c"));
    }
}
