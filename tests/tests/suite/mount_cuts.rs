//! Consistent cuts of a running cluster, taken through the control socket.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt, chown};
use std::process::{Command, Stdio};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::process::{Gid, Signal, Uid};
use scifs::checkpoint::source::{Cut, ExportedBody, ExportedInode, Inode, PageStream, Source};
use scifs::daemon::control::RemoteSource;
use scifs_control::Client;
use scifs_control::reports::checkpoint::CutError;
use scifs_harness::scripted::{Process, Spawn};
use scifs_harness::{ChildGuard, Cluster, NODE_OPTIONS, Sandbox, assert_success, wait_for};
use scios::limits::PAGE_BYTES as PAGE;

/// More than a node reads ahead of a client.
const BALLAST_BYTES: usize = 8 << 20;

/// The latest cut, combined with its bases as `Cut::is_incremental` describes.
#[derive(Default)]
struct Image {
    cut: Option<Cut>,
    /// By inode, generation and index.
    pages: BTreeMap<(Inode, u32, u32), Vec<u8>>,
}

type Opened = (Cut, Box<dyn PageStream>);

impl Image {
    fn open(&self, source: &RemoteSource) -> Opened {
        source.open(self.cut.as_ref().map(|cut| cut.id)).unwrap()
    }

    /// Returns whether the cut was incremental, and the number of its pages.
    fn update(&mut self, source: &RemoteSource) -> (bool, usize) {
        self.store(self.open(source))
    }

    fn store(&mut self, (cut, mut stream): Opened) -> (bool, usize) {
        self.pages.retain(|_, _| cut.is_incremental);
        let mut seen = BTreeSet::new();
        while let Some(batch) = stream.next().unwrap() {
            let node = cut.tree.iter().find(|node| node.attr.inode == batch.inode).unwrap();
            for (page, data) in (batch.first_page..).zip(batch.data.chunks(PAGE)) {
                let within_size = (node.attr.size as usize).saturating_sub(page as usize * PAGE).min(PAGE);
                assert!(
                    within_size > 0 && seen.insert((batch.inode, page)),
                    "page {page} of {:?}",
                    node.attr
                );
                self.pages.insert(key(node, page), data[..within_size].to_vec());
            }
        }
        assert_eq!(cut.estimated_pages, seen.len() as u64);
        (self.cut.insert(cut).is_incremental, seen.len())
    }

    /// Returns the entries of the root directory.
    fn entries(&self) -> BTreeMap<String, &ExportedInode> {
        let tree = &self.cut.as_ref().unwrap().tree;
        let ExportedBody::Directory(entries) = &tree[0].body else { panic!("the root is not first") };
        let node = |inode| tree.iter().find(|node| node.attr.inode == inode).unwrap();
        entries.iter().map(|(name, inode)| (String::from_utf8(name.clone()).unwrap(), node(*inode))).collect()
    }

    fn read(&self, name: &str) -> Vec<u8> {
        let node = self.entries()[name];
        let mut contents = vec![0; node.attr.size as usize];
        for (page, into) in (0..).zip(contents.chunks_mut(PAGE)) {
            let stored =
                self.pages.get(&key(node, page)).map_or(&[][..], |data| &data[..data.len().min(into.len())]);
            into[..stored.len()].copy_from_slice(stored);
        }
        contents
    }

    fn words(&self, name: &str) -> Vec<u64> {
        self.read(name).as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
    }

    fn assert_equals(&self, files: &BTreeMap<String, Vec<u8>>) {
        assert!(self.entries().keys().eq(files.keys()), "{:?}", self.entries().keys());
        for (name, contents) in files.iter() {
            assert!(self.read(name) == *contents, "{name} differs");
        }
    }
}

fn key(node: &ExportedInode, page: u32) -> (Inode, u32, u32) {
    let ExportedBody::File { layout, .. } = &node.body else { panic!("{:?} has no pages", node.attr) };
    (node.attr.inode, layout.generation(page), page)
}

fn socket(cluster: &Cluster, node: usize) -> String {
    cluster.nodes()[node].socket().display().to_string()
}

fn source(cluster: &Cluster, node: usize) -> RemoteSource {
    RemoteSource::new(socket(cluster, node))
}

fn read_files(cluster: &Cluster, node: usize) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(cluster.mountpoint(node)).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap())).collect()
}

