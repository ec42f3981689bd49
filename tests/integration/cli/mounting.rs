//! Tests of every way to mount and unmount.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use rustix::process::Signal;
use scifs_harness::{
    ChildGuard, NODE_OPTIONS, Sandbox, assert_success, is_mounted, is_running, signal, wait_for,
};

fn run(program: &str, arguments: &[&str]) -> Output {
    Command::new(program).args(arguments).stdin(Stdio::null()).output().unwrap()
}

#[test]
fn a_soft_limit_on_file_sizes_does_not_affect_a_node_and_a_hard_one_is_refused() {
    let sandbox = Sandbox::new("file-size");
    let mountpoint = sandbox.mkdir("ant");
    let mount = |limits: &str| {
        let mut command = sandbox.external("prlimit");
        command.arg(format!("--fsize={limits}")).arg(sandbox.program());
        command.args([&mountpoint, "-o", &format!("name=ant,{NODE_OPTIONS}")]).output().unwrap()
    };
    let refused = mount("1000000000");
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("ulimit -S -f"), "{refused:?}");

    assert_success(&mount("4096:"), "with a soft limit");
    let file = format!("{mountpoint}/file");
    std::fs::write(&file, [7; 100_000]).unwrap();
    assert_eq!(std::fs::read(&file).unwrap(), [7; 100_000]);
}

#[test]
fn mount_returns_when_ready_and_umount_stops_the_node() {
    let sandbox = Sandbox::new("returns");
    let mountpoint = sandbox.mount("ant", "");
    assert!(is_mounted(&mountpoint));
    assert_eq!(std::fs::read_dir(&mountpoint).unwrap().count(), 0);
    let status = sandbox.status(&mountpoint);
    assert_eq!(
        (status["name"].as_str(), status["mount"]["mountpoint"].as_str()),
        (Some("ant"), Some(&*mountpoint))
    );
    let pid = sandbox.pid("ant").unwrap();
    assert_eq!(status["pid"], pid);
    sandbox.ok(&["umount", &mountpoint]);
    assert!(
        !is_mounted(&mountpoint) && !sandbox.socket("ant").exists(),
        "umount must wait for the node to exit"
    );
    assert!(!is_running(pid));
}

#[test]
fn umount_and_fusermount3_trigger_a_graceful_leave() {
    let sandbox = Sandbox::new("outside");
    let first = sandbox.mount("ant", "");
    let join = format!("join={}", sandbox.address("ant"));
    for (program, arguments) in [("umount", &[][..]), ("fusermount3", &["-u"])] {
        let mountpoint = sandbox.mount("bee", &join);
        assert_eq!(sandbox.members(&first), 2);
        let mut arguments = arguments.to_vec();
        arguments.push(&mountpoint);
        assert_success(&run(program, &arguments), program);
        wait_for("the node to exit", || (!sandbox.socket("bee").exists()).then_some(()));
        // Only a graceful leave is this fast; detecting a dead node takes the failure timeout.
        assert_eq!(sandbox.members(&first), 1);
    }
}

/// Runs the real mount(8), in a mount namespace where `/usr/local/bin` holds only the binary under test.
#[test]
fn mount_8_works_with_every_source_syntax() {
    let sandbox = Sandbox::new("literal");
    let first = sandbox.mount("ant", "");
    let address = sandbox.address(&first);
    let mountpoint = sandbox.mkdir("dsm");
    sandbox.mkdir("scifs");
    let fstab = sandbox.path("fstab");
    std::fs::write(
        &fstab,
        format!(
            "scifs {mountpoint} fuse.scifs join={address},name=bee,{NODE_OPTIONS},noauto,x-test.option,_netdev 0 0\n"
        ),
    )
    .unwrap();
    let own = format!("name=bee,{NODE_OPTIONS}");
    let script = r#"
        set -e
        mount -t tmpfs none /usr/local/bin
        touch /usr/local/bin/scifs
        mount --bind "$PROGRAM" /usr/local/bin/scifs
        "$@"
        test "$(stat -f -c %T "$POINT")" = fuseblk -o "$(findmnt -no FSTYPE "$POINT")" = fuse.scifs
        findmnt -no OPTIONS "$POINT" | grep -q nosuid,nodev
        scifs status "$POINT" --json
        scifs umount "$POINT"
    "#;
    for line in [
        format!("mount -t fuse scifs {mountpoint} -o join={address},{own}"),
        format!("mount -t fuse scifs#{address} {mountpoint} -o {own}"),
        format!("mount -t fuse.scifs {address} {mountpoint} -o {own}"),
        format!("mount --fstab {fstab} {mountpoint}"),
        format!("mount.fuse3 scifs {mountpoint} -o join={address},{own}"),
    ] {
        let mut command = Command::new("unshare");
        if !rustix::process::geteuid().is_root() {
            command.args(["--user", "--map-root-user"]);
        }
        let output = command
            .args(["--mount", "sh", "-c", script, "sh"])
            .args(line.split(' '))
            .env("PROGRAM", scifs_harness::scifs_program())
            .env("POINT", &mountpoint)
            .env("SCIFS_RUNTIME_DIR", sandbox.runtime())
            // This directory contains an entry named `scifs`, which must not affect the source.
            .current_dir(&sandbox.dir)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let status: serde_json::Value = serde_json::from_str(&assert_success(&output, &line)).unwrap();
        assert_eq!(status["members"].as_array().unwrap().len(), 2, "{line}: {status}");
    }
    assert_eq!(sandbox.members(&first), 1);
}

