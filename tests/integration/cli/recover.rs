//! Tests of `scifs recover` and of the default failure timeout.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use rustix::process::Signal;
use scifs_harness::{Sandbox, signal, wait_for};

/// Mounts nodes named n0, n1 and so on, and returns their mountpoints.
fn cluster(sandbox: &Sandbox, nodes: usize) -> Vec<String> {
    let mounts = sandbox.mount_nodes("n", nodes, "failure_timeout_ms=3000,voters=5");
    let settled = |mount: &String| sandbox.status(mount)["failures_tolerated"] == (nodes - 1) / 2;
    wait_for("the voters", || mounts.iter().all(settled).then_some(()));
    mounts
}

fn assert_refused(sandbox: &Sandbox, arguments: &[&str], reason: &str) {
    let output = sandbox.scifs(arguments);
    assert_eq!(output.status.code(), Some(32), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
}

#[test]
fn survivor_of_two_keeps_its_open_files_and_fences_the_founder() {
    let sandbox = Sandbox::new("recover-two");
    let mounts = cluster(&sandbox, 2);
    let survivor = mounts[1].as_str();
    let data = vec![7; 100_000];
    fs::write(format!("{survivor}/file"), &data).unwrap();
    fs::write(format!("{}/lost", mounts[0]), "lost").unwrap();
    let file = File::open(format!("{survivor}/file")).unwrap();
    assert!(sandbox.ok(&["status", survivor]).contains("tolerates 0 failures"));
    assert_refused(&sandbox, &["recover", survivor, "--force"], "has a quorum");

    let founder = sandbox.pid("n0").unwrap();
    signal(founder, Signal::STOP);
    assert_refused(&sandbox, &["recover", survivor], "would keep n1 and remove n0");
    assert!(sandbox.ok(&["status", survivor]).contains("scifs recover"));
    assert!(sandbox.ok(&["recover", survivor, "--force"]).contains("with n1; removed n0"));
    let mut read = vec![0; data.len()];
    file.read_exact_at(&mut read, 0).unwrap();
    assert!(read == data);
    assert_eq!(fs::read(format!("{survivor}/lost")).unwrap_err().raw_os_error(), Some(5));
    fs::write(format!("{survivor}/file"), "new").unwrap();

    signal(founder, Signal::CONT);
    let recovered = sandbox.status(survivor)["cluster"].clone();
    wait_for("the founder to rejoin", || (sandbox.status("n0")["cluster"] == recovered).then_some(()));
    // The node reports its new cluster before it has returned its pages. Until then, its mount gives EIO.
    let read = wait_for("the founder's mount", || fs::read(format!("{}/file", mounts[0])).ok());
    assert_eq!(read, b"new");
}

#[test]
fn two_survivors_of_five_keep_their_pages() {
    let sandbox = Sandbox::new("recover-five");
    let mounts = cluster(&sandbox, 5);
    for (node, mount) in mounts.iter().enumerate() {
        fs::write(format!("{mount}/{node}"), vec![node as u8; 100_000]).unwrap();
    }
    for pid in ["n0", "n1", "n2"].map(|name| sandbox.pid(name).unwrap()) {
        signal(pid, Signal::KILL);
    }
    assert!(sandbox.ok(&["recover", &mounts[3], "--force"]).contains("with n3, n4; removed n0, n1, n2"));
    for (reader, writer) in [(3, 4), (4, 3)] {
        assert!(fs::read(format!("{}/{writer}", mounts[reader])).unwrap() == vec![writer; 100_000]);
    }
}

#[test]
fn synced_files_survive_the_loss_of_the_quorum() {
    let sandbox = Sandbox::new("recover-replicas");
    let mounts = cluster(&sandbox, 2);
    let data = vec![7; 5_000_000];
    rustix::fs::setxattr(&mounts[0], "user.scifs.replicas", b"2", rustix::fs::XattrFlags::empty()).unwrap();
    let file = fs::File::create(format!("{}/file", mounts[0])).unwrap();
    for (at, chunk) in data.chunks(100_000).enumerate() {
        file.write_all_at(chunk, at as u64 * 100_000).unwrap();
    }
    file.sync_all().unwrap();
    signal(sandbox.pid("n0").unwrap(), Signal::KILL);
    sandbox.ok(&["recover", &mounts[1], "--force"]);
    assert!(fs::read(format!("{}/file", mounts[1])).unwrap() == data);
}

#[test]
fn files_that_no_survivor_knew_give_errors_and_stay_in_the_checkpoint() {
    let sandbox = Sandbox::new("recover-forgotten");
    let mounts = cluster(&sandbox, 3);
    let survivor = mounts[2].as_str();
    let mut names = Vec::new();
    for (replicas, rollback) in [("1", "pages"), ("2", "pages"), ("2", "consistent")] {
        for (name, value) in [("user.scifs.replicas", replicas), ("user.scifs.rollback", rollback)] {
            rustix::fs::setxattr(&mounts[0], name, value.as_bytes(), rustix::fs::XattrFlags::empty())
                .unwrap();
        }
        // Registrars and replicas are chosen by hashing, so the survivor knows some of these files.
        for number in 0..16 {
            let name = format!("{replicas}-{rollback}-{number}");
            let file = File::create(format!("{}/{name}", mounts[0])).unwrap();
            file.write_all_at(b"precious", 0).unwrap();
            file.sync_all().unwrap();
            names.push(name);
        }
    }
    let image = sandbox.path("image");
    sandbox.ok(&["checkpoint", survivor, &image]);
    for pid in ["n0", "n1"].map(|name| sandbox.pid(name).unwrap()) {
        signal(pid, Signal::KILL);
    }
    sandbox.ok(&["recover", survivor, "--force"]);

    // A file must be known as damaged before anything has tried to read it.
    let mut lost = 0;
    for name in names.iter().rev() {
        let path = format!("{survivor}/{name}");
        assert!(!sandbox.scifs(&["checkpoint", survivor, &image]).status.success(), "{name}");
        match fs::read(&path) {
            Ok(data) => assert_eq!(data, b"precious", "{name}"),
            Err(error) => {
                assert_eq!(error.raw_os_error(), Some(5), "{name}");
                lost += 1;
            }
        }
        fs::remove_file(path).unwrap();
    }
    assert!(lost > 16, "no replicated file was lost");
    let sparse = format!("{survivor}/sparse");
    File::create(&sparse).unwrap().set_len(10).unwrap();
    assert_eq!(fs::read(sparse).unwrap(), [0; 10]);
    let restored = sandbox.mount("restored", "");
    sandbox.ok(&["restore", &image, &restored]);
    for name in names {
        assert_eq!(fs::read(format!("{restored}/{name}")).unwrap(), b"precious");
    }
}

#[test]
fn three_second_pause_does_not_expel_a_node_by_default() {
    let sandbox = Sandbox::new("pause");
    let dir = sandbox.mkdir("cluster");
    sandbox.ok(&["dev", "up", "--nodes", "2", &dir, "-o", "memory=64M"]);
    let founder = format!("{dir}/n1");
    let paused = sandbox.status(&format!("{dir}/n2"));
    let pid = paused["pid"].as_u64().unwrap() as u32;
    signal(pid, Signal::STOP);
    std::thread::sleep(Duration::from_secs(3));
    signal(pid, Signal::CONT);
    assert_eq!(sandbox.status(&founder)["members"][1]["id"], paused["id"]);
}
