//! Tests of lazy consistency: selecting the model, and the race-free programs of `lazy.c` on three nodes.

use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering::SeqCst;

use rustix::fs::XattrFlags;
use rustix::io::Errno;
use scifs_client::{Access, Error, Segment};
use scifs_harness::{ChildGuard, Sandbox, libraries, wait_for};

use super::heap::build;
use super::programs::{Driver, Linkage, Pair, compile};

const XATTR: &str = "user.scifs.consistency";

fn set_model(path: &str, model: &str) -> Result<(), Errno> {
    rustix::fs::setxattr(path, XATTR, model.as_bytes(), XattrFlags::empty())
}

/// Returns the model that `scifs stat` shows.
fn model(sandbox: &Sandbox, path: &str) -> Option<String> {
    let stat: serde_json::Value = serde_json::from_str(&sandbox.ok(&["stat", path, "--json"])).unwrap();
    stat["consistency"].as_str().map(Into::into)
}

fn map(path: &str) -> Segment {
    Segment::map_anywhere(path, Access::ReadWrite).unwrap()
}

#[test]
fn file_overrides_directory_which_overrides_mount() {
    let sandbox = Sandbox::new("lazy-select");
    let strict = sandbox.mount("ant", "");
    let lazy = sandbox.join("bee", "ant", "consistency=lazy");
    let create = |mount: &str, name: &str, options: &[&str]| {
        sandbox.ok(&[&["create", &format!("{mount}/{name}"), "--size", "4K"], options].concat());
        let shown = model(&sandbox, &format!("{strict}/{name}")).unwrap();
        for mount in [&strict, &lazy] {
            assert_eq!(map(&format!("{mount}/{name}")).is_lazy(), shown == "lazy", "{mount}/{name}");
        }
        shown
    };
    assert_eq!(create(&strict, "a", &[]), "strict");
    assert_eq!(create(&lazy, "b", &[]), "lazy");
    assert_eq!(create(&strict, "c", &["--consistency", "lazy"]), "lazy");
    assert_eq!(create(&lazy, "d", &["--consistency", "strict"]), "strict");

    for (name, other, mount) in [("lazy", "strict", &strict), ("strict", "lazy", &lazy)] {
        let outer = format!("{mount}/{name}");
        let inner = format!("{mount}/{name}/inner");
        fs::create_dir(&outer).unwrap();
        assert_eq!(model(&sandbox, &outer), None);
        set_model(&outer, name).unwrap();
        fs::create_dir(&inner).unwrap();
        assert_eq!(model(&sandbox, &inner).as_deref(), Some(name));
        assert_eq!(create(mount, &format!("{name}/inner/a"), &[]), name);
        assert_eq!(create(mount, &format!("{name}/b"), &["--consistency", other]), other);
        rustix::fs::removexattr(&outer, XATTR).unwrap();
        assert_eq!(create(mount, &format!("{name}/c"), &[]), other);
    }
    for path in [&strict, &format!("{strict}/a")] {
        for value in ["", "Lazy", "lazy\n", "eventual"] {
            assert_eq!(set_model(path, value), Err(Errno::INVAL), "{path}: {value:?}");
        }
    }
    assert_eq!(rustix::fs::removexattr(format!("{strict}/b"), XATTR), Err(Errno::PERM));
}

#[test]
fn model_changes_only_while_no_node_uses_the_file() {
    let pair = Pair::new("lazy-busy");
    let [local, remote] = pair.files();
    map(&remote).write(0, b"data").unwrap();
    for path in [&local, &remote] {
        let _open = File::open(path).unwrap();
        assert_eq!((set_model(&local, "lazy"), set_model(&local, "strict")), (Err(Errno::BUSY), Ok(())));
    }
    // The mapping outlives its descriptor.
    libraries();
    let program = compile(&pair.sandbox, Linkage::Plain);
    let mut driver = Driver::start(pair.sandbox.command(&["exec", program.to_str().unwrap()]));
    let address = driver.mmap_fast(&remote);
    assert_eq!(set_model(&local, "lazy"), Err(Errno::BUSY));
    driver.call(&format!("munmap {address} 65536"));
    for (name, is_lazy) in [("lazy", true), ("strict", false)] {
        // A child of a concurrent test may hold inherited descriptors for a moment.
        wait_for("the file to be closed", || set_model(&local, name).ok());
        assert_eq!((map(&local).is_lazy(), map(&remote).is_lazy()), (is_lazy, is_lazy));
        assert!(fs::read(&local).unwrap().starts_with(b"data"));
    }
}

