//! Tests against what each release has written and said, as recorded by `releases/record.sh`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use scifs_harness::{ChildGuard, NODE_OPTIONS, Sandbox, assert_success};

use super::heap::build;

pub(super) const RELEASES: [&str; 4] = ["0.1", "0.2", "0.3", "0.4"];
const RECORDINGS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/releases");

/// Puts the recording of a release into the sandbox.
pub(super) fn unpack(sandbox: &Sandbox, release: &str) {
    println!("release {release}");
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xzf", &format!("{RECORDINGS}/{release}.tar.gz")]);
    assert_success(&tar.current_dir(&sandbox.dir).output().unwrap(), "tar");
}

/// Prepares a process that plays the recorded `node` or `command` on the control socket of the node c.
fn play(sandbox: &Sandbox, side: &str) -> Command {
    let mut command = Command::new("python3");
    command.arg(format!("{RECORDINGS}/control.py")).arg(side).arg(sandbox.path("control.jsonl"));
    command.arg(sandbox.socket("c"));
    command
}

fn state_in(sandbox: &Sandbox, name: &str) -> String {
    format!("state={},checkpoint_s=0", sandbox.path(name))
}

#[track_caller]
fn assert_recorded_files(mountpoint: &str) {
    let metadata = |name: &str| fs::metadata(format!("{mountpoint}/{name}")).unwrap();
    assert_eq!(fs::read_to_string(format!("{mountpoint}/symlink")).unwrap(), "hello\n");
    let link = metadata("link");
    assert_eq!((link.uid(), link.gid(), link.mode(), link.mtime()), (12, 34, 0o100_640, 1_000_000_000));
    assert_eq!(link.ino(), metadata("dir/text").ino());
    assert!(metadata("fifo").file_type().is_fifo());
    assert_eq!(metadata("reserved").len(), 8192);
}

#[test]
fn the_command_saves_and_stops_a_node_of_every_release() {
    for release in RELEASES {
        let sandbox = Sandbox::new("upgrade-command");
        unpack(&sandbox, release);
        let mountpoint = sandbox.mount("a", "");
        let mut node = ChildGuard(play(&sandbox, "node").stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(node.0.stdout.take().unwrap()).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "ready");

        assert!(sandbox.ok(&["status", "c"]).contains("unavailable pages 0"));
        assert_eq!(sandbox.status("c")["members"][0]["memory_bytes"], 256 << 20);
        sandbox.fails(&["ping", "c"], 32, "use the command of that version");
        let image = sandbox.path("new.img");
        sandbox.ok(&["checkpoint", "c", &image]);
        assert!(sandbox.ok(&["shutdown", "c"]).contains("the files are saved in"));
        sandbox.ok(&["restore", &image, &mountpoint]);
        assert_recorded_files(&mountpoint);
    }
}

#[test]
fn a_node_restores_the_image_and_obeys_the_command_of_every_release() {
    for release in RELEASES {
        let sandbox = Sandbox::new("upgrade-node");
        unpack(&sandbox, release);
        let mountpoint = sandbox.mount("c", &state_in(&sandbox, "state"));
        sandbox.ok(&["restore", &sandbox.path("backup.img"), &mountpoint]);
        assert_success(&play(&sandbox, "command").output().unwrap(), "control.py");
        assert_recorded_files(&sandbox.mount("d", &state_in(&sandbox, "state")));
    }
}

#[test]
fn a_cluster_continues_with_the_files_heaps_and_jobs_of_every_release() {
    for release in RELEASES {
        let sandbox = Sandbox::new("upgrade-state");
        unpack(&sandbox, release);
        sandbox.mount("b", &state_in(&sandbox, "newer"));
        let mountpoint = sandbox.join("a", "b", &state_in(&sandbox, "older"));
        assert_recorded_files(&mountpoint);

        let heap = format!("{mountpoint}/c.heap");
        let program = build(&sandbox, "gcc", "tests/integration/releases/data.c");
        let list = sandbox.external(program).args(["push", &heap, "third"]).output().unwrap();
        assert_eq!(assert_success(&list, "data.c"), "third\nsecond\nfirst\n");
        sandbox.ok(&["heap", "check", &heap]);

        let job = format!("{mountpoint}/job");
        let step = format!("{job}/step");
        assert_eq!(sandbox.ok(&["run", "--state", &job, "--job", "recorded", "--", "cat", &step]), "saved\n");
        // This fails unless both images can be updated.
        sandbox.ok(&["shutdown", "a"]);
    }
}

/// What an upgrade must keep of a file.
#[derive(PartialEq, Eq)]
struct Kept {
    mode: u32,
    owner: (u32, u32),
    /// The data of a regular file, or the target of a symbolic link.
    contents: Vec<u8>,
}

