//! What every job needs of a host's system.

use std::fs::File;
use std::io;

use scifs_control::tools::{self, SELF_EXE};

use super::protocol::Request;
use super::session::Session;

/// The first Linux on which files of SciFS can be mapped.
const KERNEL_MIN: (u32, u32) = (5, 19);
/// From this version on, a distribution may have added what is missing, as Red Hat does.
const BACKPORTS_MIN: (u32, u32) = (5, 14);

/// The output of `uname -srm`.
#[derive(Debug)]
pub(super) struct System<'a> {
    name: &'a str,
    release: &'a str,
    machine: &'a str,
}

impl<'a> System<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, String> {
        match text.split_whitespace().collect::<Vec<_>>()[..] {
            [name, release, machine] => Ok(Self { name, release, machine }),
            _ => Err(format!("uname -srm prints {text:?} there; use a host with Linux on x86_64")),
        }
    }

    /// Refuses a system on which a copy of SciFS would be of no use.
    pub(super) fn check(&self) -> Result<(), String> {
        let Self { name, release, machine } = *self;
        let own = std::env::consts::ARCH;
        if name != "Linux" || machine != own {
            return Err(format!(
                "it runs {name} on the architecture {machine}; leave it out, because all hosts need Linux on {own}"
            ));
        }
        if version(release) < BACKPORTS_MIN { Err(too_old(release)) } else { Ok(()) }
    }
}

fn version(release: &str) -> (u32, u32) {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|digits| digits.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

fn too_old(release: &str) -> String {
    format!("its kernel, Linux {release}, is too old; leave it out, or have it upgraded to 6.6 or later")
}

/// Checks a host whose helper has started.
pub(super) fn check_system(session: &mut Session) -> Result<(), String> {
    session.facts().fuse.clone()?;
    session.facts().file_size_limit.clone()?;
    let release = session.facts().kernel.clone();
    if version(&release) < KERNEL_MIN {
        try_native_job(session).map_err(|problem| format!("{} ({problem})", too_old(&release)))?;
    }
    Ok(())
}

/// Runs an empty job of `scifs spread` on one host, which uses all features of the kernel that jobs need.
pub(super) fn try_native_job(session: &mut Session) -> Result<(), String> {
    try_command(session, &[SELF_EXE, "spread", "--", "true"])
}

/// Runs a command on a cluster of only this host.
pub(super) fn try_command(session: &mut Session, command: &[&str]) -> Result<(), String> {
    let arguments = ["with-cluster", "--rank=0", "--size=1", "--"].iter().chain(command).map(Into::into);
    session.ask::<String>(&Request::Execute(arguments.collect())).map(drop)
}

/// Checks that this user has what it takes to mount.
pub(crate) fn check_fuse() -> Result<(), String> {
    if let Err(error) = File::options().read(true).write(true).open("/dev/fuse") {
        let remedy = match error.kind() {
            io::ErrorKind::PermissionDenied => "chmod 666 /dev/fuse",
            _ => "modprobe fuse",
        };
        return Err(format!(
            "cannot open /dev/fuse: {error}; have root run `{remedy}`, or start the container with --device \
             /dev/fuse"
        ));
    }
    if !rustix::process::geteuid().is_root() && !tools::find("fusermount3").exists() {
        return Err("cannot find fusermount3; have the package fuse3 installed".into());
    }
    Ok(())
}
