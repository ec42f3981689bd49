//! Tests of `scifs doctor` in working and broken environments. They require root.

use std::process::{Command, Output};

use scifs_harness::{Sandbox, assert_success, libraries};
use serde_json::Value;

use super::programs::install;
use super::unprivileged::AS_NOBODY;

/// Lets other users mount, as udev does on most hosts.
const OPEN_FUSE: &str = "mknod -m 666 tmp/fuse c 10 229; mount --bind tmp/fuse /dev/fuse; chown 65534 run";

/// Runs a script in a mount namespace, in a directory with `scifs` and only its preload library. Checks that
/// no temporary mount or directory remains.
fn run(script: &str) -> Output {
    let sandbox = Sandbox::new("doctor");
    install(&sandbox);
    let script = format!(
        "umount -alc -t fuse.scifs 2>/dev/null || true
        mkdir tmp; mount -t tmpfs none tmp
        trap 'if ls tmp | grep doctor; then exit 99; fi' EXIT
        {script}"
    );
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "sh", "-ec", &script]).current_dir(&sandbox.dir);
    shell.env("SCIFS_RUNTIME_DIR", sandbox.runtime()).env("TMPDIR", sandbox.path("tmp")).output().unwrap()
}

fn report(script: &str, exit_code: i32) -> Value {
    let output = run(script);
    assert_eq!(output.status.code(), Some(exit_code), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["ready"], exit_code == 0);
    report
}

#[track_caller]
fn assert_check(report: &Value, name: &str, status: &str, fix: &str) {
    let check = report["checks"].as_array().unwrap().iter().find(|check| check["name"] == name).unwrap();
    assert_eq!(check["status"], status, "{check}");
    assert_eq!(check["fix"].is_null(), fix.is_empty(), "{check}");
    assert!(check["fix"].as_str().unwrap_or_default().contains(fix), "{check}");
}

#[test]
fn root_passes_the_checks_that_need_a_mount() {
    let printed = assert_success(&run("./scifs doctor --require kernel,userfaultfd"), "doctor");
    for start in ["ok       fuse ", "ok       kernel ", "ok       userfaultfd ", "warning  libraries "] {
        assert!(printed.lines().any(|line| line.starts_with(start)), "{printed}");
    }
    assert!(printed.contains("fix: install it with `cargo xtask install`"), "{printed}");
}

#[test]
fn missing_optional_features_are_warnings_unless_required() {
    let user =
        format!("{OPEN_FUSE}; prlimit --memlock=65536 --rtprio=0 {AS_NOBODY} env -u JAVA_HOME PATH=/nowhere");
    let lenient = report(&format!("{user} ./scifs doctor --json"), 0);
    assert_check(&lenient, "fuse", "ok", "");
    assert_check(&lenient, "kernel", "ok", "");
    assert_check(&lenient, "userfaultfd", "warning", "group scifs");
    assert_check(&lenient, "huge-folios", "ok", "");
    assert_check(&lenient, "priority", "warning", "rtprio 1");
    assert_check(&lenient, "java", "warning", "install version 17 or later");
    assert_check(&lenient, "nbd", "warning", "cargo xtask install");
    assert_check(&lenient, "memlock", "warning", "memlock unlimited");
    let strict = report(&format!("{user} ./scifs doctor --json --require java"), 2);
    assert_check(&strict, "java", "error", "JAVA_HOME");
}

#[test]
fn each_obstacle_to_mounting_is_an_error_with_its_fix() {
    for (prefix, fix) in [
        ("mount -t tmpfs none /dev; mknod -m 666 /dev/null c 1 3;".into(), "modprobe fuse"),
        (format!("{OPEN_FUSE}; chmod 600 /dev/fuse; {AS_NOBODY}"), "chmod 666 /dev/fuse"),
        (format!("{OPEN_FUSE}; mount --bind /dev/null /usr/bin/fusermount3; {AS_NOBODY}"), "package fuse3"),
        ("setpriv --bounding-set=-sys_admin".into(), "--cap-add SYS_ADMIN"),
        ("TMPDIR=/nowhere".into(), "set TMPDIR"),
    ] {
        let report = report(&format!("{prefix} ./scifs doctor --json"), 2);
        assert_check(&report, "fuse", "error", fix);
        assert_check(&report, "kernel", "warning", "fix fuse first");
    }
}

#[test]
fn pkg_config_passes_only_if_a_program_built_with_it_loads_this_library() {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
    let built = libraries().display();
    let rpath = "-Wl,--enable-new-dtags,-rpath,${libdir} ";
    for (flags, environment, status, fix) in [
        (rpath, "", "ok", ""),
        ("", "", "warning", "LD_LIBRARY_PATH"),
        (rpath, "PKG_CONFIG_LIBDIR=/nowhere", "warning", "lib/pkgconfig to PKG_CONFIG_PATH"),
        (rpath, &format!("LD_LIBRARY_PATH={built}"), "warning", "remove the other installation"),
    ] {
        let script = format!(
            "mkdir -p bin include lib/pkgconfig; mv scifs bin
            cp {built}/libscifs.so lib; cp {source}/bindings/c/include/scifs.h include
            sed -e s,@PREFIX@,$PWD, -e 's|@RPATH@|{flags}|' {source}/packaging/scifs.pc > lib/pkgconfig/scifs.pc
            unset LD_LIBRARY_PATH PKG_CONFIG_PATH
            env PKG_CONFIG_LIBDIR=$PWD/lib/pkgconfig {environment} bin/scifs doctor --json"
        );
        assert_check(&report(&script, 0), "pkg-config", status, fix);
    }
}
