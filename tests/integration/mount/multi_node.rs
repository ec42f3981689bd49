//! Cross-node consistency: an operation is visible on all nodes as soon as it returns.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Instant;

use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use rustix::io::Errno;
use scifs_harness::Cluster;

use super::caches::under_load;
use super::map::{Map, PAGE};
use super::process::{Reply, Spawn, TIMEOUT, value};

#[test]
fn namespace_and_data_changes_are_visible_on_all_nodes() {
    let cluster = Cluster::new(3);
    fs::create_dir_all(cluster.path(0, "a/b")).unwrap();
    fs::write(cluster.path(1, "a/b/file"), b"from one").unwrap();
    assert_eq!(fs::read(cluster.path(2, "a/b/file")).unwrap(), b"from one");
    fs::rename(cluster.path(2, "a/b/file"), cluster.path(2, "moved")).unwrap();
    assert!(!cluster.path(0, "a/b/file").exists());
    assert_eq!(fs::read(cluster.path(0, "moved")).unwrap(), b"from one");
    fs::remove_file(cluster.path(0, "moved")).unwrap();
    assert!(!cluster.path(1, "moved").exists());
}

#[test]
fn stores_to_one_page_are_coherent_across_nodes() {
    let cluster = Cluster::new(2);
    let a = cluster.open(0, "file");
    let b = cluster.open(1, "file");
    a.set_len(4 * PAGE as u64).unwrap();
    let local = Map::new(&a, 4 * PAGE);
    let remote = Map::new(&b, 4 * PAGE);
    for round in 0..50_u32 {
        local.store(PAGE + 8, &round.to_ne_bytes());
        assert_eq!(remote.load(PAGE + 8, 4), round.to_ne_bytes());
        remote.store(PAGE + 8, &(round + 1000).to_ne_bytes());
        assert_eq!(local.load(PAGE + 8, 4), (round + 1000).to_ne_bytes());
    }
}

#[test]
fn atomic_increments_from_three_nodes_are_not_lost() {
    const PER_NODE: u64 = 20_000;
    let cluster = Cluster::new(3);
    let files: Vec<_> = (0..3).map(|node| cluster.open(node, "counter")).collect();
    files[0].set_len(PAGE as u64).unwrap();
    let maps: Vec<_> = files.iter().map(|file| Map::new(file, PAGE)).collect();
    std::thread::scope(|scope| {
        for map in &maps {
            scope.spawn(move || {
                for _ in 0..PER_NODE {
                    map.add(64, 1);
                }
            });
        }
    });
    assert_eq!(maps[1].add(64, 0), 3 * PER_NODE);
}

#[test]
fn read_and_write_are_coherent_with_a_remote_mapping() {
    let cluster = Cluster::new(2);
    let a = cluster.open(0, "file");
    let b = cluster.open(1, "file");
    a.set_len(PAGE as u64).unwrap();
    let remote = Map::new(&b, PAGE);
    for round in 0..20_u32 {
        a.write_all_at(&round.to_ne_bytes(), 100).unwrap();
        assert_eq!(remote.load(100, 4), round.to_ne_bytes());
        remote.store(200, &round.to_ne_bytes());
        let mut bytes = [0; 4];
        a.read_exact_at(&mut bytes, 200).unwrap();
        assert_eq!(bytes, round.to_ne_bytes());
    }
}

#[test]
fn truncate_and_extend_apply_to_remote_mappings() {
    let cluster = Cluster::new(2);
    let a = cluster.open(0, "file");
    let b = cluster.open(1, "file");
    a.set_len(4 * PAGE as u64).unwrap();
    let local = Map::new(&a, 4 * PAGE);
    let remote = Map::new(&b, 4 * PAGE);
    local.store(100, &[1; 100]);
    remote.store(3 * PAGE, &[2; 100]);
    a.set_len(150).unwrap();
    assert_eq!(b.metadata().unwrap().len(), 150);
    b.set_len(4 * PAGE as u64).unwrap();
    assert_eq!(local.load(3 * PAGE, 100), [0; 100], "on the node that did not extend the file");
    assert_eq!(remote.load(3 * PAGE, 100), [0; 100]);
    assert_eq!(remote.load(100, 100), [[1; 50], [0; 50]].concat());
    a.write_all_at(b"more", 6 * PAGE as u64).unwrap();
    let longer = Map::new(&b, 7 * PAGE);
    assert_eq!(longer.load(6 * PAGE, 4), b"more");
}