/// Reads everything below a mountpoint, by relative path.
fn read_tree(mountpoint: &str) -> BTreeMap<PathBuf, Kept> {
    let mut tree = BTreeMap::new();
    let mut directories = vec![PathBuf::from(mountpoint)];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let metadata = fs::symlink_metadata(&path).unwrap();
            let mut contents = Vec::new();
            if metadata.is_dir() {
                directories.push(path.clone());
            } else if metadata.is_file() {
                contents = fs::read(&path).unwrap();
            } else if metadata.is_symlink() {
                contents = fs::read_link(&path).unwrap().into_os_string().into_encoded_bytes();
            }
            let kept = Kept { mode: metadata.mode(), owner: (metadata.uid(), metadata.gid()), contents };
            tree.insert(path.strip_prefix(mountpoint).unwrap().to_owned(), kept);
        }
    }
    tree
}

#[test]
fn both_nodes_have_all_files_of_every_release_and_save_them_again() {
    // `record.sh` has made these. The tests that run the heaps and the job show that their data is right.
    let recorded = ["c.heap", "dir", "dir/text", "fifo", "java.heap", "job", "link", "reserved", "symlink"];
    for release in RELEASES {
        let sandbox = Sandbox::new("upgrade-tree");
        unpack(&sandbox, release);
        let first = sandbox.mount("b", &state_in(&sandbox, "newer"));
        let second = sandbox.join("a", "b", &state_in(&sandbox, "older"));
        let tree = read_tree(&first);
        let outside_job = tree.keys().filter(|path| !path.parent().unwrap().starts_with("job"));
        assert_eq!(outside_job.map(|path| path.to_str().unwrap()).collect::<Vec<_>>(), recorded);
        assert_eq!(tree[Path::new("job/step")].contents, b"unsaved\n");
        assert_eq!(tree[Path::new("reserved")].contents, [0; 8192]);
        assert!(read_tree(&second) == tree, "the second node has other files");

        // The directory that was behind must now be enough to bring everything back.
        sandbox.ok(&["shutdown", "a"]);
        let restarted = sandbox.mount("a", &state_in(&sandbox, "older"));
        assert!(read_tree(&restarted) == tree, "a restart has changed the files");
    }
}

#[test]
fn an_older_image_joins_after_its_node_was_started_first_by_mistake() {
    let sandbox = Sandbox::new("upgrade-order");
    unpack(&sandbox, "0.1");
    for _ in 0..2 {
        assert_recorded_files(&sandbox.mount("a", &state_in(&sandbox, "older")));
        sandbox.ok(&["shutdown", "a"]);
    }
    sandbox.mount("b", &state_in(&sandbox, "newer"));
    let mountpoint = sandbox.join("a", "b", &state_in(&sandbox, "older"));
    assert!(fs::exists(format!("{mountpoint}/c.heap")).unwrap());
    sandbox.ok(&["shutdown", "a"]);
}

/// Asserts that a node with the state directory `older` cannot join the node b, and keeps its image.
#[track_caller]
fn assert_older_is_refused(sandbox: &Sandbox, message: &str) {
    let image = sandbox.path("older/checkpoint.img");
    let before = fs::read(&image).unwrap();
    let options = format!("{NODE_OPTIONS},{},join={}", state_in(sandbox, "older"), sandbox.address("b"));
    sandbox.fails(&[&sandbox.mkdir("refused"), "-o", &options], 32, message);
    assert!(fs::read(&image).unwrap() == before);
}

#[test]
fn an_older_image_is_kept_if_only_its_data_has_changed_since() {
    let sandbox = Sandbox::new("upgrade-changed");
    unpack(&sandbox, "0.1");
    let file = format!("{}/link", sandbox.mount("a", &state_in(&sandbox, "older")));
    let modified = fs::metadata(&file).unwrap().modified().unwrap();
    fs::write(&file, "HELLO\n").unwrap();
    fs::File::open(&file).unwrap().set_modified(modified).unwrap();
    sandbox.ok(&["shutdown", "a"]);
    // A further run without changes must not hide that one.
    sandbox.mount("a", &state_in(&sandbox, "older"));
    sandbox.ok(&["shutdown", "a"]);
    sandbox.mount("b", &state_in(&sandbox, "newer"));
    assert_older_is_refused(&sandbox, "has changes that this cluster lacks");
}

#[test]
fn an_image_without_a_history_is_not_called_newer() {
    let sandbox = Sandbox::new("upgrade-unordered");
    let mountpoint = sandbox.mount("b", "");
    sandbox.ok(&["checkpoint", &mountpoint, &format!("{}/checkpoint.img", sandbox.mkdir("older"))]);
    assert_older_is_refused(&sandbox, "does not record whether it is older or newer");
}