/// Gives each node a file whose pages are streamed before those of all later files.
fn add_ballast(cluster: &Cluster, nodes: usize) {
    for node in 0..nodes {
        fs::write(cluster.path(node, &format!("ballast{node}")), vec![node as u8 + 1; BALLAST_BYTES])
            .unwrap();
    }
}

fn create(cluster: &Cluster, name: &str, pages: usize, consistency: &str) {
    let file = cluster.open(0, name);
    rustix::fs::fsetxattr(
        &file,
        "user.scifs.consistency",
        consistency.as_bytes(),
        rustix::fs::XattrFlags::empty(),
    )
    .unwrap();
    file.set_len((pages * PAGE) as u64).unwrap();
}

/// Starts a process that has the files open, and mapped with the `map` or `share` command if one is given.
fn spawn(cluster: &Cluster, node: usize, how: Option<&str>, names: &[&str], pages: usize) -> Process {
    let mut process = cluster.spawn(node);
    for name in names {
        process.open(name);
        how.inspect(|how| drop(process.run(&format!("{how} {name} {pages}"))));
    }
    process
}

fn first_word(cluster: &Cluster, name: &str) -> u64 {
    let mut word = [0; 8];
    cluster.open(0, name).read_exact_at(&mut word, 0).unwrap();
    u64::from_le_bytes(word)
}

fn stream_error((_, mut stream): Opened) -> CutError {
    loop {
        match stream.next() {
            Ok(batch) => assert!(batch.is_some(), "the cut is complete"),
            Err(error) => return error,
        }
    }
}

/// Runs `relay` of process.py on three nodes, each with another access path.
fn assert_relay_is_cut_consistently(consistency: &str) {
    let cluster = Cluster::new(3);
    add_ballast(&cluster, 3);
    create(&cluster, "data", 1, consistency);
    create(&cluster, "flag", 1, "strict");
    fs::write(cluster.path(0, "turn-0"), "").unwrap();
    let start = |(node, how)| {
        let mut process = spawn(&cluster, node, how, &["data", "flag"], 1);
        process.open(&format!("log{node}"));
        process.send(&format!("relay {} {node} 3", cluster.mountpoint(node).display()));
        process
    };
    let _processes: Vec<_> = [None, Some("map"), Some("share")].into_iter().enumerate().map(start).collect();

    let mut image = Image::default();
    for round in 0..scios::sample_size(30, 600) {
        // Every third cut is a full one, and the next node coordinates it.
        let opened = image.open(&source(&cluster, round / 3 % 3));
        let before = first_word(&cluster, "flag");
        wait_for("all nodes to write", || (first_word(&cluster, "flag") > before + 3).then_some(()));
        assert_eq!(image.store(opened).0, round % 3 > 0);

        let logs = [0, 1, 2].map(|node| image.words(&format!("log{node}")));
        let logged = logs.iter().map(Vec::len).sum::<usize>() as u64;
        let data = image.words("data");
        let flag = image.words("flag")[0];
        let stored = *data.iter().max().unwrap();
        let turn = image.entries().keys().find_map(|name| name.strip_prefix("turn-")?.parse().ok()).unwrap();
        let steps = [stored, logged, turn, flag];
        assert!(steps.is_sorted_by(|a, b| a >= b) && stored <= flag + 1, "round {round}: {steps:?}");
        for (node, log) in logs.iter().enumerate() {
            let turns = |last| (node as u64 + 1..=last).step_by(3);
            assert!(log.iter().copied().eq(turns(logged)), "round {round}: {log:?}");
            assert_eq!(data[node], turns(stored).last().unwrap_or(0), "round {round}: {steps:?}");
        }
    }
}

#[test]
fn cut_of_causally_dependent_strict_writes_is_a_state_that_occurred() {
    assert_relay_is_cut_consistently("strict");
}

#[test]
fn cut_of_causally_dependent_lazy_writes_is_a_state_that_occurred() {
    assert_relay_is_cut_consistently("lazy");
}

