//! Tests that data loss is visible: `scifs check`, the counts in `status` and `stat`, and `lseek`.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::process::Command;

use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use rustix::process::Signal;
use scifs_harness::{Sandbox, signal, wait_for};
use serde_json::{Value, json};

const PAGE: u64 = 4096;
const FAILED: Option<i32> = Some(32);

fn two_nodes(sandbox: &Sandbox, options: &str) -> (String, String) {
    let ant = sandbox.mount("ant", options);
    (ant, sandbox.join("bee", "ant", options))
}

/// Calls `write` with the mountpoint of one of two nodes, kills that node, and returns the other mountpoint.
fn write_and_crash(sandbox: &Sandbox, write: impl FnOnce(&str)) -> String {
    let (ant, bee) = two_nodes(sandbox, "memory=1G");
    write(&bee);
    sandbox.crash("bee");
    ant
}

fn check(sandbox: &Sandbox, mountpoint: &str) -> (Option<i32>, Value) {
    let output = sandbox.scifs(&["check", mountpoint, "--json"]);
    (output.status.code(), serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}")))
}

#[test]
fn damage_is_reported_within_size_and_layout_until_it_is_repaired() {
    let sandbox = Sandbox::new("check");
    let ant = write_and_crash(&sandbox, |bee| {
        fs::create_dir(format!("{bee}/dir")).unwrap();
        fs::write(format!("{bee}/dir/large"), vec![1; 1200 * PAGE as usize]).unwrap();
        fs::write(format!("{bee}/small"), [1; 100]).unwrap();
        assert_eq!(sandbox.ok(&["check", bee]), "0 damaged files, 0 unavailable pages\n");
    });
    let large = format!("{ant}/dir/large");
    let small = format!("{ant}/small");
    fs::write(format!("{ant}/intact"), "data").unwrap();

    let output = sandbox.scifs(&["check", &ant]);
    let expected = format!(
        "{large}: 1200 unavailable pages, bytes 0-4915199\n{small}: 1 unavailable page, bytes 0-99\n\
         2 damaged files, 1201 unavailable pages\n"
    );
    assert_eq!((output.status.code(), String::from_utf8(output.stdout).unwrap()), (FAILED, expected));
    assert!(String::from_utf8_lossy(&output.stderr).contains("restore"));
    assert_eq!(sandbox.status(&ant)["unavailable_pages"], 1201);
    assert!(sandbox.ok(&["status", &ant]).contains("unavailable pages 1201"));
    assert!(sandbox.ok(&["stat", &large]).contains("unavailable pages 1200"));
    let stat: Value = serde_json::from_str(&sandbox.ok(&["stat", &small, "--json"])).unwrap();
    assert_eq!(stat["unavailable_pages"], 1);

    let file = File::options().write(true).open(&large).unwrap();
    file.write_all_at(&[2; PAGE as usize], PAGE).unwrap();
    fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 10 * PAGE, 600 * PAGE).unwrap();
    file.set_len(1000 * PAGE).unwrap();
    file.set_len(2000 * PAGE).unwrap();
    let ranges = [(0, 1), (2, 8), (610, 390)]
        .map(|(first, pages)| json!({ "offset": first * PAGE, "length": pages * PAGE }));
    let (_, report) = check(&sandbox, &ant);
    assert_eq!(report["damaged_files"][0]["path"], large);
    assert_eq!(report["damaged_files"][0]["ranges"], json!(ranges));

    fs::remove_file(large).unwrap();
    fs::write(small, "restored").unwrap();
    assert_eq!(check(&sandbox, &ant).0, Some(0));
    assert_eq!(sandbox.status(&ant)["unavailable_pages"], 0);
}

#[test]
fn lseek_reports_unavailable_pages_as_data() {
    let sandbox = Sandbox::new("check-seek");
    let ant = write_and_crash(&sandbox, |bee| fs::write(format!("{bee}/file"), [1; 40_000]).unwrap());
    let file = File::open(format!("{ant}/file")).unwrap();
    assert_eq!(seek(&file, SeekFrom::Data(0)), Ok(0));
    assert_eq!(seek(&file, SeekFrom::Hole(0)), Ok(40_000));
}

#[test]
fn damage_that_exceeds_one_reply_is_listed_completely() {
    let sandbox = Sandbox::new("check-many");
    let files = scios::sample_size(20, 10_000);
    let ant = write_and_crash(&sandbox, |bee| {
        fs::write(format!("{bee}/striped"), vec![1; 1024 * PAGE as usize]).unwrap();
        for number in 0..files {
            fs::write(format!("{bee}/{number}"), "data").unwrap();
        }
    });
    let file = File::options().write(true).open(format!("{ant}/striped")).unwrap();
    for pair in 0..512 {
        file.write_all_at(&[2; PAGE as usize], 2 * pair * PAGE).unwrap();
    }
    let (_, report) = check(&sandbox, &ant);
    assert_eq!(report["unavailable_pages"], files + 512);
    assert_eq!(report["damaged_files"][files]["ranges"].as_array().unwrap().len(), 512);
}

#[test]
fn names_in_unreadable_directories_are_not_revealed() {
    let sandbox = Sandbox::new("check-private");
    let is_root = rustix::process::geteuid().is_root();
    let ant = write_and_crash(&sandbox, |bee| {
        let dir = format!("{bee}/private");
        fs::create_dir(&dir).unwrap();
        fs::write(format!("{dir}/name"), "data").unwrap();
        fs::set_permissions(&dir, PermissionsExt::from_mode(0o300)).unwrap();
    });
    let mut command = Command::new("setpriv");
    command.args(is_root.then_some("--bounding-set=-dac_override,-dac_read_search"));
    command.args([scifs_harness::scifs_program(), "check", &ant]).env("SCIFS_RUNTIME_DIR", sandbox.runtime());
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), FAILED, "{output:?}");
    assert!(output.stdout.starts_with(b"inode 3 (no accessible path): 1 unavailable page"), "{output:?}");
}

#[test]
fn paused_member_fails_the_check_and_does_not_block_status() {
    let sandbox = Sandbox::new("check-paused");
    let (ant, _) = two_nodes(&sandbox, "failure_timeout_ms=60000");
    // Until the recovery after the join has ended, a node counts itself as silent too.
    wait_for("the recovery", || (sandbox.status(&ant)["silent"] == json!([])).then_some(()));
    signal(sandbox.pid("bee").unwrap(), Signal::STOP);
    wait_for("the pause", || (sandbox.status(&ant)["silent"] == json!(["bee"])).then_some(()));
    assert!(sandbox.ok(&["status", &ant]).contains("no answer from bee"));
    let (code, report) = check(&sandbox, &ant);
    assert_eq!((code, &report["silent"]), (FAILED, &json!(["bee"])));
}
