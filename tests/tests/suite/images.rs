//! Tests of checkpoint images that need both real nodes and the daemon's code for images.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::Signal;
use scifs::checkpoint::image::{self, Image, WriteOptions};
use scifs::daemon::control::RemoteSource;
use scifs_harness::files::{MIB, describe, pattern};
use scifs_harness::{ChildGuard, Sandbox, assert_success, signal, wait_for};

/// Restores an image on a new cluster and describes it.
fn restored(sandbox: &Sandbox, name: &str, image: &str) -> BTreeMap<PathBuf, String> {
    let mountpoint = sandbox.mount(name, "");
    sandbox.ok(&["restore", image, &mountpoint]);
    describe(&mountpoint)
}

#[test]
fn a_kill_during_a_checkpoint_leaves_the_previous_one() {
    let sandbox = Sandbox::new("checkpoint-kill");
    let mountpoint = sandbox.mount("n", "");
    let image = format!("{}/image", sandbox.disk("size=128M"));
    fs::write(format!("{mountpoint}/file"), pattern(1, 16 * MIB)).unwrap();
    let before = describe(&mountpoint);
    sandbox.ok(&["checkpoint", &mountpoint, &image]);
    let overwrite = |seed| {
        File::options()
            .write(true)
            .open(format!("{mountpoint}/file"))
            .unwrap()
            .write_all_at(&pattern(seed, 16 * MIB), 0)
            .unwrap()
    };

    // The file size limit kills the command halfway through its pages.
    overwrite(2);
    let mut command = Command::new("env");
    command.args([
        "--default-signal",
        "prlimit",
        "--core=0",
        &format!("--fsize={}", 24 * MIB),
        scifs_harness::scifs_program(),
    ]);
    command.args(["checkpoint", &mountpoint, &image]).env("SCIFS_RUNTIME_DIR", sandbox.runtime());
    assert_eq!(ChildGuard(command.spawn().unwrap()).wait_for_exit(), None);
    assert_eq!(fs::metadata(&image).unwrap().len(), 24 * MIB as u64);
    assert_eq!(restored(&sandbox, "first", &image), before);
    sandbox.ok(&["checkpoint", &mountpoint, &image]);
    let before = describe(&mountpoint);

    // The node dies after its first pages, while a second writer is locked out.
    overwrite(3);
    let mut pid = sandbox.pid("n");
    let mut kill = |_| {
        if let Some(pid) = pid.take() {
            sandbox.fails(&["checkpoint", "first", &image], 32, "in use by another checkpoint");
            signal(pid, Signal::KILL);
            wait_for("the node to exit", || sandbox.pid("n").is_none().then_some(()));
        }
    };
    let result = image::write(
        &RemoteSource::new(sandbox.socket("n")),
        image.as_ref(),
        WriteOptions::default(),
        &mut kill,
    );
    assert!(result.unwrap_err().to_string().contains("cannot get a checkpoint from the node"));
    assert_eq!(restored(&sandbox, "second", &image), before);
}

/// Nodes that share a `join=` list start from the image with the highest version.
#[test]
fn an_older_image_keeps_the_lower_version_after_its_node_was_started_first_by_mistake() {
    let sandbox = Sandbox::new("image-version");
    let recording = concat!(env!("CARGO_MANIFEST_DIR"), "/integration/releases/0.1.tar.gz");
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xzf", recording]).current_dir(&sandbox.dir);
    assert_success(&tar.output().unwrap(), "tar");
    for _ in 0..2 {
        sandbox.mount("a", &format!("state={},checkpoint_s=0", sandbox.path("older")));
        sandbox.ok(&["shutdown", "a"]);
    }
    let version = |dir| Image::open(&sandbox.dir.join(dir).join("checkpoint.img")).unwrap().version();
    assert!(version("older") < version("newer"));
}
