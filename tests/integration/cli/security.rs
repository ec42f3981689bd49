//! What an unprivileged local user can and cannot do; see `SECURITY.md`. These tests require root.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::process::{Command, Output};

use rustix::fs::StatVfsMountFlags;
use scifs_client::abi;
use scifs_harness::{NODE_OPTIONS, Sandbox, assert_success, wait_for};

use crate::mount::process::{EBADF, EINVAL, ETIMEDOUT, Process, Reply, TIMEOUT, value};

const NOBODY: u32 = 65534;

fn chmod(path: impl AsRef<Path>, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn process_of(uid: u32, mountpoint: &str) -> Process {
    let mut process = Process::start(mountpoint.as_ref());
    process.run(&format!("become {uid}"));
    process
}

/// Runs a script with empty `/tmp`, `/run` and `/var/lib`. Its PID namespace ends all nodes when it exits.
fn run_isolated(script: &str) -> String {
    let prologue = r#"
        exec 3<"$PROGRAM"
        for dir in /tmp /run /var/lib; do mount -t tmpfs none $dir; done
        cat <&3 >/tmp/scifs; chmod 755 /tmp/scifs /run /var/lib; cd /tmp
        nobody="setpriv --reuid=65534 --regid=65534 --clear-groups"
        # Starts a node and waits until it has joined or failed.
        start() { { "$@" -o "$OPTIONS" 2>&1 & } | grep -m1 '^scifs: '; }
        address() { grep -o '127.0.0.1:[0-9]*'; }
    "#;
    let output = Command::new("unshare")
        .args(["--pid", "--kill-child", "--mount-proc", "sh", "-ec", &format!("{prologue}{script}")])
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .env("SCIFS_LOG", "off")
        .env("PROGRAM", scifs_harness::scifs_program())
        .env("OPTIONS", NODE_OPTIONS)
        .output()
        .unwrap();
    assert_success(&output, script)
}

fn assert_contains(printed: &str, expected: &[&str]) {
    for text in expected {
        assert!(printed.contains(text), "{text:?} is not in: {printed}");
    }
}

#[test]
fn another_user_joins_only_with_a_copy_of_the_secret() {
    let printed = run_isolated(
        "ant=$(start ./scifs node -o name=ant | address)
        start $nobody ./scifs node $ant
        ./scifs status ant
        install -o 65534 -m 600 /var/lib/scifs/secret copy
        start $nobody ./scifs node $ant -o name=bee,secret=copy",
    );
    assert_contains(&printed, &["another secret", "by /var/lib/scifs/secret", "bee is member 2 of 2"]);
}

#[test]
fn the_default_secret_does_not_depend_on_the_environment() {
    let printed = run_isolated(
        "mkdir foreign; chown 1 foreign
        foreign='env HOME=/tmp/foreign XDG_RUNTIME_DIR=/tmp/foreign XDG_STATE_HOME=/tmp/foreign'
        mount -o remount,bind,ro /var/lib
        ant=$(start ./scifs node | address)
        mount -o remount,bind,rw /var/lib
        start $foreign ./scifs node $ant -o name=bee
        cat=$(start $nobody ./scifs node | address)
        start $nobody $foreign ./scifs node $cat -o name=dog
        rmdir foreign",
    );
    assert_contains(&printed, &["bee is member 2 of 2", "dog is member 2 of 2"]);
}

#[test]
fn a_planted_secret_is_never_used() {
    let printed = run_isolated(
        "install -d -o 1 -m 777 scifs-65534
        head -c 32 /dev/zero >known; install -o 65534 -m 600 known scifs-65534/secret
        start $nobody ./scifs node
        install -d -o 65534 own; export XDG_RUNTIME_DIR=/tmp/own
        start $nobody ./scifs node
        $nobody ./scifs status",
    );
    assert_contains(
        &printed,
        &["scifs-65534: owned or writable by another user", "by /tmp/own/scifs/secret"],
    );
}

#[test]
fn the_control_socket_refuses_other_users_whatever_its_mode() {
    let printed = run_isolated(
        "mkdir -m 755 /run/scifs; umask 0
        start ./scifs node -o name=ant
        $nobody ./scifs status /run/scifs/ant.sock || echo refused",
    );
    assert_contains(&printed, &["ant is member", "refused"]);
}

#[test]
fn set_id_bits_and_devices_require_an_explicit_option() {
    let sandbox = Sandbox::new("suid");
    let nosuid = StatVfsMountFlags::NOSUID;
    let nodev = StatVfsMountFlags::NODEV;
    for (name, options, expected) in [
        ("ant", "", nosuid | nodev),
        ("bee", "allow_suid,dev,suid", nodev),
        ("cat", "allow_dev,dev,suid", nosuid),
    ] {
        let flags = rustix::fs::statvfs(sandbox.mount(name, options)).unwrap().f_flag;
        assert_eq!(flags & (nosuid | nodev), expected, "{options}");
    }
}

#[test]
fn only_a_read_write_descriptor_gets_a_ticket() {
    let sandbox = Sandbox::new("ticket");
    let writable = sandbox.mount("ant", "");
    let read_only = sandbox.join("bee", "ant", "ro");
    let bound = sandbox.mkdir("bound");
    assert_success(
        &Command::new("mount").args(["-o", "bind,ro", &writable, &bound]).output().unwrap(),
        "bind",
    );
    fs::write(format!("{writable}/file"), "data").unwrap();
    let mut process = process_of(0, &writable);
    for (mount, mode) in
        [(&read_only, "r"), (&bound, "r"), (&bound, "ioctl"), (&writable, "r"), (&writable, "w")]
    {
        process.run(&format!("open file {mount}/file {mode}"));
        assert_eq!(process.try_run("attach file"), value(0), "{mount} {mode}");
        if mode != "w" {
            assert_eq!(process.try_run("prefetch file 0 1 write"), EBADF, "{mount} {mode}");
        }
    }
}

#[test]
fn only_listed_users_attach_and_none_takes_every_slot() {
    let sandbox = Sandbox::new("fast-users");
    let mountpoint = sandbox.mount("ant", "allow_other,fast_path_users=7:nobody");
    let [mut root, mut listed, mut other] = [0, NOBODY, 1].map(|uid| process_of(uid, &mountpoint));
    root.open("file");
    root.run("truncate file 4096");
    chmod(format!("{mountpoint}/file"), 0o666);
    listed.open("file");
    listed.run("share file 1");
    listed.run("store file 0 7");
    other.open("file");
    assert_eq!(other.try_run("attach file"), value(abi::UNTRUSTED));
    let server = listed.run("server file");
    assert_eq!(other.try_run(&format!("fill_slots {server} 1")), value(0));
    let attached: u32 = listed.run(&format!("fill_slots {server} 1100")).parse().unwrap();
    assert!((1..1024).contains(&attached), "{attached}");
    root.run("share file 1");
    assert_eq!(root.try_run("load file 0"), value(7));
}

#[test]
fn the_daemon_takes_only_a_socket_pair_of_a_user_with_a_ticket() {
    const EACCES: Reply = Reply::Errno(13);
    let sandbox = Sandbox::new("connect");
    let mountpoint = sandbox.mount("ant", "allow_other,fast_path_users=nobody");
    let [mut process, mut unlisted] = [0, 1].map(|uid| process_of(uid, &mountpoint));
    process.open("file");
    process.run("truncate file 4096");
    chmod(format!("{mountpoint}/file"), 0o666);
    unlisted.open("file");
    unlisted.run("attach file");
    assert_eq!(unlisted.try_run("offer file pair"), EACCES);
    assert_eq!(process.try_run("offer file pair"), EACCES);

    process.run("become 65534");
    process.run("attach file");
    assert_eq!(process.try_run("offer file previous"), EINVAL, "created by another user");
    assert_eq!(process.try_run("offer file closed"), EBADF);
    for what in ["negative", "reserved", "cookie", "file", "stream", "tcp", "unconnected"] {
        // EMFILE: the daemon has not yet closed the earlier descriptors.
        let offer =
            || Some(process.try_run(&format!("offer file {what}"))).filter(|r| *r != Reply::Errno(24));
        assert_eq!(wait_for("pending closes", offer), EINVAL, "{what}");
    }

    // The client keeps the socket, which stays readable. The daemon must stop polling it.
    wait_for("pending closes", || (process.try_run("offer file pair") == value(0)).then_some(()));
    let inode = format!(" ino:{:x} ", process.run("offered_inode").parse::<u64>().unwrap());
    let descriptors = format!("/proc/{}/fdinfo", sandbox.pid("ant").unwrap());
    let is_polled = || {
        let mut all = fs::read_dir(&descriptors).unwrap().flatten();
        all.any(|entry| fs::read_to_string(entry.path()).is_ok_and(|info| info.contains(&inode)))
    };
    wait_for("the socket to leave the epoll set", || (!is_polled()).then_some(()));
    process.run("share file 1");
    process.run("store file 0 7");
}

#[test]
fn barrier_names_are_scoped_by_user() {
    let sandbox = Sandbox::new("barrier-users");
    let ant = sandbox.mount("ant", "allow_other");
    let bee = sandbox.join("bee", "ant", "allow_other");
    let [mut first, mut second, mut intruder] = [(1, &ant), (1, &bee), (NOBODY, &bee)].map(|(uid, mount)| {
        let mut process = process_of(uid, mount);
        process.open_as(".", "r");
        process
    });
    first.run_until_blocked("barrier . phase 2");
    assert_eq!(intruder.try_run("barrier . phase 2 200"), ETIMEDOUT);
    let is_leader = second.run("barrier . phase 2") == "1";
    assert_eq!(first.recv(TIMEOUT), value(u8::from(!is_leader)));
}

#[test]
fn dev_commands_reject_a_directory_prepared_by_another_user() {
    let sandbox = Sandbox::new("dev-foreign");
    let dir = sandbox.mkdir("tmp/dsm");
    let victim = sandbox.mkdir("victim");
    chmod(sandbox.path("tmp"), 0o1777);
    let state = format!("{dir}/.scifs-dev.json");
    fs::write(&state, format!(r#"{{"made_folder":false,"runtime":"{victim}","nodes":[]}}"#)).unwrap();
    for path in [&dir, &state] {
        chown(path, Some(NOBODY), None).unwrap();
    }
    for command in ["down", "up"] {
        let Output { stderr, .. } = sandbox.scifs(&["dev", command, &dir]);
        assert!(Path::new(&victim).exists());
        assert_contains(&String::from_utf8_lossy(&stderr), &["belongs to user 65534"]);
    }
}