#[test]
fn an_unlinked_file_lives_while_any_node_has_it_open() {
    let cluster = Cluster::new(2);
    let a = cluster.open(0, "file");
    let b = cluster.open(1, "file");
    a.write_all_at(b"still here", 0).unwrap();
    fs::remove_file(cluster.path(0, "file")).unwrap();
    drop(a);
    let mut bytes = [0; 10];
    b.read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(&bytes, b"still here");
    assert_eq!(b.metadata().unwrap().nlink(), 0);
}

#[test]
fn concurrent_appends_are_atomic() {
    let cluster = Cluster::new(2);
    std::thread::scope(|scope| {
        for node in 0..2 {
            let path = cluster.path(node, "log");
            scope.spawn(move || {
                let mut log = OpenOptions::new().append(true).create(true).open(path).unwrap();
                for line in 0..50 {
                    log.write_all(format!("{node} {line:04}\n").as_bytes()).unwrap();
                }
            });
        }
    });
    let log = fs::read_to_string(cluster.path(0, "log")).unwrap();
    let mut lines: Vec<_> = log.lines().map(ToOwned::to_owned).collect();
    lines.sort();
    let expected: Vec<_> =
        (0..2).flat_map(|node| (0..50).map(move |line| format!("{node} {line:04}"))).collect();
    assert_eq!(lines, expected);
}

#[test]
fn flock_excludes_other_nodes_and_is_handed_off() {
    let cluster = Cluster::new(2);
    let a = cluster.open(0, "file");
    let b = cluster.open(1, "file");
    flock(&a, FlockOperation::LockExclusive).unwrap();
    assert!(flock(&b, FlockOperation::NonBlockingLockExclusive).is_err());
    std::thread::scope(|scope| {
        let waits = scope.spawn(|| flock(&b, FlockOperation::LockExclusive));
        flock(&a, FlockOperation::Unlock).unwrap();
        waits.join().unwrap().unwrap();
    });
    assert!(flock(&a, FlockOperation::NonBlockingLockExclusive).is_err());
}

#[test]
fn process_blocked_on_a_remote_lock_can_be_killed() {
    let cluster = Cluster::new(2);
    let a = cluster.open(0, "file");
    flock(&a, FlockOperation::LockExclusive).unwrap();
    let mut child =
        Command::new("flock").arg(cluster.path(1, "file")).arg("true").stdin(Stdio::null()).spawn().unwrap();
    let wchan = format!("/proc/{}/wchan", child.id());
    let waits = || fs::read_to_string(&wchan).is_ok_and(|w| w.contains("request_wait"));
    while !waits() && child.try_wait().unwrap().is_none() {
        std::thread::yield_now();
    }
    child.kill().unwrap();
    assert!(!child.wait().unwrap().success());
    flock(&a, FlockOperation::Unlock).unwrap();
    flock(cluster.open(1, "file"), FlockOperation::NonBlockingLockExclusive).unwrap();
}

#[test]
fn cluster_keeps_working_after_a_node_is_unmounted() {
    let mut cluster = Cluster::new(2);
    let file = cluster.open(0, "file");
    file.set_len(PAGE as u64).unwrap();
    let remote = cluster.open(1, "file");
    let mapped = Map::new(&remote, PAGE);
    assert_eq!(mapped.load(0, 4), [0; 4]);
    drop(remote);
    drop(mapped);
    assert!(cluster.unmount(1));
    fs::write(cluster.path(0, "after"), b"alone").unwrap();
    assert_eq!(fs::read(cluster.path(0, "after")).unwrap(), b"alone");
}