#[test]
fn cut_contains_a_prefix_of_the_stores_to_pages_that_keep_moving() {
    const PAGES: usize = 2048;
    let cluster = Cluster::new(2);
    create(&cluster, "file", PAGES, "strict");
    let start = |node| {
        let mut process = spawn(&cluster, node, Some("share"), &["file"], PAGES);
        process.send(&format!("sweep file {PAGES} {node}"));
        process
    };
    let _processes = [0, 1].map(start);
    let mut image = Image::default();
    let mut cuts = 0;
    wait_for("enough cuts and sweeps", || {
        image.update(&source(&cluster, cuts / 4 % 2));
        let words = image.words("file");
        for node in 0..2 {
            let rounds: Vec<_> = words[node..].iter().step_by(PAGE / 8).collect();
            assert!(rounds.is_sorted_by(|a, b| a >= b) && *rounds[0] <= rounds[PAGES - 1] + 1, "{rounds:?}");
        }
        cuts += 1;
        (cuts >= scios::sample_size(24, 200) && words[0].min(words[1]) > 2).then_some(())
    });
}

#[test]
fn changes_during_a_cut_appear_only_in_the_next() {
    let cluster = Cluster::new(3);
    add_ballast(&cluster, 3);
    let names = ["written", "mapped", "shared", "lazy", "truncated", "punched", "deleted"];
    for name in names.iter() {
        create(&cluster, name, 1024, if *name == "lazy" { "lazy" } else { "strict" });
    }
    let mut writer = spawn(&cluster, 1, None, &["written", "truncated", "punched", "deleted"], 0);
    for name in ["written", "truncated", "punched", "deleted"] {
        writer.run(&format!("fill {name} 0 600 1"));
    }
    writer.run("close deleted");
    let mut mappers =
        [(1, "map", "mapped"), (2, "share", "shared"), (0, "share", "lazy"), (2, "share", "lazy")]
            .map(|(node, how, name)| (spawn(&cluster, node, Some(how), &[name], 64), name));
    let mut store_all = |seed: usize| {
        for (process, name) in &mut mappers {
            process.run(&format!("store_all {name} 0 64 {seed}"));
            process.run(&format!("fsync {name}"));
        }
    };
    store_all(1);
    let before = read_files(&cluster, 1);

    let source = source(&cluster, 0);
    let mut image = Image::default();
    let opened = image.open(&source);
    store_all(2);
    writer.run("fill written 0 300 2");
    cluster.open(2, "written").write_all_at(&[7; 100 * PAGE], 400 * PAGE as u64).unwrap();
    cluster.open(0, "shared").write_all_at(b"moved", 0).unwrap();
    cluster.open(2, "truncated").set_len(5000).unwrap();
    writer.run("fill truncated 3 1 2");
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    fallocate(cluster.open(0, "punched"), punch, PAGE as u64, 550 * PAGE as u64).unwrap();
    let known_files = || cluster.status(1)["mount"]["known_files"].as_u64().unwrap();
    let with_deleted = known_files();
    fs::remove_file(cluster.path(0, "deleted")).unwrap();
    wait_for("the pages to be freed", || (known_files() < with_deleted).then_some(()));
    image.store(opened);
    image.assert_equals(&before);

    assert_eq!(image.update(&source), (true, 400 + 3 * 64 + 2));
    image.assert_equals(&read_files(&cluster, 0));
    assert_eq!(image.update(&source), (true, 0));
}

#[test]
fn cut_keeps_spilled_pages_that_change_while_it_is_read() {
    let sandbox = Sandbox::new("cut-spill");
    let cluster = Cluster::with_options(1, &format!("memory=16M,spill={}", sandbox.mkdir("spill")));
    add_ballast(&cluster, 1);
    let names = ["written", "truncated", "filler"];
    let mut writer = spawn(&cluster, 0, None, &names, 0);
    for (name, pages) in names.into_iter().zip([64, 6000, 6000]) {
        writer.run(&format!("fill {name} 0 {pages} 1"));
    }
    let before = read_files(&cluster, 0);
    // Only these pages are in memory now.
    for _ in 0..2 {
        drop(writer.run("check filler 0 6000 1"));
    }

    let source = source(&cluster, 0);
    let mut image = Image::default();
    let opened = image.open(&source);
    writer.run("fill written 0 64 2");
    writer.run("truncate truncated 0");
    // This would reuse the slots of the truncated pages.
    assert_eq!(writer.run("fill truncated 0 6000 2"), "6000");
    image.store(opened);
    image.assert_equals(&before);
    assert_eq!(image.update(&source), (true, 6064));
    image.assert_equals(&read_files(&cluster, 0));
}

