//! Tests of `scifs hot` on real mounts.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::process::Command;

use rustix::process::Signal;
use scifs_harness::{Sandbox, assert_success, signal, wait_for};
use serde_json::{Value, json};

use super::programs::{Driver, Linkage, PROT_READ_WRITE, Pair, compile, install};

const PAGE: u64 = 4096;
const ROUNDS: u64 = 30;
const USAGE: Option<i32> = Some(1);
const FAILED: Option<i32> = Some(32);

/// Returns a word in which every byte differs from that of the previous step.
fn word(step: u64) -> u64 {
    step * 0x0101_0101_0101_0101
}

/// Lets two nodes take turns to write `length` bytes, each at its own offset.
pub(super) fn alternate(paths: &[String; 2], offsets: [u64; 2], length: usize) {
    let files = paths.each_ref().map(|path| File::options().write(true).open(path).unwrap());
    for step in 0..2 * ROUNDS as usize {
        files[step % 2].write_all_at(&vec![step as u8 + 1; length], offsets[step % 2]).unwrap();
    }
}

fn hot(pair: &Pair, options: &[&str]) -> Value {
    serde_json::from_str(&pair.sandbox.ok(&[&["hot", &pair.ant, "--json"], options].concat())).unwrap()
}

fn only_row(pair: &Pair) -> Value {
    let report = hot(pair, &[]);
    assert_eq!(report["rows"].as_array().unwrap().len(), 1, "{report:#}");
    report["rows"][0].clone()
}

fn bytes(offset: u64, length: u64) -> Value {
    json!({ "ranges": [{ "offset": offset, "length": length }], "truncated": false })
}

/// Lets two processes store to different words of the second page, and checks the report after their exit.
fn assert_false_sharing(pair: &Pair, mut drivers: [Driver; 2], map: impl Fn(&str) -> String) {
    let addresses = [0, 1].map(|node| drivers[node].number(&map(&pair.files()[node])));
    for round in 1..=ROUNDS {
        for (node, offset) in [PAGE + 8, PAGE + 16].into_iter().enumerate() {
            drivers[node].call(&format!("store {} {}", addresses[node] + offset, word(round)));
        }
    }
    drop(drivers);
    let row = only_row(pair);
    assert_eq!((&row["path"], &row["sharing"]), (&json!(pair.files()[0]), &json!("false")), "{row:#}");
    assert_eq!((&row["offset"], &row["pages"]), (&json!(PAGE), &json!(1)));
    assert!((2 * ROUNDS - 1..=2 * ROUNDS).contains(&row["transfers"].as_u64().unwrap()), "{row:#}");
    assert_eq!(row["nodes"]["ant"]["writes"], bytes(PAGE + 8, 8));
    assert_eq!(row["nodes"]["bee"]["writes"], bytes(PAGE + 16, 8));
    let text = pair.sandbox.ok(&["hot", &pair.bee]);
    for expected in [&pair.files()[1], " false ", "ant writes bytes 4104-4111", "for #1:", "consistency=lazy"]
    {
        assert!(text.contains(expected), "{expected} is not in {text}");
    }
}

#[test]
fn false_sharing_on_the_fast_path_is_reported_with_the_bytes_of_each_node() {
    let pair = Pair::new("hot-fast");
    assert_false_sharing(&pair, pair.programs(), |path| format!("map {path} {PROT_READ_WRITE}"));
}

#[test]
fn false_sharing_on_the_fuse_path_is_reported_with_the_bytes_of_each_node() {
    let pair = Pair::new("hot-fuse");
    let program = compile(&pair.sandbox, Linkage::Plain);
    let drivers = [(); 2].map(|()| Driver::start(Command::new(&program)));
    assert_false_sharing(&pair, drivers, |path| format!("mmap {path} 2 3 1 65536 0 0"));
}

#[test]
fn counter_that_is_loaded_and_then_stored_is_true_sharing() {
    let pair = Pair::new("hot-true");
    let mut drivers = pair.programs();
    let addresses = [0, 1].map(|n| drivers[n].number(&format!("map {} {PROT_READ_WRITE}", pair.files()[n])));
    for node in [0, 1].repeat(ROUNDS as usize) {
        let value = drivers[node].number(&format!("load {}", addresses[node] + 64));
        drivers[node].call(&format!("store {} {}", addresses[node] + 64, value + word(1)));
    }
    let row = only_row(&pair);
    assert_eq!((&row["sharing"], &row["overlap"]), (&json!("true"), &bytes(64, 8)), "{row:#}");
    assert!(row["advice"].as_str().unwrap().contains("Batch"));
    assert!(pair.sandbox.ok(&["hot", &pair.ant]).contains("several nodes write bytes 64-71"));
}

