//! Tests of xtask on a machine without apt and dpkg, which a nearly empty `PATH` imitates.

use std::os::unix::fs::symlink;
use std::process::{Command, Output};

/// Runs xtask with only these programs on its `PATH`.
fn xtask(programs: &[&str], arguments: &[&str]) -> Output {
    let dir = tempfile::tempdir().unwrap();
    for program in programs {
        symlink("/bin/true", dir.path().join(program)).unwrap();
    }
    let mut xtask = Command::new(env!("CARGO_BIN_EXE_xtask"));
    xtask.args(arguments).env("PATH", dir.path()).env("CARGO_TARGET_DIR", dir.path()).output().unwrap()
}

#[test]
fn setup_succeeds_without_apt_if_nothing_is_missing() {
    let output = xtask(&["javac", "mvn", "fusermount3"], &["setup", "java", "fuse"]);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn setup_lists_exactly_what_is_missing() {
    let list = "this machine lacks:\n  the program mvn (Debian's package: maven)\n";
    let dry_run = xtask(&["javac"], &["setup", "--dry-run", "java"]);
    assert_eq!(dry_run.status.code(), Some(1));
    assert_eq!(String::from_utf8_lossy(&dry_run.stdout), format!("setup: {list}"));

    let output = xtask(&["javac"], &["setup", "java"]);
    assert_eq!(output.status.code(), Some(125));
    assert!(String::from_utf8_lossy(&output.stderr).contains(list), "{output:?}");
}

#[test]
fn package_asks_for_debian_before_it_builds() {
    let output = xtask(&[], &["package"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains(".deb needs apt and dpkg"), "{output:?}");
    assert!(output.stdout.is_empty(), "{output:?}");
}
