//! Tests of `scifs create`, `scifs stat`, request metrics, and limits on file count and size.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use scifs_harness::{NODE_OPTIONS, Sandbox};

/// Closed files must not hold one of the daemon's descriptors.
#[test]
fn node_handles_more_files_than_its_descriptor_limit() {
    let sandbox = Sandbox::new("many");
    let mount = |name: &str, join: &str| {
        let mountpoint = sandbox.mkdir(name);
        let command = sandbox.command(&[&mountpoint, "-o", &format!("name={name},{NODE_OPTIONS}{join}")]);
        let mut limited = Command::new("prlimit");
        limited.arg("--nofile=900").arg(command.get_program()).args(command.get_args());
        limited.env("SCIFS_RUNTIME_DIR", sandbox.runtime()).stdin(Stdio::null());
        assert!(limited.output().unwrap().status.success());
        PathBuf::from(mountpoint)
    };
    let ant = mount("ant", "");
    let bee = mount("bee", &format!(",join={}", sandbox.address("ant")));
    let bytes = |number: usize| number.to_string().repeat(1 + number % 3 * 700);
    for number in 0..1200 {
        fs::write(ant.join(number.to_string()), bytes(number)).unwrap();
    }
    for mountpoint in [&bee, &ant] {
        for number in 0..1200 {
            assert!(
                fs::read_to_string(mountpoint.join(number.to_string())).unwrap() == bytes(number),
                "{number}"
            );
        }
    }
    for number in 0..1200 {
        fs::write(bee.join(number.to_string()), "changed").unwrap();
    }
    for number in 0..1200 {
        assert_eq!(fs::read_to_string(ant.join(number.to_string())).unwrap(), "changed", "{number}");
    }
}

#[test]
fn created_file_has_the_same_size_and_address_on_every_node() {
    let sandbox = Sandbox::new("create");
    let ant = sandbox.mount("ant", "");
    let bee = sandbox.join("bee", "ant", "");
    let stat = |path: &str| -> serde_json::Value {
        serde_json::from_str(&sandbox.ok(&["stat", path, "--json"])).unwrap()
    };
    let printed = sandbox.ok(&["create", &format!("{ant}/heap"), "--size", "1T"]);
    let local = stat(&format!("{ant}/heap"));
    let remote = stat(&format!("{bee}/heap"));
    assert_eq!(local["address"], remote["address"]);
    assert!(printed.contains(local["address"].as_str().unwrap()), "{printed}");
    assert_eq!((local["size_bytes"].as_u64(), remote["size_bytes"].as_u64()), (Some(1 << 40), Some(1 << 40)));
    assert_eq!(local["consistency"], "strict");
    for node in ["ant", "bee"] {
        assert!(sandbox.status(node)["used_bytes"].as_u64() < Some(1 << 20), "the file must be sparse");
    }
    assert!(sandbox.ok(&["stat", &format!("{bee}/heap")]).contains("1.0 TiB"));

    let address = "0x210000000000";
    sandbox.ok(&[
        "create",
        &format!("{bee}/given"),
        "--size",
        "4M",
        "--address",
        address,
        "--consistency",
        "strict",
    ]);
    let given = stat(&format!("{ant}/given"));
    assert_eq!((given["address"].as_str(), given["consistency"].as_str()), (Some(address), Some("strict")));
}

#[test]
fn replicas_come_from_the_file_or_else_its_directory_or_else_the_mount() {
    let sandbox = Sandbox::new("create-replicas");
    let ant = sandbox.mount("ant", "replicas=2");
    let replicas = |name: &str| {
        let text = sandbox.ok(&["stat", &format!("{ant}/{name}"), "--json"]);
        serde_json::from_str::<serde_json::Value>(&text).unwrap()["replicas"].as_u64()
    };
    let directory = sandbox.mkdir("ant/dir");
    assert_eq!(replicas("dir"), None);
    rustix::fs::setxattr(&directory, "user.scifs.replicas", b"3", rustix::fs::XattrFlags::empty()).unwrap();
    sandbox.ok(&["create", &format!("{ant}/plain"), "--size", "4K"]);
    sandbox.ok(&["create", &format!("{directory}/inherited"), "--size", "4K"]);
    sandbox.ok(&["create", &format!("{directory}/own"), "--size", "4K", "--replicas", "1"]);
    assert_eq!(["plain", "dir", "dir/inherited", "dir/own"].map(replicas), [2, 3, 3, 1].map(Some));
    assert!(sandbox.status("ant")["replication"]["under_replicated_files"].is_u64());
}

#[test]
fn address_is_reusable_right_after_unlink() {
    let sandbox = Sandbox::new("create-again");
    let file = format!("{}/file", sandbox.mount("ant", ""));
    let create = ["create", &file, "--size", "1G", "--address", "0x210000000000"];
    sandbox.ok(&create);
    std::fs::remove_file(&file).unwrap();
    sandbox.ok(&create);
}

#[test]
fn create_prints_non_utf8_names_lossily() {
    let sandbox = Sandbox::new("create-bytes");
    let dir = sandbox.mount("ant", "");
    let mut command = sandbox.command(&["create", "--json", "--size", "4M"]);
    let mut path = std::ffi::OsString::from(dir + "/");
    path.push(std::ffi::OsStr::from_bytes(b"f\xff"));
    let output = command.arg(path).output().unwrap();
    let info: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(info["path"].as_str().unwrap().ends_with("f\u{fffd}"), "{output:?}");
}