#[test]
fn only_descriptor_of_an_empty_file_can_change_its_model() {
    let pair = Pair::new("lazy-new");
    let path = format!("{}/new", pair.ant);
    let file = File::create_new(&path).unwrap();
    let set = |model: &str| rustix::fs::fsetxattr(&file, XATTR, model.as_bytes(), XattrFlags::empty());
    assert_eq!(set("lazy"), Ok(()));
    for node in [&pair.ant, &pair.bee] {
        let _other = File::open(format!("{node}/new")).unwrap();
        assert_eq!(set("strict"), Err(Errno::BUSY));
    }
    file.set_len(4096).unwrap();
    assert!(map(&path).is_lazy());
}

#[test]
fn segment_releases_data_and_keeps_atomics_atomic() {
    let pair = Pair::new("lazy-segment");
    let [local, remote] = pair.files();
    set_model(&local, "lazy").unwrap();
    let segments = [map(&local), map(&remote)];
    for round in 1..5 {
        for (at, segment) in segments.iter().enumerate() {
            segment.write(at, &[round]).unwrap();
        }
        segments[0].release().unwrap();
        for segment in &segments {
            let mut seen = [0; 2];
            segment.acquire();
            segment.read(0, &mut seen).unwrap();
            assert_eq!(seen, [round; 2]);
        }
    }
    for round in 0..10 {
        assert_eq!(segments[round % 2].long_word(4096).unwrap().fetch_add(1, SeqCst), round as u64);
        for segment in segments.iter() {
            segment.read(4096, &mut [0]).unwrap();
        }
    }
    let ant = &segments[0];
    assert_eq!(ant.make_strict(0, 0), Err(Error::NoLength));
    assert_eq!(ant.make_strict(1, ant.length()), Err(Error::NotMapped { address: ant.address() + 1 }));
}

/// How the programs map their files.
#[derive(Clone, Copy, Debug)]
enum Path {
    Plain,
    Library,
    Exec,
    /// The FUSE path under `scifs exec`.
    ExecLocked,
}

use Path::{Exec, ExecLocked, Library, Plain};

/// Runs each scenario with each of its paths. `objects` is the model of the file that holds the locks.
fn check(test: &str, objects: &str, runs: &[(&[&str], &[Path])]) {
    let Pair { sandbox, ant, bee } = &Pair::new(test);
    let cat = sandbox.join("cat", "ant", "");
    set_model(ant, "lazy").unwrap();
    let program = build(sandbox, "gcc", "tests/integration/cli/lazy.c");
    for (scenarios, paths) in runs {
        for (scenario, path) in scenarios.iter().flat_map(|name| paths.iter().map(move |path| (name, path))) {
            let exec = || sandbox.command(&["exec", program.to_str().unwrap()]);
            let (mut command, access) = match path {
                Plain => (Command::new(&program), "mmap"),
                Library => (Command::new(&program), "library"),
                Exec => (exec(), "mmap"),
                ExecLocked => (exec(), "locked"),
            };
            command.args([scenario, access, objects, ant, bee, &cat]).stderr(Stdio::piped());
            println!("{scenario} on {path:?}");
            let mut child = ChildGuard(command.spawn().unwrap());
            assert_eq!(child.wait_for_exit(), Some(0), "{scenario} on {path:?}: {}", child.stderr());
        }
    }
}

#[test]
fn syncing_closing_unmapping_and_exiting_publish_stores() {
    check(
        "lazy-sync",
        "lazy",
        &[
            (&["fsync", "msync", "close"], &[Plain, Exec]),
            (&["release", "unmap", "exit"], &[Library, Exec, ExecLocked]),
            (&["fsync", "msync"], &[Library]),
        ],
    );
}

#[test]
fn file_locks_publish_stores() {
    let locks = ["flock", "posix", "ofd", "downgrade", "flock_close", "posix_close", "flock_unmap"];
    check("lazy-locks", "lazy", &[(&locks, &[Plain, Exec]), (&["range"], &[Library])]);
}

#[test]
fn libscifs_objects_work_in_a_lazy_file() {
    let objects = ["mutex", "rwlock", "cond", "make_strict"];
    let runs =
        [(&objects[..], &[Library, ExecLocked][..]), (&["barrier", "futex", "notify", "heap"], &[Library])];
    check("lazy-library", "lazy", &runs);
}

#[test]
fn pthread_objects_work_in_a_lazy_file() {
    let objects =
        ["pthread_mutex", "pthread_rwlock", "pthread_cond", "pthread_barrier", "spinlock", "semaphore"];
    check("lazy-pthreads", "lazy", &[(&objects, &[Exec, ExecLocked]), (&["no_system_calls"], &[Exec])]);
}

#[test]
fn locks_and_flags_in_a_strict_file_protect_lazy_data() {
    let runs =
        [(&["flock", "fsync", "atomic"][..], &[Plain, Library][..]), (&["mutex", "futex"], &[Library])];
    check("lazy-mixed", "strict", &runs);
}