#[test]
fn lazy_pages_are_classified_by_their_diffs() {
    let pair = Pair::new("hot-lazy");
    let paths = [&pair.ant, &pair.bee].map(|mountpoint| format!("{mountpoint}/lazy"));
    pair.sandbox.ok(&["create", &paths[0], "--size", "64K", "--consistency", "lazy"]);
    let files = paths.each_ref().map(|path| File::options().write(true).open(path).unwrap());
    let mut drivers = pair.programs();
    let addresses = [0, 1].map(|n| drivers[n].number(&format!("map {} {PROT_READ_WRITE}", paths[n])));
    for (step, node) in (1..).zip([0, 1].repeat(ROUNDS as usize)) {
        for offset in [8 * node as u64, 8 * PAGE] {
            drivers[node].call(&format!("store {} {}", addresses[node] + offset, word(step)));
        }
        files[node].sync_all().unwrap();
    }
    let report = hot(&pair, &[]);
    let row = |offset: u64| {
        let row = report["rows"].as_array().unwrap().iter().find(|row| row["offset"] == offset);
        row.filter(|row| row["lazy"] == true && row["diffs"] != 0).unwrap_or_else(|| panic!("{report:#}"))
    };
    assert_eq!((&row(0)["sharing"], &row(0)["nodes"]["bee"]["writes"]), (&json!("false"), &bytes(8, 8)));
    assert!(row(0)["advice"].as_str().unwrap().contains("every release sends a diff"));
    assert_eq!((&row(8 * PAGE)["sharing"], &row(8 * PAGE)["overlap"]), (&json!("true"), &bytes(8 * PAGE, 8)));
}

#[test]
fn readers_are_not_reported_as_writers() {
    let pair = Pair::new("hot-readers");
    let cat = pair.sandbox.join("cat", "ant", "");
    let writer = File::options().write(true).open(&pair.files()[1]).unwrap();
    let readers = [&pair.ant, &cat].map(|mountpoint| File::open(format!("{mountpoint}/file")).unwrap());
    for round in 1..=ROUNDS {
        writer.write_all_at(&word(round).to_ne_bytes(), 100).unwrap();
        for reader in readers.iter() {
            reader.read_exact_at(&mut [0; 8], 100).unwrap();
        }
    }
    let row = only_row(&pair);
    assert_eq!((&row["sharing"], &row["nodes"]["bee"]["writes"]), (&json!("one-writer"), &bytes(100, 8)));
    for reader in ["ant", "cat"] {
        let node = &row["nodes"][reader];
        assert_eq!((&node["received"], &node["writes"]["ranges"]), (&json!(ROUNDS), &json!([])), "{row:#}");
    }
}

#[test]
fn stores_that_change_nothing_give_no_verdict() {
    let pair = Pair::new("hot-unknown");
    let files = pair.files().map(|path| File::options().write(true).open(path).unwrap());
    for file in files.iter().cycle().take(20) {
        file.write_all_at(&[0], 0).unwrap();
    }
    assert_eq!(only_row(&pair)["sharing"], "unknown");
}

#[test]
fn adjacent_pages_merge_and_the_limit_keeps_the_hottest_row() {
    let pair = Pair::new("hot-rows");
    alternate(&pair.files(), [0, 1], 1);
    alternate(&pair.files(), [PAGE, PAGE], 4 * PAGE as usize);
    let report = hot(&pair, &["--limit", "1"]);
    assert_eq!((report["rows"].as_array().unwrap().len(), &report["rows_over_limit"]), (1, &json!(1)));
    let row = &report["rows"][0];
    assert_eq!((&row["pages"], &row["overlap"]), (&json!(4), &bytes(PAGE, 4 * PAGE)), "{row:#}");
    assert!(pair.sandbox.ok(&["hot", &pair.ant, "--limit", "1"]).contains("1 more row not shown"));

    File::options().write(true).open(&pair.files()[0]).unwrap().set_len(PAGE).unwrap();
    assert_eq!(only_row(&pair)["sharing"], "false");
}

#[test]
fn idle_cluster_has_no_rows_and_duration_discards_earlier_activity() {
    let pair = Pair::new("hot-idle");
    fs::write(format!("{}/once", pair.ant), vec![1; 1 << 20]).unwrap();
    fs::read(format!("{}/once", pair.bee)).unwrap();
    assert_eq!(pair.sandbox.ok(&["hot", &pair.ant]), "no contended pages\n");
    alternate(&pair.files(), [0, 8], 8);
    only_row(&pair);
    let empty = json!({ "mountpoint": pair.ant, "rows": [], "rows_over_limit": 0, "rows_hidden": 0, "silent": [],
        "slow_path": [] });
    assert_eq!(hot(&pair, &["--duration", "1"]), empty);
}