#[test]
fn failure_to_write_output_is_an_error() {
    let sandbox = Sandbox::new("full-output");
    sandbox.mount("ant", "");
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let output = sandbox.command(&["status", "ant", "--json"]).stdout(full).output().unwrap();
    assert_eq!(output.status.code(), Some(32), "{output:?}");
}

#[test]
fn failed_create_leaves_no_file() {
    let sandbox = Sandbox::new("create-refused");
    let ant = sandbox.mount("ant", "");
    let file = |name: &str| format!("{ant}/{name}");
    sandbox.ok(&["create", &file("first"), "--size", "4M", "--address", "0x300000000000"]);
    for (arguments, expected) in [
        (&["--size", "4M", "--address", "0x300000200000"][..], "omit --address"),
        (&["--size", "4M", "--address", "0x300000000001"], "multiple of 2 MiB"),
        (&["--size", "4M", "--address", "0x1000"], "multiple of 2 MiB"),
        (&["--size", "4M", "--consistency", "sloppy"], "use strict"),
        (&["--size", "4M", "--replicas", "9"], "1..=8"),
        (&["--size", "8000000T"], "8000000T"),
    ] {
        let second = file("second");
        let mut all = vec!["create", &second];
        all.extend_from_slice(arguments);
        let output = sandbox.scifs(&all);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains(expected), "{arguments:?}: {stderr}");
    }
    let output = sandbox.scifs(&["create", &file("first"), "--size", "4M"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("already exists"));
    let names: Vec<_> = std::fs::read_dir(&ant).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["first"], "no temporary file may remain");
}

#[test]
fn stat_reports_the_same_pages_and_homes_on_every_node() {
    let sandbox = Sandbox::new("stat-everywhere");
    let ant = sandbox.mount("ant", "");
    let join = format!("join={}", sandbox.address("ant"));
    let nodes = [ant, sandbox.mount("bee", &join), sandbox.mount("cat", &join)];
    let open = |node: usize| {
        std::fs::OpenOptions::new().read(true).write(true).open(format!("{}/file", nodes[node])).unwrap()
    };
    sandbox.ok(&["create", &format!("{}/file", nodes[0]), "--size", "64M"]);
    let stats = || {
        nodes.each_ref().map(|node| {
            let text = sandbox.ok(&["stat", &format!("{node}/file"), "--json"]);
            serde_json::from_str::<serde_json::Value>(&text).unwrap()
        })
    };
    for stat in stats() {
        assert_eq!(
            (stat["home"].to_string(), &stat["stats"]["pages_home"]),
            ("[]".into(), &0.into()),
            "{stat}"
        );
    }
    // ant and bee each touch one extent first, becoming its home. bee then reads one of ant's pages.
    open(0).write_all_at(&[1; 3 * 4096], 0).unwrap();
    open(1).write_all_at(&[2; 4096], 32 << 20).unwrap();
    open(1).read_exact_at(&mut [0; 100], 4096).unwrap();
    for stat in stats() {
        let (stats, on) = (&stat["stats"], &stat["stats"]["nodes"]);
        assert_eq!(stat["home"], serde_json::json!(["ant", "bee"]), "{stat}");
        assert_eq!((&stats["pages_home"], &stats["pages_exclusive"]), (&4.into(), &3.into()), "{stat}");
        assert_eq!((&stats["pages_shared"], &on["ant"]["home"]), (&2.into(), &3.into()), "{stat}");
        assert_eq!((&on["bee"]["exclusive"], &on["bee"]["shared"]), (&1.into(), &1.into()), "{stat}");
        assert_eq!((&on["cat"], &stats["silent"]), (&serde_json::Value::Null, &serde_json::json!([])));
    }
    let text = sandbox.ok(&["stat", &format!("{}/file", nodes[2])]);
    assert!(text.contains("on ant") && text.contains("ant, bee"), "{text}");
}

#[test]
fn requests_and_faults_are_counted_and_shown() {
    let sandbox = Sandbox::new("counted");
    let ant = sandbox.mount("ant", "");
    let file = std::fs::File::create(format!("{ant}/file")).unwrap();
    for at in 0..10 {
        file.write_all_at(&[1; 100], at * 100).unwrap();
    }
    let series = || sandbox.status("ant")["metrics"]["families"].as_array().unwrap().clone();
    let count = |kind: &str| {
        let family = series().into_iter().find(|family| family["name"] == "scifs_fuse_request_ns").unwrap();
        let all = family["series"].as_array().unwrap().clone();
        let one = all.into_iter().find(|series| series["labels"]["kind"] == kind);
        one.unwrap_or_else(|| panic!("no {kind}: {family}"))["value"]["count"].as_u64()
    };
    assert_eq!((count("write"), count("create")), (Some(10), Some(1)));
    assert!(sandbox.ok(&["status", "ant"]).contains("\nrequests "));
    assert!(series().iter().any(|family| family["name"] == "scifs_fault_ns"));
}

#[test]
fn maximum_file_size_is_16_tib() {
    const LAST: u64 = (16 << 40) - 1;
    let sandbox = Sandbox::new("largest");
    let ant = sandbox.mount("ant", "");
    let bee = sandbox.join("bee", "ant", "");
    let file = std::fs::File::create(format!("{ant}/file")).unwrap();
    file.write_all_at(b"x", LAST).unwrap();
    let error = file.write_all_at(b"x", LAST + 1).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::FileTooLarge, "{error}");
    assert!(file.set_len(LAST + 2).is_err());
    let remote = std::fs::File::open(format!("{bee}/file")).unwrap();
    let mut byte = [0];
    remote.read_exact_at(&mut byte, LAST).unwrap();
    assert_eq!((byte, remote.metadata().unwrap().len()), (*b"x", LAST + 1));
}