/// The kernel skips the permission check for a file returned by `CREATE`. An `O_CREAT` that loses the race
/// against another node must still be checked.
#[test]
fn racing_create_does_not_bypass_permissions() {
    let cluster = Cluster::with_options(2, "allow_other");
    let parent = cluster.mountpoint(0).parent().unwrap();
    for (directory, mode) in [(parent, 0o711), (cluster.mountpoint(0), 0o777)] {
        fs::set_permissions(directory, fs::Permissions::from_mode(mode)).unwrap();
    }
    let files = 500;
    let script = format!(
        "import os\nfor n in range({files}):\n \
         try: fd = os.open(f'{{n}}', os.O_CREAT | os.O_RDWR, 0o666)\n \
         except PermissionError: continue\n \
         if os.fstat(fd).st_uid != os.getuid(): print(n)"
    );
    let mut other = Command::new("python3");
    other.args(["-c", &script]).current_dir(cluster.mountpoint(1)).uid(NOBODY).stdout(Stdio::piped());
    let other = other.spawn().unwrap();
    for n in 0..files {
        let mut own = OpenOptions::new();
        own.write(true).create_new(true).mode(0o600);
        match own.open(cluster.path(0, &n.to_string())) {
            Ok(mut file) => file.write_all(b"secret").unwrap(),
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::AlreadyExists),
        }
    }
    let output = other.wait_with_output().unwrap();
    assert!(output.status.success());
    assert_eq!(String::from_utf8_lossy(&output.stdout), "");
}

const NOBODY: u32 = 65534;

/// Departing nodes must hand their pages to the nodes that stay, not to each other.
#[test]
fn simultaneous_unmounts_lose_no_data() {
    let mut cluster = Cluster::with_options(5, "memory=160M");
    let pages = 8000;
    for node in 0..5 {
        let mut process = cluster.spawn(node);
        let file = format!("file{node}");
        process.open(&file);
        process.run(&format!("truncate {file} {}", pages * PAGE));
        assert_eq!(process.try_run(&format!("fill {file} 0 {pages} {node}")), value(pages));
    }
    assert!(cluster.unmount_together(2..5));
    for node in 0..2 {
        let mut process = cluster.spawn(node);
        for writer in 0..5 {
            let file = format!("file{writer}");
            process.open_as(&file, "r");
            assert_eq!(process.try_run(&format!("check {file} 0 {pages} {writer}")), value(pages), "{file}");
        }
    }
}

/// Two nodes append fixed-size lines while a third tails the file. It must never read unwritten bytes.
#[test]
fn reader_never_sees_zeros_during_concurrent_appends() {
    const LINE: usize = 3000;
    const PER_NODE: usize = 100;
    let cluster = Cluster::new(3);
    drop(cluster.open(0, "log"));
    let append = |node: usize| {
        let mut file = OpenOptions::new().append(true).open(cluster.path(node, "log")).unwrap();
        let line = vec![b'a' + node as u8; LINE];
        for _ in 0..PER_NODE {
            file.write_all(&line).unwrap();
        }
    };
    let mut seen = Vec::new();
    std::thread::scope(|scope| {
        let writers = [0, 1].map(|node| scope.spawn(move || append(node)));
        let reader = fs::File::open(cluster.path(2, "log")).unwrap();
        while seen.len() < 2 * PER_NODE * LINE && !writers.iter().all(|writer| writer.is_finished()) {
            let mut bytes = vec![0; 64 * 1024];
            let count = reader.read_at(&mut bytes, seen.len() as u64).unwrap();
            seen.extend_from_slice(&bytes[..count]);
        }
    });
    seen = [seen.clone(), fs::read(cluster.path(2, "log")).unwrap()[seen.len()..].to_vec()].concat();
    let lines: Vec<_> = seen.chunks(LINE).collect();
    assert!(lines.iter().all(|line| line.iter().all(|byte| *byte == line[0])), "a torn line");
    let count = |byte| lines.iter().filter(|line| line[0] == byte).count();
    assert_eq!((count(b'a'), count(b'b'), lines.len()), (PER_NODE, PER_NODE, 2 * PER_NODE));
}

#[test]
fn remotely_moved_directory_can_be_renamed_again() {
    let cluster = Cluster::new(2);
    let [local, remote] = [0, 1].map(|node| cluster.mountpoint(node));
    fs::create_dir_all(local.join("a")).unwrap();
    fs::create_dir_all(local.join("b/in")).unwrap();
    fs::rename(remote.join("b"), remote.join("a/b")).unwrap();
    // The local dentry is invalidated asynchronously, after the remote rename has returned.
    let deadline = Instant::now() + TIMEOUT;
    let stale = Some(Errno::STALE.raw_os_error());
    while let Err(error) = fs::rename(local.join("a/b"), local.join("c")) {
        assert!(error.raw_os_error() == stale && Instant::now() < deadline, "{error}");
    }
    assert!(remote.join("c/in").is_dir() && !remote.join("a/b").exists());
}