#[test]
fn cut_omits_holes_and_covers_more_extents_than_one_message() {
    const EXTENTS: u64 = 4200;
    let cluster = Cluster::new(2);
    let file = cluster.open(1, "sparse");
    file.set_len(1 << 40).unwrap();
    for extent in 0..EXTENTS {
        file.write_all_at(&extent.to_le_bytes(), extent << 21).unwrap();
    }
    let mut image = Image::default();
    assert_eq!(image.update(&source(&cluster, 0)), (false, EXTENTS as usize));
    assert!(image.pages.iter().all(|((.., page), data)| data[..4] == (page / 512).to_le_bytes()));
    assert_eq!(image.update(&source(&cluster, 0)), (true, 0));
}

#[test]
fn abandoned_cuts_block_no_later_one_and_lose_no_changes() {
    let mut cluster = Cluster::new(2);
    add_ballast(&cluster, 2);
    let coordinator = source(&cluster, 0);
    let mut image = Image::default();
    image.update(&coordinator);
    for round in 0..10 {
        cluster.open(1, "ballast1").write_all_at(&[9; PAGE], round * PAGE as u64).unwrap();
        let open = || coordinator.open(image.cut.as_ref().map(|cut| cut.id)).ok();
        drop(wait_for("the previous cut to end", open));
    }
    let unread = wait_for("the previous cut to end", || source(&cluster, 1).open(None).ok());
    assert_eq!(coordinator.open(None).err(), Some(CutError::Busy));
    Image::default().store(unread);
    assert_eq!(image.update(&coordinator), (true, 10));

    // A node takes its record of changes with it.
    cluster.open(1, "ballast0").write_all_at(b"last", 0).unwrap();
    assert!(cluster.unmount(1));
    assert!(!image.update(&coordinator).0);
    image.assert_equals(&read_files(&cluster, 0));
}

#[test]
fn cut_fails_if_a_node_dies_and_succeeds_once_its_files_are_deleted() {
    for victim in [2, 0] {
        let mut cluster = Cluster::with_options(3, "memory=64M");
        add_ballast(&cluster, 3);
        let opened = source(&cluster, 0).open(None).unwrap();
        cluster.kill(victim);
        let error = cluster.expel_during(victim, || {
            cluster.open(1, "ballast1").write_all_at(b"unaffected", 0).unwrap();
            stream_error(opened)
        });
        match victim {
            0 => assert!(matches!(error, CutError::Connection(_)), "{error}"),
            _ => assert!(matches!(error, CutError::Interrupted(_)), "{error}"),
        }

        let survivor = source(&cluster, 1);
        let error = wait_for("recovery", || survivor.open(None).err().filter(|error| !error.is_transient()));
        assert_eq!(error, CutError::Unavailable(format!("/ballast{victim}")));
        fs::remove_file(cluster.path(1, &format!("ballast{victim}"))).unwrap();
        let mut image = Image::default();
        image.update(&survivor);
        image.assert_equals(&read_files(&cluster, 1));
    }
}

#[test]
fn writers_resume_if_the_coordinator_stops() {
    let cluster = Cluster::new(3);
    let file = cluster.open(1, "file");
    file.write_all_at(&[1; PAGE], 0).unwrap();
    let coordinator = source(&cluster, 2);
    let (results, cuts) = crossbeam_channel::unbounded();
    // Back-to-back cuts keep the writers frozen for much of the time.
    std::thread::spawn(move || while results.send(coordinator.open(None).is_ok()).is_ok() {});
    for _ in 0..scios::sample_size(20, 200) {
        cuts.try_iter().for_each(drop);
        cuts.iter().find(|is_ok| *is_ok);
        // The time that this takes varies the step in which the coordinator stops.
        cluster.status(2);
        cluster.signal(2, Signal::STOP);
        let written = file.write_all_at(&[2], 0);
        let status = Client::new(socket(&cluster, 1)).status();
        cluster.signal(2, Signal::CONT);
        written.unwrap();
        assert_eq!(status.unwrap().node.members.len(), 3, "the write waited for an expulsion");
    }
}