#[test]
fn invalid_arguments_are_usage_errors() {
    let sandbox = Sandbox::new("hot-usage");
    let plain = sandbox.mkdir("plain");
    let missing = sandbox.path("missing");
    let cases: [(&[&str], &str); 4] = [
        (&["hot", &plain], "is not on a SciFS mount"),
        (&["hot", &missing, "--json"], "is not on a SciFS mount"),
        (&["hot", &plain, "--limit", "0"], "--limit"),
        (&["hot", &plain, "--duration", "61"], "--duration"),
    ];
    for (arguments, expected) in cases {
        let output = sandbox.scifs(arguments);
        assert_eq!((output.status.code(), &output.stdout[..]), (USAGE, &[][..]), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
    }
}

#[test]
fn unprivileged_users_learn_nothing_about_files_that_they_cannot_read() {
    assert!(rustix::process::geteuid().is_root(), "requires root");
    let pair = Pair::new("hot-private");
    fs::create_dir(format!("{}/private", pair.ant)).unwrap();
    for name in ["file", "private/name", "unreadable", "deleted"] {
        let paths = [&pair.ant, &pair.bee].map(|mountpoint| format!("{mountpoint}/{name}"));
        File::create(&paths[0]).unwrap().set_len(PAGE).unwrap();
        alternate(&paths, [0, 8], 8);
    }
    fs::remove_file(format!("{}/deleted", pair.ant)).unwrap();
    for name in ["private", "unreadable"] {
        fs::set_permissions(format!("{}/{name}", pair.ant), PermissionsExt::from_mode(0o200)).unwrap();
    }
    assert_eq!(hot(&pair, &[])["rows"].as_array().unwrap().len(), 4);

    let scifs = install(&pair.sandbox);
    let run = |credentials: &[&str]| {
        let mut command = Command::new("setpriv");
        command.args(credentials).args([&scifs, "hot", &pair.ant, "--json"]);
        command.env("SCIFS_RUNTIME_DIR", pair.sandbox.runtime()).output().unwrap()
    };
    // The daemon's user, subject to file permissions.
    let output = assert_success(&run(&["--bounding-set=-dac_override,-dac_read_search"]), "scifs hot");
    let report: Value = serde_json::from_str(&output).unwrap();
    assert_eq!((report["rows"].as_array().unwrap().len(), &report["rows_hidden"]), (1, &json!(3)));
    assert_eq!(report["rows"][0]["path"], pair.files()[0]);

    // Another user, for whom the daemon filters the report.
    let output = assert_success(&run(&["--reuid=65534", "--regid=65534", "--clear-groups"]), "scifs hot");
    let report: Value = serde_json::from_str(&output).unwrap();
    assert_eq!((report["rows"].as_array().unwrap().len(), &report["rows_hidden"]), (1, &json!(3)));
    assert_eq!(report["rows"][0]["path"], pair.files()[0]);
}

#[test]
fn attribute_has_the_contended_pages_of_only_its_file() {
    let pair = Pair::new("hot-attribute");
    alternate(&pair.files(), [PAGE + 8, PAGE + 64], 8);
    let quiet = format!("{}/quiet", pair.ant);
    File::create(&quiet).unwrap();
    let pages = |path: &str| {
        let mut value = [0; 4096];
        let length = rustix::fs::getxattr(path, "user.scifs.hot", &mut value).unwrap();
        serde_json::from_slice::<Value>(&value[..length]).unwrap()["pages"].take()
    };
    let page = &pages(&pair.files()[0])[0];
    assert_eq!((&page["index"], &page["written"]), (&json!(1), &json!([[8, 16], [64, 72]])), "{page}");
    assert_eq!(pages(&quiet), json!([]));
}

#[test]
fn paused_member_is_named_and_prevents_a_verdict() {
    let sandbox = Sandbox::new("hot-paused");
    let ant = sandbox.mount("ant", "failure_timeout_ms=60000");
    let bee = sandbox.join("bee", "ant", "failure_timeout_ms=60000");
    fs::write(format!("{ant}/file"), [0; 16]).unwrap();
    alternate(&[&ant, &bee].map(|mountpoint| format!("{mountpoint}/file")), [0, 8], 8);
    signal(sandbox.pid("bee").unwrap(), Signal::STOP);
    wait_for("the pause", || (sandbox.status("ant")["silent"] == json!(["bee"])).then_some(()));
    let output = sandbox.scifs(&["hot", &ant, "--json"]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!((output.status.code(), &report["silent"]), (FAILED, &json!(["bee"])));
    assert_eq!(report["rows"][0]["sharing"], "unknown");
}