/// The kernel repeats an open only once after `ESTALE`, so the daemon must decide these races itself.
#[test]
fn creation_that_loses_a_race_for_its_name_does_not_fail_with_estale() {
    let cluster = Cluster::new(2);
    let create_read_only = |node| {
        let flags = OFlags::CREATE | OFlags::RDONLY | OFlags::CLOEXEC;
        rustix::fs::open(cluster.path(node, "name"), flags, Mode::RUSR).map(drop)
    };
    // Either node may have removed what the other has made, so these calls can fail.
    let file_rival = || {
        let _ = create_read_only(0);
        let _ = fs::remove_file(cluster.path(0, "name"));
    };
    let directory_rival = || {
        let _ = fs::create_dir(cluster.path(0, "name"));
        let _ = fs::remove_dir(cluster.path(0, "name"));
    };
    for rival in [&file_rival as &(dyn Fn() + Sync), &directory_rival] {
        under_load(&[rival, rival], || {
            for _ in 0..scios::sample_size(1500, 20_000) {
                let result = create_read_only(1);
                assert!(matches!(result, Ok(()) | Err(Errno::ISDIR)), "{result:?}");
                let _ = fs::remove_file(cluster.path(1, "name"));
            }
        });
    }
}

/// An open that races with a rename over the same name must not fail with `ESTALE`.
#[test]
fn file_replaced_by_rename_is_always_readable() {
    let cluster = Cluster::new(2);
    let paths = [0, 1].map(|node| cluster.path(node, "document"));
    fs::write(&paths[0], "0").unwrap();
    let mut processes = [0, 0, 1].map(|node| cluster.spawn(node));
    let (renames, reads) = scios::sample_size((300, 800), (1500, 4000));
    processes[0].send(&format!("replace_loop {} {renames}", paths[0].display()));
    processes[1].send(&format!("read_loop {} {reads}", paths[0].display()));
    processes[2].send(&format!("read_loop {} {reads}", paths[1].display()));
    for process in &mut processes {
        assert!(matches!(process.recv(TIMEOUT), Reply::Ok(_)));
    }
}

#[test]
fn file_extends_with_zeros_after_its_home_dies() {
    let mut cluster = Cluster::new(3);
    let names = ["truncated", "allocated", "written"];
    for name in names {
        fs::write(cluster.path(2, name), [1; 3 * PAGE]).unwrap();
    }
    cluster.kill(2);
    assert!(
        cluster.expel_during(2, || fs::read(cluster.path(0, names[0]))).is_err(),
        "the read must fail once the node is declared dead"
    );
    let [truncated, allocated, written] = names.map(|name| cluster.open(0, name));
    let size = 20 * PAGE as u64;
    truncated.set_len(size).unwrap();
    rustix::fs::fallocate(&allocated, rustix::fs::FallocateFlags::empty(), 0, size).unwrap();
    written.write_all_at(b"the end", size - 7).unwrap();
    for name in names {
        let mut page = [9; PAGE];
        let reader = fs::File::open(cluster.path(1, name)).unwrap();
        reader.read_exact_at(&mut page, 10 * PAGE as u64).unwrap();
        assert_eq!((reader.metadata().unwrap().len(), page), (size, [0; PAGE]), "{name}");
    }
}

/// The dying node appends whole pages, because a partial last page would be lost with it.
#[test]
fn node_dying_during_an_append_does_not_block_other_appenders() {
    let mut cluster = Cluster::new(3);
    drop(cluster.open(0, "log"));
    let mut local = OpenOptions::new().append(true).open(cluster.path(0, "log")).unwrap();
    let path = cluster.path(2, "log");
    let dying = std::thread::spawn(move || {
        let mut remote = OpenOptions::new().append(true).open(path).unwrap();
        // Runs until the node is killed.
        while remote.write_all(&[1; PAGE]).is_ok() {}
    });
    while local.metadata().unwrap().len() < 20 * PAGE as u64 {
        std::thread::yield_now();
    }
    cluster.kill(2);
    dying.join().unwrap();
    // A partial write to a page whose home was the dead node.
    cluster.expel_during(2, || local.write_all(b"a line\n").unwrap());
    local.write_all(&[2; PAGE]).unwrap();
    let size = local.metadata().unwrap().len();
    let mut last = [0; PAGE];
    let reader = fs::File::open(cluster.path(1, "log")).unwrap();
    reader.read_exact_at(&mut last, size - PAGE as u64).unwrap();
    assert_eq!(last, [2; PAGE]);
}