#[test]
fn cut_fails_instead_of_a_write_when_memory_runs_out() {
    let cluster = Cluster::with_options(1, "memory=64M");
    let source = source(&cluster, 0);
    let file = cluster.open(0, "file");
    // The copies exhaust the memory, or leave too little for a larger file.
    for (size, rewritten, added) in [(40 << 20, 40 << 20, 0), (30 << 20, 30 << 20, 20 << 20)] {
        file.set_len(0).unwrap();
        file.write_all_at(&vec![1; size], 0).unwrap();
        let opened = source.open(None).unwrap();
        file.write_all_at(&vec![2; rewritten + added], 0).unwrap();
        let error = stream_error(opened);
        assert!(error.is_transient() && error.to_string().contains("too little free memory"), "{error}");
    }
    let mut image = Image::default();
    image.update(&source);
    image.assert_equals(&read_files(&cluster, 0));
}

#[test]
fn cut_needs_little_memory_while_it_is_read_faster_than_the_file_changes() {
    const SIZE: usize = 44 << 20;
    let cluster = Cluster::with_options(1, "memory=64M");
    let file = cluster.open(0, "file");
    file.write_all_at(&vec![1; SIZE], 0).unwrap();
    let (_, mut stream) = source(&cluster, 0).open(None).unwrap();
    let mut read = 0;
    // Writing backwards would make a cut in ascending order keep half of the file.
    while let Some(batch) = stream.next().unwrap() {
        assert!(batch.data.iter().all(|byte| *byte == 1));
        read += batch.data.len();
        file.write_all_at(&vec![2; batch.data.len()], (SIZE - read) as u64).unwrap();
    }
    assert_eq!(read, SIZE);
}

#[test]
fn user_cannot_cut_files_that_they_cannot_read() {
    const NOBODY: u32 = 65534;
    let sandbox = Sandbox::new("cut-denied");
    let home = sandbox.mkdir("home");
    let secret = sandbox.path("secret");
    for (path, owner) in [(&secret, 0), (&format!("{home}/secret"), NOBODY)] {
        fs::write(path, [7; 32]).unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
        chown(path, Some(owner), None).unwrap();
    }
    chown(&home, Some(NOBODY), None).unwrap();
    let root = sandbox.mount("ant", &format!("secret={secret}"));
    assert_success(
        &Command::new("cp").arg(scifs_harness::scifs_program()).arg(&sandbox.dir).output().unwrap(),
        "cp",
    );
    let mut node = Command::new("setpriv");
    node.args(["--reuid=65534", "--regid=65534", "--clear-groups", &sandbox.path("scifs"), "node"]).args([
        &sandbox.address("ant"),
        "-o",
        &format!("name=own,{NODE_OPTIONS},secret={home}/secret"),
    ]);
    let _node = ChildGuard(
        node.env("SCIFS_RUNTIME_DIR", &home).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap(),
    );
    let source = RemoteSource::new(format!("{home}/own.sock"));
    wait_for("the node", || source.open(None).ok());

    let directory = format!("{root}/dir");
    let file = format!("{root}/dir/file");
    fs::create_dir(&directory).unwrap();
    fs::write(&file, "private").unwrap();
    chown(&file, None, Some(NOBODY)).unwrap();
    let open_as_nobody = || {
        // These system calls affect only the calling thread.
        rustix::thread::set_thread_gid(Gid::from_raw(NOBODY)).unwrap();
        rustix::thread::set_thread_uid(Uid::from_raw(NOBODY)).unwrap();
        source.open(None).map(|opened| Image::default().store(opened))
    };
    let denied = |path: &str| Err(CutError::Denied(path.into()));
    for (directory_mode, file_mode, expected) in [
        (0o755, 0o604, denied("/dir/file")),
        (0o754, 0o644, denied("/dir")),
        (0o751, 0o600, denied("/dir")),
        (0o705, 0o640, Ok((false, 1))),
    ] {
        fs::set_permissions(&directory, Permissions::from_mode(directory_mode)).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(file_mode)).unwrap();
        assert_eq!(std::thread::scope(|scope| scope.spawn(open_as_nobody).join().unwrap()), expected);
    }
    fs::set_permissions(&file, Permissions::from_mode(0o000)).unwrap();
    assert_eq!(Image::default().update(&source), (false, 1), "root may read everything");
}