/// mount.fuse3 accepts an executable's path as the type, so `mount` works without installing `scifs`.
#[test]
fn mount_8_accepts_the_executable_path_as_the_type() {
    if !rustix::process::geteuid().is_root() {
        // mount(8) requires root. Other users go through fusermount3, which is tested below.
        return assert!(!run("mount", &["-t", "fuse", "x", "/nonexistent"]).status.success());
    }
    let sandbox = Sandbox::new("path-type");
    let mountpoint = sandbox.mkdir("dsm");
    let output = Command::new("mount")
        .args([
            "-t",
            "fuse",
            scifs_harness::scifs_program(),
            &mountpoint,
            "-o",
            &format!("name=ant,{NODE_OPTIONS}"),
        ])
        .env("SCIFS_RUNTIME_DIR", sandbox.runtime())
        .output()
        .unwrap();
    assert_success(&output, "mount");
    assert_eq!(sandbox.members(&mountpoint), 1);
    sandbox.ok(&["umount", &mountpoint]);
}

#[test]
fn foreground_mount_unmounts_on_a_signal() {
    let sandbox = Sandbox::new("foreground");
    for sent in [Signal::TERM, Signal::INT] {
        let mountpoint = sandbox.mkdir("dsm");
        let options = format!("name=ant,{NODE_OPTIONS}");
        let child = sandbox
            .command(&[&mountpoint, "-f", "-o", &options])
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut node = ChildGuard(child);
        wait_for("the mount", || is_mounted(&mountpoint).then_some(()));
        wait_for("the node", || sandbox.scifs(&["status", "ant"]).status.success().then_some(()));
        signal(node.0.id(), sent);
        assert_eq!(node.wait_for_exit(), Some(0));
        assert!(!is_mounted(&mountpoint) && !sandbox.socket("ant").exists());
        assert!(node.stderr().contains("view"), "it logs to stderr");
    }
}

#[test]
fn background_daemon_detaches_from_terminal_directory_and_session() {
    let sandbox = Sandbox::new("background");
    let mountpoint = sandbox.mount("ant", "");
    let pid = sandbox.pid("ant").unwrap();
    let link = |name: &str| std::fs::read_link(format!("/proc/{pid}/{name}")).unwrap();
    assert_eq!(link("cwd"), Path::new("/"));
    assert_eq!((link("fd/0"), link("fd/1")), ("/dev/null".into(), "/dev/null".into()));
    let log = link("fd/2");
    assert!(log == Path::new("/dev/null") || log == sandbox.runtime().join("ant.log"), "{}", log.display());
    let session = rustix::process::getsid(rustix::process::Pid::from_raw(pid as i32)).unwrap();
    assert_eq!(session.as_raw_nonzero().get() as u32, pid);
    assert_eq!(std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap().trim(), "scifs");
    sandbox.ok(&["leave", &mountpoint]);
    wait_for("the unmount", || (!is_mounted(&mountpoint)).then_some(()));
}

#[test]
fn busy_mount_requires_a_lazy_unmount() {
    let sandbox = Sandbox::new("in-use");
    let mountpoint = sandbox.mount("ant", "");
    let mut user = ChildGuard(Command::new("sleep").arg("600").current_dir(&mountpoint).spawn().unwrap());
    let output = sandbox.scifs(&["umount", &mountpoint]);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(32), "{stderr}");
    assert!(stderr.contains("in use") && stderr.contains("--lazy"), "{stderr}");
    assert!(is_mounted(&mountpoint) && sandbox.members(&mountpoint) == 1, "the node must keep running");
    let pid = sandbox.pid("ant").unwrap();
    let lazy = ChildGuard(sandbox.command(&["umount", "--lazy", &mountpoint]).spawn().unwrap());
    wait_for("the mount to be detached", || (!is_mounted(&mountpoint)).then_some(()));
    // The remaining user keeps the node alive, but a signal still stops it.
    signal(pid, Signal::TERM);
    assert_eq!({ lazy }.wait_for_exit(), Some(0));
    assert!(user.0.try_wait().unwrap().is_none());
}

