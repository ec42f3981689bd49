//! Finds the programs, libraries and headers that are missing. On Debian it installs them, as root or through
//! sudo. Elsewhere it lists them.

mod capability;
mod probe;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use clap::{Args, ValueEnum};

pub(crate) use self::capability::Capability;
use self::capability::Need;
use self::probe::Probe;
use crate::apt::{self, Apt};
use crate::error::{Error, output_of};
use crate::{paths, root, tools};

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// What to prepare this machine for [default: all that work on this distribution]
    #[arg(value_enum)]
    capabilities: Vec<Capability>,
    /// Only list what is missing, and exit with status 1 if anything is
    #[arg(long)]
    dry_run: bool,
}

/// `cargo xtask setup`
pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    let wanted = if options.capabilities.is_empty() { supported() } else { options.capabilities.clone() };
    if options.dry_run {
        let missing = Missing::find(&wanted)?;
        if !missing.is_empty() {
            println!("setup: {missing}");
            return Ok(1);
        }
    } else {
        ensure(&wanted)?;
        if wanted.contains(&Capability::FileTests) {
            tools::PJDFSTEST.ensure()?;
            tools::FSX.ensure()?;
        }
    }
    println!("setup: nothing is missing");
    Ok(0)
}

/// Returns the capabilities that this distribution can have, and reports the others.
pub(crate) fn supported() -> Vec<Capability> {
    let mut supported = Vec::new();
    for &capability in Capability::value_variants() {
        match capability.debian_step() {
            Some(step) if !is_debian() => eprintln!("setup: left out, because it needs Debian: {step}"),
            _ => supported.push(capability),
        }
    }
    supported
}

/// Installs what the capabilities lack, or fails with a list of it.
pub(crate) fn ensure(wanted: &[Capability]) -> Result<(), Error> {
    let mut missing = Missing::find(wanted)?;
    if !is_debian() {
        return missing.into_result();
    }
    // Installing the server would open this machine to logins.
    if let Some(package) = missing.0.remove(&Probe::Sshd) {
        apt::unpack("sshd", &[package])?;
    }
    // Wait even if nothing is missing: another suite's apt may have unpacked a program but not yet its
    // libraries. Also, `apt-get update` fails instead of waiting if another one is running.
    let _lock = paths::lock("apt")?;
    if missing.is_empty() {
        return Ok(());
    }
    install(&missing.packages())?;
    Missing::find(wanted)?.into_result()
}

/// Fails unless this is Debian or a distribution derived from it. `step` says what needs that.
pub(crate) fn require_debian(step: &'static str) -> Result<(), Error> {
    if is_debian() { Ok(()) } else { Err(Error::NotDebian(step)) }
}

fn is_debian() -> bool {
    // Other distributions offer apt too, as a tool for building Debian roots.
    Path::new("/etc/debian_version").exists() && probe::is_on_path("apt-get")
}

/// The things that were not found, each with its Debian package.
struct Missing(BTreeMap<Probe, &'static str>);

impl Missing {
    fn find(wanted: &[Capability]) -> Result<Self, Error> {
        if let Some(step) = wanted.iter().find_map(|capability| capability.debian_step()) {
            require_debian(step)?;
        }
        let needs = wanted.iter().flat_map(|capability| capability.needs());
        let mut needs: BTreeMap<_, _> = needs.map(|&Need(probe, package)| (probe, package)).collect();
        needs.retain(|probe, _| !probe.is_present());
        Ok(Self(needs))
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn packages(&self) -> Vec<&'static str> {
        let distinct: BTreeSet<_> = self.0.values().copied().collect();
        distinct.into_iter().collect()
    }

    fn into_result(self) -> Result<(), Error> {
        if self.is_empty() { Ok(()) } else { Err(Error::NotInstalled(self.to_string())) }
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("this machine lacks:")?;
        for (probe, package) in &self.0 {
            write!(f, "\n  {probe} (Debian's package: {package})")?;
        }
        Ok(())
    }
}

fn install(packages: &[&str]) -> Result<(), Error> {
    if !root::is_available("install Debian packages") {
        return Err(Error::PackagesMissing(packages.join(" ")));
    }
    eprintln!("setup: installing {} ...", packages.join(" "));
    if apt_install(packages).is_err() {
        // The package lists may be missing, as in container images, or stale.
        eprintln!("setup: refreshing the package lists (apt-get update) ...");
        Apt::default().update()?;
        apt_install(packages)?;
    }
    eprintln!("setup: done");
    Ok(())
}

fn apt_install(packages: &[&str]) -> Result<(), Error> {
    let mut command = Apt::get_as_root();
    command.args(["install", "--yes", "--quiet=2", "--no-install-recommends"]).args(packages);
    output_of(&mut command).map(drop)
}
