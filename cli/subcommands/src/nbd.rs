//! `scifs nbd`: checks the arguments, creates the listening socket and executes nbdkit with the plugin of
//! `bindings/nbd`. nbdkit inherits the socket, so it serves exactly the address that was checked.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::ArgGroup;
use rustix::fs::Mode;

use scifs_command::{CliError, CommandError, installed, print};
use scifs_control::exit::Exit;
use scifs_control::tools;

/// Export the files of a directory as network block devices
///
/// Each regular file in DIR is an NBD export of the same name and size, including files that are created
/// later. Hidden files and symbolic links are not exported. Any number of clients can use an export, also
/// through several nodes at once. A flush or a FUA write returns when the data is on the file's replicas.
///
/// Runs nbdkit in the foreground until it is interrupted. Do not swap to an export on a machine that runs a
/// node of the cluster, because that can deadlock.
#[derive(Debug, clap::Args)]
#[command(
    group = ArgGroup::new("endpoint").required(true),
    group = ArgGroup::new("security"),
    after_long_help = "\
Examples:
  Give a virtual machine a disk in the cluster's memory:
    mkdir /dsm/disks; scifs create /dsm/disks/vm1 --size 20G --replicas 2
    scifs nbd /dsm/disks --socket /run/disks.sock &
    qemu-system-x86_64 -drive 'file=nbd+unix:///vm1?socket=/run/disks.sock,format=raw,if=virtio' ...

  Serve other machines (copy the key file to them):
    (umask 077; echo \"alice:$(openssl rand -hex 32)\" > keys.psk)
    scifs nbd /dsm/disks --listen 10.0.0.1:10809 --tls-psk keys.psk
    nbdinfo 'nbds://alice@10.0.0.1/vm1?tls-psk-file=keys.psk'"
)]
pub struct Args {
    /// A directory on a SciFS mount
    dir: PathBuf,
    /// Listen on a Unix socket that only this user can connect to
    #[arg(long, value_name = "PATH", group = "endpoint")]
    socket: Option<PathBuf>,
    /// Listen on a TCP address; NBD's usual port is 10809
    ///
    /// An address other than loopback requires TLS or --insecure. Without TLS, every user of this machine
    /// can connect to a loopback address.
    #[arg(long, value_name = "HOST:PORT", group = "endpoint")]
    listen: Option<String>,
    /// Require TLS with one of the pre-shared keys in FILE, which has lines of the form USER:HEXKEY
    #[arg(long, value_name = "FILE", group = "security")]
    tls_psk: Option<PathBuf>,
    /// Require TLS with a client certificate; DIR has ca-cert.pem, server-cert.pem and server-key.pem
    #[arg(long, value_name = "DIR", group = "security")]
    tls_certificates: Option<PathBuf>,
    /// Let everyone who can reach the address read and write the files, without encryption
    #[arg(long, group = "security", conflicts_with = "socket")]
    insecure: bool,
    /// Refuse writes to all exports
    #[arg(long)]
    read_only: bool,
}

#[derive(Debug, thiserror::Error)]
enum NbdError {
    #[error("cannot export {dir}: {source}; pass a directory on a SciFS mount")]
    Directory { dir: PathBuf, source: io::Error },
    #[error("cannot read {path}, which TLS needs: {source}")]
    Credentials { path: PathBuf, source: io::Error },
    #[error("invalid --listen {text}: {source}; use HOST:PORT, for example 127.0.0.1:10809")]
    Address { text: String, source: io::Error },
    #[error(
        "{0} is not a loopback address, so other machines could read and write the files; pass --tls-psk or \
         --tls-certificates, or --insecure if you trust the whole network"
    )]
    Exposed(SocketAddr),
    #[error("cannot listen on {endpoint}: {source}")]
    Listen { endpoint: String, source: io::Error },
    #[error(
        "cannot find {PLUGIN} (tried {0}); build it with `cargo build -p scifs-nbd`, install it with \
         `cargo xtask install`, or set {PLUGIN_VARIABLE} to its path"
    )]
    NoPlugin(String),
    #[error("cannot find nbdkit; install the package nbdkit, for example with `apt install nbdkit`")]
    NoNbdkit,
    #[error("cannot run nbdkit: {0}")]
    Run(io::Error),
}

impl CommandError for NbdError {
    fn exit(&self) -> Exit {
        match self {
            Self::Directory { .. } | Self::Credentials { .. } | Self::Address { .. } | Self::Exposed(_) => {
                Exit::Usage
            }
            Self::Listen { .. } => Exit::Failed,
            Self::NoPlugin(_) | Self::NoNbdkit | Self::Run(_) => Exit::System,
        }
    }
}

const PLUGIN: &str = installed::NBD_PLUGIN.name;
const PLUGIN_VARIABLE: &str = installed::NBD_PLUGIN.variable;

/// The descriptor on which socket activation passes the listening socket; see sd_listen_fds(3).
const LISTEN_FD: RawFd = 3;

/// Replaces this process with nbdkit. Returns only on failure.
pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let mut nbdkit = nbdkit_command(args)?;
    let (listener, endpoint) = match (&args.socket, &args.listen) {
        (Some(path), _) => listen_unix(path)?,
        (None, address) => {
            let may_expose = args.insecure || args.tls_psk.is_some() || args.tls_certificates.is_some();
            listen_tcp(address.as_deref().unwrap_or_default(), may_expose)?
        }
    };
    print(&format!("exporting {} on {endpoint}", args.dir.display()));
    Err(NbdError::Run(exec_with_listener(&mut nbdkit, &listener)).into())
}

