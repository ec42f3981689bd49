//! inotify reports the changes of its own node only, and the settings that asked for more are harmless.

use std::fs;
use std::mem::MaybeUninit;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::fs::{XattrFlags, setxattr};
use rustix::io::Errno;
use scifs_harness::{Cluster, Sandbox, assert_success};

#[test]
fn inotify_reports_local_changes_and_no_remote_ones() {
    let cluster = Cluster::new(2);
    let watch = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).unwrap();
    let kinds = WatchFlags::CREATE | WatchFlags::MODIFY | WatchFlags::MOVE | WatchFlags::DELETE;
    inotify::add_watch(&watch, cluster.mountpoint(0), kinds).unwrap();
    fs::write(cluster.path(1, "remote"), b"data").unwrap();
    fs::write(cluster.path(0, "old"), b"data").unwrap();
    fs::rename(cluster.path(0, "old"), cluster.path(0, "new")).unwrap();
    fs::remove_file(cluster.path(0, "new")).unwrap();

    let mut buffer = [MaybeUninit::uninit(); 1024];
    let mut events = inotify::Reader::new(&watch, &mut buffer);
    for (kind, name) in [
        (ReadFlags::CREATE, c"old"),
        (ReadFlags::MODIFY, c"old"),
        (ReadFlags::MOVED_FROM, c"old"),
        (ReadFlags::MOVED_TO, c"new"),
        (ReadFlags::DELETE, c"new"),
    ] {
        let event = events.next().unwrap();
        assert_eq!((event.events(), event.file_name()), (kind, Some(name)));
    }
    assert_eq!(events.next().err(), Some(Errno::AGAIN));
}

#[test]
fn obsolete_option_mounts_with_a_warning_that_names_scifs_watch() {
    let sandbox = Sandbox::new("inotify");
    let config = format!("config={}", sandbox.file("old.toml", b"inotify = \"marked\"\n", 0o600));
    for (name, option) in [("typed", "inotify=all"), ("configured", &config)] {
        let options = format!("name={name},listen=127.0.0.1:0,memory=64M,{option}");
        let output = sandbox.scifs(&[&sandbox.mkdir(name), "-o", &options]);
        assert_success(&output, option);
        assert!(String::from_utf8_lossy(&output.stderr).contains("`scifs watch`"), "{output:?}");
    }
}

#[test]
fn image_with_the_obsolete_attribute_loads() {
    let sandbox = Sandbox::new("inotify");
    let image = sandbox.path("image");
    let source = sandbox.mount("source", "");
    setxattr(sandbox.mkdir("source/inbox"), "user.scifs.inotify", b"1", XattrFlags::empty()).unwrap();
    fs::write(sandbox.path("source/inbox/job"), b"data").unwrap();
    sandbox.ok(&["checkpoint", &source, &image]);
    sandbox.ok(&["restore", &image, &sandbox.mount("target", "")]);
    assert_eq!(fs::read(sandbox.path("target/inbox/job")).unwrap(), b"data");
}