#[test]
fn auto_unmount_removes_the_mount_of_a_killed_node() {
    let sandbox = Sandbox::new("auto");
    let mountpoint = sandbox.mount("ant", "auto_unmount");
    signal(sandbox.pid("ant").unwrap(), Signal::KILL);
    wait_for("the unmount", || (!is_mounted(&mountpoint)).then_some(()));
    assert_eq!(sandbox.mount("ant", ""), mountpoint, "the name and mountpoint must be reusable");
    sandbox.ok(&["umount", &mountpoint]);
}

#[test]
fn stale_mount_is_reported_and_can_be_removed() {
    let sandbox = Sandbox::new("killed");
    let mountpoint = sandbox.mount("ant", "");
    signal(sandbox.pid("ant").unwrap(), Signal::KILL);
    wait_for("the connection to be aborted", || std::fs::metadata(&mountpoint).is_err().then_some(()));
    let again = sandbox.scifs(&[&mountpoint, "-o", &format!("name=ant,{NODE_OPTIONS}")]);
    let stderr = String::from_utf8_lossy(&again.stderr);
    assert!(again.status.code() == Some(32) && stderr.contains("has died"), "{stderr}");
    let status = sandbox.scifs(&["status", &mountpoint]);
    assert_eq!(status.status.code(), Some(32));
    sandbox.ok(&["umount", &mountpoint]);
    assert_eq!(sandbox.mount("ant", ""), mountpoint);
}

/// Uses a mount namespace to make `/dev/fuse` world-accessible, as it is on hosts with udev.
#[test]
fn unprivileged_user_mounts_through_fusermount3() {
    let sandbox = Sandbox::new("user");
    let mountpoint = sandbox.mkdir("dsm");
    if !rustix::process::geteuid().is_root() {
        sandbox.mount("dsm", "");
        return drop(sandbox.ok(&["umount", &mountpoint]));
    }
    let program = sandbox.path("scifs");
    std::fs::copy(scifs_harness::scifs_program(), &program).unwrap();
    std::fs::set_permissions(&sandbox.dir, PermissionsExt::from_mode(0o755)).unwrap();
    for path in [&mountpoint, &sandbox.path("run")] {
        std::os::unix::fs::chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
    }
    let script = r#"
        set -e
        mknod -m 666 "$TEST_DIR/fuse" c 10 229
        mount --bind "$TEST_DIR/fuse" /dev/fuse
        as_user() { setpriv --reuid=65534 --regid=65534 --clear-groups "$@"; }
        cd /
        as_user "$TEST_DIR/scifs" "$POINT" -o "$OPTIONS"
        as_user /usr/bin/python3 -c "$MAPPER"
        findmnt --noheadings --output FSTYPE,OPTIONS "$POINT"
        as_user "$TEST_DIR/scifs" status "$POINT" --json | grep '"standing": "serving"'
        as_user "$TEST_DIR/scifs" umount "$POINT"
        findmnt "$POINT" && exit 1
        exit 0
    "#;
    let output = Command::new("unshare")
        .args(["--mount", "sh", "-c", script])
        .env("TEST_DIR", &sandbox.dir)
        .env("MAPPER", MAPPER)
        .env("SCIFS_FORCE_WRITEBACK_BARRIER", "1")
        .env("POINT", &mountpoint)
        .env("OPTIONS", format!("name=ant,{NODE_OPTIONS}"))
        .env("SCIFS_RUNTIME_DIR", sandbox.runtime())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let printed = assert_success(&output, "as nobody");
    assert!(printed.contains("fuse.scifs") && printed.contains("user_id=65534"), "{printed}");
    // Only debug builds can be forced to use the writeback barrier.
    assert!(!cfg!(debug_assertions) || printed.contains("/.scifs-private-"), "{printed}");
}

/// Stores to a mapping of an unlinked file, and lists the daemon's descriptors.
const MAPPER: &str = r#"
import json, mmap, os, subprocess, tempfile
point = os.environ["POINT"]
status = json.loads(subprocess.check_output([os.environ["TEST_DIR"] + "/scifs", "status", point, "--json"]))
with tempfile.TemporaryFile(dir=point) as file:
    file.truncate(4096)
    with mmap.mmap(file.fileno(), 4096) as mapping:
        mapping[0] = 7
        subprocess.run(["ls", "-l", "/proc/%d/fd" % status["pid"]])
        assert os.pread(file.fileno(), 1, 0) == bytes([7])
"#;

const NOBODY: u32 = 65534;
