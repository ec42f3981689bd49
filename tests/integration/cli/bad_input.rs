//! Mount failures. Each must print a one-line error with a remedy, exit with the right code and leave nothing
//! behind.

use std::process::{Command, Stdio};

use scifs_harness::{
    CLOSED_PORT, ChildGuard, NODE_OPTIONS, Sandbox, assert_success, is_mounted, scifs_program,
};

const USAGE: i32 = 1;
const FAILED: i32 = 32;
const SYSTEM: i32 = 2;

fn assert_fails(sandbox: &Sandbox, arguments: &[&str], exit: i32, expected: &[&str]) {
    let output = sandbox.scifs(arguments);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(exit), "{arguments:?}: {stderr}");
    for word in expected {
        assert!(stderr.contains(word), "{arguments:?}: {word:?} is not in: {stderr}");
    }
    assert!(
        !stderr.contains("panicked") && stderr.trim_end().lines().count() == 1,
        "{arguments:?}: {stderr}"
    );
}

#[test]
fn status_without_a_node_or_a_job_says_how_to_mount() {
    let sandbox = Sandbox::new("no-node");
    // The mount table would show the jobs and the shared mounts of other tests.
    let script = r#"mount -t tmpfs none /proc && exec "$0" status"#;
    let mut command = sandbox.external("unshare");
    let output = command.args(["--mount", "sh", "-c", script]).arg(scifs_program()).output().unwrap();
    assert_eq!(output.status.code(), Some(USAGE), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("scifs MOUNTPOINT"), "{output:?}");
}

#[test]
fn usage_errors_are_reported_before_mounting() {
    let sandbox = Sandbox::new("usage");
    let mountpoint = sandbox.mkdir("dsm");
    let file = sandbox.path("file");
    std::fs::write(&file, "").unwrap();
    let missing = sandbox.path("missing");
    assert_fails(&sandbox, &[&mountpoint, "-o", "memroy=1G"], USAGE, &["memroy", "did you mean memory?"]);
    assert_fails(&sandbox, &[&mountpoint, "-o", "allow_root"], USAGE, &["allow_root", "allow_other"]);
    assert_fails(&sandbox, &[&missing], USAGE, &[&missing, "mkdir -p"]);
    assert_fails(&sandbox, &[&file], USAGE, &[&file, "not a directory"]);
    assert_fails(&sandbox, &["/dev/sda1", &mountpoint], USAGE, &["/dev/sda1", "join=n1:7000"]);
    assert_fails(&sandbox, &["statsu", "ant"], USAGE, &["did you mean scifs status?"]);
    assert_fails(&sandbox, &[&mountpoint, "-o", "config=/nonexistent.toml"], USAGE, &["/nonexistent.toml"]);
    assert_fails(&sandbox, &["umount", &mountpoint], USAGE, &[&mountpoint, "not a SciFS mount"]);
    assert_fails(&sandbox, &["stat", &file], USAGE, &[&file, "not on a SciFS mount"]);
    assert_fails(&sandbox, &["create", &file, "--size", "1T"], USAGE, &["not on a SciFS mount"]);
    assert_fails(&sandbox, &["create", &file, "--size", "lots"], USAGE, &["lots", "--size 512M"]);
    assert_fails(&sandbox, &["create", &file, "--size", "1T", "--address", "x"], USAGE, &["--address"]);
    assert_fails(&sandbox, &["status", &mountpoint], USAGE, &[&mountpoint]);
    assert_fails(&sandbox, &["dev", "down", &mountpoint], USAGE, &["scifs dev up"]);
    assert_fails(&sandbox, &["dev", "up", "--nodes", "0", &mountpoint], USAGE, &["from 1 to"]);
    assert_fails(&sandbox, &["dev", "up", &mountpoint, "-o", "ro,name=x"], USAGE, &["name="]);
    assert_eq!(sandbox.scifs(&[&mountpoint, "-x"]).status.code(), Some(USAGE));
    assert!(!is_mounted(&mountpoint));
}

#[test]
fn busy_mountpoint_error_names_the_node() {
    let sandbox = Sandbox::new("taken");
    let mountpoint = sandbox.mount("ant", "");
    assert_fails(
        &sandbox,
        &[&mountpoint, "-o", &format!("name=bee,{NODE_OPTIONS}")],
        FAILED,
        &[&mountpoint, "node ant", "scifs umount"],
    );
    assert_eq!(sandbox.members(&mountpoint), 1);
}

