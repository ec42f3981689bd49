//! Chooses between KVM and software emulation.
//!
//! Under some hypervisors `/dev/kvm` opens but guests hang. KVM is therefore probed by booting the guest
//! kernel with a timeout, and the result is cached until the host changes.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::machine;
use crate::error::{Context, Error, output_of};

/// A probe takes 2 s where KVM works.
const PROBE_TIMEOUT: Duration = Duration::from_secs(12);
const KVM_DEVICE: &str = "/dev/kvm";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Accelerator {
    Kvm,
    Tcg,
}

impl Accelerator {
    /// Returns the QEMU arguments that select this accelerator.
    pub(crate) fn arguments(self) -> [String; 4] {
        match self {
            Accelerator::Kvm => ["-accel", "kvm", "-cpu", "host"].map(Into::into),
            Accelerator::Tcg => emulation_arguments("max"),
        }
    }
}

/// Returns the QEMU arguments that emulate a processor. KVM would execute instructions that the model lacks.
pub(super) fn emulation_arguments(model: &str) -> [String; 4] {
    // Five-level paging is slow to emulate. QEMU also advertises fast string instructions (ERMS, FSRM) but
    // emulates them bytewise, which makes large copies ten times slower.
    ["-accel", "tcg,thread=multi", "-cpu", &format!("{model},la57=off,erms=off,fsrm=off")].map(Into::into)
}

/// Returns the accelerator to use, caching the result in `dir/accelerator`.
pub(crate) fn choose(dir: &Path, vmlinux: &Path, initramfs: &Path) -> Result<Accelerator, Error> {
    let usable = fs::OpenOptions::new().read(true).write(true).open(KVM_DEVICE).is_ok();
    if !usable {
        return Ok(Accelerator::Tcg);
    }
    let file = dir.join("accelerator");
    let machine = machine_key()?;
    let cached = fs::read_to_string(&file).unwrap_or_default();
    if let Some(choice) = cached.strip_prefix(&machine) {
        return Ok(if choice.trim() == "kvm" { Accelerator::Kvm } else { Accelerator::Tcg });
    }
    eprintln!("guest: probing KVM ...");
    let works = probe(dir, vmlinux, initramfs)?;
    eprintln!(
        "guest: {}",
        if works { "KVM works" } else { "KVM doesn't work here; using software emulation" }
    );
    let choice = if works { "kvm" } else { "tcg" };
    fs::write(&file, format!("{machine}{choice}\n")).context(|| format!("write {}", file.display()))?;
    Ok(if works { Accelerator::Kvm } else { Accelerator::Tcg })
}

/// Returns the cache key: the host's kernel, CPU model and QEMU version.
fn machine_key() -> Result<String, Error> {
    let kernel = fs::read_to_string("/proc/version").unwrap_or_default();
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let cpu = cpuinfo.lines().find(|line| line.starts_with("model name")).unwrap_or_default();
    let qemu = output_of(Command::new(machine::QEMU).arg("--version"))?;
    let qemu = String::from_utf8_lossy(&qemu.stdout).lines().next().unwrap_or_default().to_owned();
    Ok(format!("{}\n{cpu}\n{qemu}\n", kernel.trim()))
}

fn probe(dir: &Path, vmlinux: &Path, initramfs: &Path) -> Result<bool, Error> {
    let log = dir.join("probe.log");
    let _ = fs::remove_file(&log);
    let mut qemu = machine::command();
    qemu.args(Accelerator::Kvm.arguments());
    machine::boot_arguments(&mut qemu, vmlinux, initramfs, "scifs_probe");
    machine::console_arguments(&mut qemu, &log);
    qemu.args(["-m", "512", "-nic", "none"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = qemu.spawn().map_err(|source| Error::Spawn { program: machine::QEMU.into(), source })?;
    let deadline = Instant::now() + PROBE_TIMEOUT;
    loop {
        if let Some(_status) = child.try_wait().context(|| "wait for QEMU".into())? {
            break;
        }
        if Instant::now() >= deadline {
            child.kill().context(|| "stop QEMU".into())?;
            child.wait().context(|| "wait for QEMU".into())?;
            break;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    let console = fs::read(&log).unwrap_or_default();
    Ok(String::from_utf8_lossy(&console).contains("scifs-guest: probe passed"))
}
