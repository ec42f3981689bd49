//! What the ordinary users of root's mount can see and do. These tests require root.

use std::fs::{self, File, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::net::{SocketAddr, UnixStream};
use std::process::Output;

use rustix::process::Signal;
use scifs_harness::{Sandbox, assert_success, signal, wait_for};
use serde_json::{Value, json};

use super::hot::alternate;
use super::programs::{Driver, Linkage, PROT_READ_WRITE, command, compile, install};
use crate::mount::map::{Map, PAGE};

/// The user has this supplementary group.
const GROUP: u32 = 4242;
const AS_USER: &str = "setpriv --reuid=65534 --regid=65534 --groups=4242";

/// Two nodes, of which the first is shared with other users.
struct Shared {
    sandbox: Sandbox,
    scifs: String,
    ant: String,
    bee: String,
}

impl Shared {
    fn new(test: &str, options: &str) -> Self {
        let sandbox = Sandbox::new(test);
        let ant = sandbox.mount("ant", &format!("allow_other,{options}"));
        let bee = sandbox.join("bee", "ant", options);
        Self { scifs: install(&sandbox), sandbox, ant, bee }
    }

    fn run(&self, arguments: &str) -> Output {
        command(&format!("{AS_USER} {} {arguments}", self.scifs))
            .env_remove("SCIFS_RUNTIME_DIR")
            .output()
            .unwrap()
    }

    fn json(&self, arguments: &str) -> Value {
        serde_json::from_str(&assert_success(&self.run(&format!("{arguments} --json")), arguments)).unwrap()
    }

    fn assert_refused(&self, arguments: &str, message: &str) {
        let output = self.run(arguments);
        assert!(!output.status.success(), "{arguments}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(message), "{arguments}: {output:?}");
    }

    /// Creates files on the second node, of which the user may read only `group`.
    fn create_files(&self) -> [&'static str; 3] {
        let names = ["group", "secret", "private/name"];
        fs::create_dir(format!("{}/private", self.bee)).unwrap();
        chmod(&format!("{}/private", self.bee), 0o700);
        for (name, mode) in names.into_iter().zip([0o640, 0o600, 0o644]) {
            let path = format!("{}/{name}", self.bee);
            fs::write(&path, [1; PAGE]).unwrap();
            chown(&path, None, Some(GROUP)).unwrap();
            chmod(&path, mode);
        }
        names
    }

    /// Connects to the observer socket as root.
    fn connect(&self) -> UnixStream {
        let device = fs::metadata(&self.ant).unwrap().dev();
        let name = format!("scifs/observers/0:{}", rustix::fs::minor(device));
        UnixStream::connect_addr(&SocketAddr::from_abstract_name(name).unwrap()).unwrap()
    }

    fn request(&self, request: &Value) -> Value {
        let mut socket = self.connect();
        // A refusal may precede the request.
        let _ = writeln!(socket, "{request}");
        let mut line = String::new();
        BufReader::new(socket).read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap()
    }
}

fn chmod(path: &str, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn column(rows: &Value, key: &str) -> Vec<Value> {
    rows.as_array().unwrap().iter().map(|row| row[key].clone()).collect()
}

#[test]
fn a_user_sees_the_cluster_but_only_readable_files() {
    let shared = Shared::new("observe", "memory=64M");
    let Shared { ant, bee, .. } = &shared;
    for name in shared.create_files() {
        alternate(&[ant, bee].map(|mountpoint| format!("{mountpoint}/{name}")), [0, 8], 8);
    }
    assert_eq!(column(&shared.json(&format!("status {ant}"))["members"], "name"), ["ant", "bee"]);
    assert_eq!(shared.json(&format!("check {ant}"))["unavailable_pages"], 0);
    let hot = shared.json(&format!("hot {ant}"));
    assert_eq!(column(&hot["rows"], "path"), [format!("{ant}/group")]);
    assert_eq!(hot["rows_hidden"], 2);
    wait_for("a sample", || {
        let top = shared.json(&format!("top {ant} --interval 0.1"));
        (column(&top["hot_files"], "path") == ["group"]).then_some(())
    });

    // The command filters too, so ask the node itself. Root owns the files, and needs permission here.
    chmod(&format!("{ant}/secret"), 0o200);
    chmod(&format!("{ant}/private"), 0o200);
    let raw = shared.request(&json!({ "call": { "hot": { "reset": false } } }));
    assert_eq!(column(&raw["hot"]["rows"], "inode"), column(&hot["rows"], "inode"));
    let raw = shared.request(&json!({ "call": { "sample": "All" } })).to_string();
    assert!(!raw.contains("secret") && !raw.contains("private"), "{raw}");
}

#[test]
fn a_user_learns_of_damage_even_without_a_quorum() {
    let shared = Shared::new("observe-damage", "");
    let ant = &shared.ant;
    shared.create_files();
    shared.sandbox.crash("bee");
    let output = shared.run(&format!("check {ant}"));
    let expected = format!(
        "{ant}/group: 1 unavailable page, bytes 0-4095\n\
         1 damaged file, 3 unavailable pages; 2 in files that you cannot read\n"
    );
    assert_eq!((output.status.code(), String::from_utf8_lossy(&output.stdout)), (Some(32), expected.into()));

    let sandbox = &shared.sandbox;
    for name in ["cat", "dog"] {
        sandbox.join(name, "ant", "");
    }
    wait_for("three voters", || (sandbox.status("ant")["failures_tolerated"] == 1).then_some(()));
    for pid in ["cat", "dog"].map(|name| sandbox.pid(name).unwrap()) {
        signal(pid, Signal::STOP);
    }
    wait_for("the loss of the quorum", || {
        shared.json(&format!("status {ant}"))["no_quorum"].is_string().then_some(())
    });
}

#[test]
fn observers_change_nothing_and_cannot_exclude_each_other() {
    let shared = Shared::new("observe-only", "memory=64M");
    let ant = &shared.ant;
    for arguments in
        [format!("resize {ant} 32M"), format!("hot {ant} --duration 1"), format!("recover {ant}")]
    {
        shared.assert_refused(&arguments, "only root and the user who mounted it");
    }
    let calls = [json!("leave"), json!("force_leave"), json!({ "scrub": { "start": true } })];
    let streams = [json!("restore"), json!({ "cut": { "base": null } })];
    for request in calls.map(|call| json!({ "call": call })).into_iter().chain(streams) {
        let answer = || Some(shared.request(&request)).filter(|response| response["refused"] != "busy");
        assert_eq!(wait_for("an answer", answer), json!({ "refused": "read_only" }), "{request}");
    }

    // Idle connections time out, so the flood is repeated until one is seen to be refused.
    let flood = wait_for("a refusal", || {
        let flood: Vec<_> = (0..100).map(|_| shared.connect()).collect();
        (shared.request(&json!({ "call": "status" })) == json!({ "refused": "busy" })).then_some(flood)
    });
    assert_eq!(shared.json(&format!("status {ant}"))["name"], "ant");
    drop(flood);
}

#[test]
fn a_user_who_cannot_reach_the_mountpoint_sees_nothing() {
    let sandbox = Sandbox::new("observe-hidden");
    let hidden = sandbox.mkdir("hidden");
    let ant = sandbox.mkdir("hidden/ant");
    sandbox.ok(&[&ant, "-o", &format!("{},name=ant,allow_other", scifs_harness::NODE_OPTIONS)]);
    let shared = Shared { scifs: install(&sandbox), sandbox, ant: ant.clone(), bee: String::new() };
    assert_eq!(shared.json(&format!("status {ant}"))["name"], "ant");
    chmod(&hidden, 0o700);
    shared.assert_refused(&format!("status {ant}"), "may not search");
}

#[test]
fn members_of_a_listed_group_get_the_fast_path() {
    let shared = Shared::new("fast-group", &format!("fast_path_users=@{GROUP}"));
    let file = format!("{}/file", shared.ant);
    fs::write(&file, [0; PAGE]).unwrap();
    chmod(&file, 0o666);
    let program = compile(&shared.sandbox, Linkage::Archive).display().to_string();
    for (groups, expected) in [
        ("--regid=1 --groups=7,4242", "userfaultfd"),
        ("--regid=4242 --clear-groups", "userfaultfd"),
        ("--regid=1 --groups=42", "the kernel"),
    ] {
        let line = format!("setpriv --reuid=65534 {groups} env SCIFS_USER_MODE_ONLY=1 {program}");
        let mut user = Driver::start(command(&line));
        let address = user.number(&format!("map {file} {PROT_READ_WRITE}"));
        let how = user.call(&format!("how {address}"));
        assert!(how.starts_with(expected), "{groups}: {how}");
    }
}

#[test]
fn processes_on_the_slow_path_are_listed_and_told_when_readers_take_pages_from_each_other() {
    const PAGES: usize = 256;
    let shared = Shared::new("slow-path", "memory=64M");
    let Shared { ant, bee, .. } = &shared;
    let mut maps = Vec::new();
    for name in ["read", "written"] {
        fs::write(format!("{ant}/{name}"), vec![0; PAGES * PAGE]).unwrap();
        chmod(&format!("{ant}/{name}"), 0o644);
        let open = |mountpoint| File::options().read(true).write(true).open(format!("{mountpoint}/{name}"));
        maps.push([ant, bee].map(|mountpoint| Map::new(&open(mountpoint).unwrap(), PAGES * PAGE)));
    }
    for node in [0, 1, 0, 1, 0] {
        for page in 0..PAGES {
            maps[0][node].load(page * PAGE, 1);
            maps[1][node].add(page * PAGE, 1);
        }
    }
    let rows = wait_for("a sample of both nodes", || {
        let rows = shared.json(&format!("top {ant} --interval 0.1"))["slow_path"].take();
        (rows.as_array().unwrap().len() == 4).then_some(rows)
    });
    for row in rows.as_array().unwrap() {
        assert_eq!(row["pid"], std::process::id(), "{row}");
        assert_eq!(row["excludes_readers"], row["path"] == "read", "{row}");
    }
    for command in ["top --once --interval 0.1", "hot"] {
        let text = assert_success(&shared.run(&format!("{command} {ant}")), command);
        assert!(text.contains("Slow path (run these under scifs exec"), "{text}");
        assert!(text.contains("readers take pages from each other  read\n"), "{text}");
    }
}