/// Looks for everything that an export needs, and describes it.
pub(crate) fn check() -> Result<String, CliError> {
    let (plugin, program) = find_plugin_and_nbdkit()?;
    Ok(format!("{}, {}", program.display(), plugin.display()))
}

fn find_plugin_and_nbdkit() -> Result<(PathBuf, PathBuf), NbdError> {
    let plugin = installed::NBD_PLUGIN.find().map_err(NbdError::NoPlugin)?;
    let program = Some(tools::find("nbdkit")).filter(|path| path.is_file()).ok_or(NbdError::NoNbdkit)?;
    Ok((plugin, program))
}

fn nbdkit_command(args: &Args) -> Result<Command, NbdError> {
    check_directory(&args.dir).map_err(|source| NbdError::Directory { dir: args.dir.clone(), source })?;
    let (plugin, program) = find_plugin_and_nbdkit()?;
    let check_readable =
        |path: PathBuf| File::open(&path).map(drop).map_err(|source| NbdError::Credentials { path, source });
    let mut nbdkit = Command::new(program);
    nbdkit.args(["--foreground", "--log=stderr"]).args(args.read_only.then_some("--readonly"));
    if let Some(keys) = &args.tls_psk {
        check_readable(keys.clone())?;
        nbdkit.args(["--tls=require", "--tls-psk"]).arg(keys);
    } else if let Some(dir) = &args.tls_certificates {
        for name in ["ca-cert.pem", "server-cert.pem", "server-key.pem"] {
            check_readable(dir.join(name))?;
        }
        nbdkit.args(["--tls=require", "--tls-verify-peer", "--tls-certificates"]).arg(dir);
    } else {
        nbdkit.arg("--tls=off");
    }
    let mut dir = OsString::from("dir=");
    dir.push(&args.dir);
    nbdkit.arg(plugin).arg(dir);
    Ok(nbdkit)
}

fn check_directory(dir: &Path) -> io::Result<()> {
    let flags = rustix::fs::OFlags::DIRECTORY | rustix::fs::OFlags::CLOEXEC;
    if scifs_client::is_on_mount(rustix::fs::open(dir, flags, Mode::empty())?.as_fd()) {
        Ok(())
    } else {
        Err(io::Error::other("it is on another file system"))
    }
}

/// Creates a socket with mode 600. Replaces one that an earlier server left behind, but no other file.
fn listen_unix(path: &Path) -> Result<(OwnedFd, String), NbdError> {
    let is_stale = fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket())
        && UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
    let removed = if is_stale { fs::remove_file(path) } else { Ok(()) };
    rustix::process::umask(Mode::from_raw_mode(0o177));
    let endpoint = path.display().to_string();
    match removed.and_then(|()| UnixListener::bind(path)) {
        Ok(listener) => Ok((listener.into(), endpoint)),
        Err(source) => Err(NbdError::Listen { endpoint, source }),
    }
}

fn listen_tcp(text: &str, may_expose: bool) -> Result<(OwnedFd, String), NbdError> {
    let addresses = resolve(text, may_expose)?;
    let failed = |source| NbdError::Listen { endpoint: text.into(), source };
    let listener = TcpListener::bind(&addresses[..]).map_err(failed)?;
    let endpoint = listener.local_addr().map_err(failed)?.to_string();
    Ok((listener.into(), endpoint))
}

fn resolve(text: &str, may_expose: bool) -> Result<Vec<SocketAddr>, NbdError> {
    let resolved = text.to_socket_addrs().map_err(|source| NbdError::Address { text: text.into(), source });
    let addresses: Vec<_> = resolved?.collect();
    match addresses.iter().find(|address| !address.ip().to_canonical().is_loopback()) {
        Some(exposed) if !may_expose => Err(NbdError::Exposed(*exposed)),
        _ => Ok(addresses),
    }
}

#[allow(unsafe_code)]
fn exec_with_listener(command: &mut Command, listener: &OwnedFd) -> io::Error {
    // SAFETY: nothing else in this process owns the descriptor, which at most was inherited. dup2 keeps
    // FD_CLOEXEC if the listener already has that number.
    let is_inheritable = unsafe {
        libc::dup2(listener.as_raw_fd(), LISTEN_FD) >= 0 && libc::fcntl(LISTEN_FD, libc::F_SETFD, 0) >= 0
    };
    if !is_inheritable {
        return io::Error::last_os_error();
    }
    command.env("LISTEN_FDS", "1").env("LISTEN_PID", std::process::id().to_string()).exec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_need_no_protection() {
        for text in ["127.0.0.1:1", "127.8.8.8:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "localhost:1"] {
            assert!(resolve(text, false).is_ok(), "{text}");
        }
        for text in ["0.0.0.0:1", "0:1", "[::]:1", "10.0.0.1:1", "[::ffff:10.0.0.1]:1"] {
            assert!(matches!(resolve(text, false), Err(NbdError::Exposed(_))), "{text}");
            assert!(resolve(text, true).is_ok(), "{text}");
        }
    }
}
