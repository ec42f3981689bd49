//! Gains root privileges through sudo, for users who may use it.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use crate::error::{Context, Error};
use crate::paths;

/// Runs a command, then gives the files of root and apt in the user's directories to the user. The trap keeps
/// the shell alive through Ctrl-C without making the command ignore it.
const RUN_THEN_CHOWN: &str = r#"
    workspace=$1 target=$2
    shift 2
    trap : HUP INT QUIT TERM
    "$@"
    status=$?
    trap "" HUP INT QUIT TERM
    apt=$(id -u _apt 2> /dev/null || echo 0)
    for dir in "$workspace/" "$target/" "$CARGO_HOME/"; do
        if [ "$(stat --format=%u "$dir")" = "$SUDO_UID" ]; then
            find "$dir" "(" -uid 0 -o -uid "$apt" ")" -exec chown -h "$SUDO_UID:$SUDO_GID" {} +
        fi
    done
    exit $status"#;

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Checks whether [`command`] will work. sudo may ask for a password.
pub(crate) fn is_available(purpose: &str) -> bool {
    is_root() || {
        eprintln!("xtask: using sudo to {purpose}");
        Command::new("sudo").arg("true").status().is_ok_and(|status| status.success())
    }
}

/// Prepares a command that runs as root. It keeps the environment, which may configure a proxy.
pub(crate) fn command(program: &str) -> Command {
    if is_root() {
        return Command::new(program);
    }
    let mut sudo = Command::new("sudo");
    sudo.args(["--preserve-env", "--set-home", program]);
    // These would make root create files in the user's directories.
    for name in ["XDG_CACHE_HOME", "XDG_RUNTIME_DIR"] {
        sudo.env_remove(name);
    }
    sudo
}

/// Replaces this process with the same xtask command as root, with the user's toolchain and build directory.
/// Returns if this is root already, or cannot become it.
///
/// One sudo for the whole command asks for the password once, however long the command takes.
pub(crate) fn rerun(purpose: &str) -> Result<(), Error> {
    if is_root() {
        return Ok(());
    }
    if !is_available(purpose) {
        eprintln!("xtask: sudo failed; continuing without root, so whatever needs it will fail");
        return Ok(());
    }
    let xtask = env::current_exe().context(|| "find this executable".into())?;
    let default_home = || env::home_dir().unwrap_or_default().join(".cargo");
    let cargo_home = env::var_os("CARGO_HOME").map_or_else(default_home, PathBuf::from);
    // sudo replaces PATH, and an ordinary user's lacks the administrative commands.
    let path = format!("PATH={}:/usr/local/sbin:/usr/sbin:/sbin", env::var("PATH").unwrap_or_default());
    let mut sudo = command("env");
    sudo.env("CARGO_HOME", cargo_home).args([&path, "sh", "-c", RUN_THEN_CHOWN, "sh"]);
    sudo.args([paths::workspace(), paths::target(), xtask]).args(env::args_os().skip(1));
    Err(Error::Spawn { program: "sudo".into(), source: sudo.exec() })
}