#[test]
fn duplicate_name_is_rejected_locally_and_by_the_cluster() {
    let sandbox = Sandbox::new("name");
    let mountpoint = sandbox.mount("ant", "");
    let address = sandbox.address(&mountpoint);
    let other = sandbox.mkdir("other");
    let options = format!("name=ant,{NODE_OPTIONS},join={address}");
    assert_fails(&sandbox, &[&other, "-o", &options], USAGE, &["ant", "name="]);
    // A separate runtime directory simulates another host, so the cluster has to reject the name.
    let elsewhere = Sandbox::new("name-elsewhere");
    let output = elsewhere.scifs(&[&other, "-o", &options]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(matches!(output.status.code(), Some(USAGE | FAILED)), "{stderr}");
    assert!(stderr.contains("ant") && stderr.contains("name"), "{stderr}");
    assert!(!is_mounted(&other) && sandbox.members(&mountpoint) == 1);
}

#[test]
fn failed_startup_leaves_no_mount_or_process() {
    let sandbox = Sandbox::new("join");
    let mountpoint = sandbox.mkdir("dsm");
    let options = format!("name=ant,memory=64M,listen=127.0.0.1:0,failure_timeout_ms=300,join={CLOSED_PORT}");
    assert_fails(&sandbox, &[&mountpoint, "-o", &options], FAILED, &[CLOSED_PORT]);
    assert!(!is_mounted(&mountpoint) && sandbox.pid("ant").is_none());
    let metrics = format!("name=ant,{NODE_OPTIONS},metrics=192.0.2.1:1");
    assert_fails(&sandbox, &[&mountpoint, "-o", &metrics], SYSTEM, &["192.0.2.1:1", "metrics="]);
    assert!(!is_mounted(&mountpoint) && sandbox.pid("ant").is_none());
}

/// If the mount command is killed, the user assumes that the mount failed.
#[test]
fn daemon_unmounts_if_its_parent_has_exited() {
    let sandbox = Sandbox::new("abandoned");
    let mountpoint = sandbox.mkdir("dsm");
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let child = sandbox
        .command(&["--daemon", &mountpoint, "-o", &format!("name=ant,{NODE_OPTIONS}")])
        .stdout(writer)
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    assert_eq!(ChildGuard(child).wait_for_exit(), Some(FAILED));
    assert!(!is_mounted(&mountpoint) && sandbox.pid("ant").is_none());
}

/// Simulates a container by using a mount namespace with an empty `/dev`.
#[test]
fn missing_dev_fuse_error_suggests_a_fix() {
    let sandbox = Sandbox::new("no-device");
    let mountpoint = sandbox.mkdir("dsm");
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.args(["--user", "--map-root-user"]);
    }
    let script = r#"mount -t tmpfs none /dev && exec "$PROGRAM" "$POINT" -o "$OPTIONS""#;
    let output = command
        .args(["--mount", "sh", "-c", script])
        .env("PROGRAM", scifs_harness::scifs_program())
        .env("POINT", &mountpoint)
        .env("OPTIONS", format!("name=ant,{NODE_OPTIONS}"))
        .env("SCIFS_RUNTIME_DIR", sandbox.runtime())
        .stdin(Stdio::piped())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(SYSTEM), "{stderr}");
    assert!(stderr.contains("/dev/fuse") && stderr.contains("modprobe fuse"), "{stderr}");
}

#[test]
fn mounts_over_a_non_empty_directory() {
    let sandbox = Sandbox::new("not-empty");
    let mountpoint = sandbox.mkdir("dsm");
    std::fs::write(sandbox.dir.join("dsm/below"), "below").unwrap();
    sandbox.mount("dsm", "nonempty");
    assert!(std::fs::metadata(sandbox.dir.join("dsm/below")).is_err());
    sandbox.ok(&["umount", &mountpoint]);
    assert_eq!(std::fs::read_to_string(sandbox.dir.join("dsm/below")).unwrap(), "below");
}

#[test]
fn prints_help_and_version() {
    let sandbox = Sandbox::new("version");
    assert!(assert_success(&sandbox.scifs(&["-V"]), "-V").starts_with("scifs "));
    assert!(sandbox.ok(&["--help"]).contains("mount -t fuse scifs /dsm"));
    assert_eq!(sandbox.scifs(&[]).status.code(), Some(USAGE));
}
