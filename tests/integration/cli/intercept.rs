//! Tests of Go, static, musl and Python programs under `scifs exec`, as an ordinary user on two nodes. The
//! programs are those of `tests/delegates`. `cargo xtask test exec` installs the tools and runs these tests.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::Command;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, kill_process_group, waitpid};
use scifs_harness::process::thread_states;
use scifs_harness::{
    ChildGuard, Sandbox, assert_success, binary, is_running, run, run_within, signal, wait_for,
};

use super::programs::{Driver, command, install};
use super::unprivileged::AS_NOBODY;

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/delegates");
const PAGE: u64 = 4096;
const FILE_BYTES: u64 = 16 * PAGE;
const EACCES: &str = "error 13";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Language {
    Go,
    Static,
    Musl,
    Python,
}

const LANGUAGES: [Language; 4] = [Language::Go, Language::Static, Language::Musl, Language::Python];

/// Two nodes that root has mounted, and a mount namespace in which `nobody` can open /dev/userfaultfd.
struct Site {
    /// Keeps the namespace alive.
    shell: Driver,
    sandbox: Sandbox,
    scifs: String,
    mounts: [String; 2],
    /// A file that everybody may write, on both nodes.
    files: [String; 2],
}

impl Site {
    fn new(test: &str) -> Self {
        Self::with(test, "", "")
    }

    /// Takes more mount options, and more commands that prepare the namespace.
    fn with(test: &str, options: &str, preparation: &str) -> Self {
        let sandbox = Sandbox::new(test);
        let mounts = sandbox.cluster("n", &format!("allow_other,fast_path_users=nobody,{options}"));
        let files = mounts.clone().map(|mount: String| format!("{mount}/file"));
        File::create(&files[0]).unwrap().set_len(FILE_BYTES).unwrap();
        fs::set_permissions(&files[0], Permissions::from_mode(0o666)).unwrap();
        fs::set_permissions(&mounts[0], Permissions::from_mode(0o777)).unwrap();
        let mut shell = command("unshare --mount sh -ec");
        // Copies of the mounts of other tests would keep those from being unmounted.
        shell.current_dir(&sandbox.dir).arg(format!(
            "findmnt -rn -t fuse.scifs -o TARGET | grep -v ^$PWD/ | xargs -r umount -lc 2>/dev/null || true
            mkdir tmp; mount -t tmpfs none tmp
            mknod -m 666 tmp/userfaultfd c $(stat -c '0x%t 0x%T' /dev/userfaultfd)
            mount --bind tmp/userfaultfd /dev/userfaultfd
            {preparation}
            echo ready; read end"
        ));
        let mut shell = Driver::start(shell);
        assert_eq!(shell.recv(), "ready");
        Self { shell, scifs: install(&sandbox), sandbox, mounts, files }
    }

    /// Builds a delegate and returns its path.
    fn program(&self, language: Language) -> String {
        let program = self.sandbox.path(&format!("{language:?}"));
        let line = match language {
            Language::Go => format!("go build -o {program} delegate.go"),
            Language::Static => {
                format!("gcc -Wall -Wextra -Werror -O1 -static -pthread -o {program} delegate.c")
            }
            Language::Musl => format!("musl-gcc -O1 -o {program} delegate.c"),
            Language::Python => format!("cp delegate.py {program}"),
        };
        assert_success(&command(&line).current_dir(SOURCES).output().expect(&line), &line);
        program
    }

    /// Builds `intercept.c` as a static program, and returns the command line of one of its scenarios.
    fn scenario(&self, name: &str) -> String {
        let program = self.sandbox.path("scenarios");
        if !fs::exists(&program).unwrap() {
            let source = concat!(env!("CARGO_MANIFEST_DIR"), "/cli/intercept.c");
            run(&mut command(&format!(
                "gcc -Wall -Wextra -Werror -O1 -static -pthread -o {program} {source}"
            )))
            .unwrap();
        }
        format!("{program} {name} {}", self.files.join(" "))
    }

    fn as_root(&self, line: &str) -> Command {
        let mut command = command(&format!("nsenter --mount --target {} {line}", self.shell.pid()));
        command.env("PATH", "/usr/sbin:/usr/bin");
        command
    }

    fn as_user(&self, line: &str) -> Command {
        self.as_root(&format!("{AS_NOBODY} {line}"))
    }

    fn exec(&self, line: &str) -> Command {
        self.as_user(&format!("{} exec {line}", self.scifs))
    }

    /// Starts a command whose standard error goes to [`Self::warnings`].
    fn drive(&self, mut command: Command) -> Driver {
        command
            .stderr(File::options().create(true).append(true).open(self.sandbox.path("user.log")).unwrap());
        Driver::start(command)
    }

    fn start(&self, line: &str) -> Driver {
        self.drive(self.exec(line))
    }

    /// Returns and forgets the lines on standard error.
    fn warnings(&self) -> Vec<String> {
        let path = self.sandbox.path("user.log");
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, "").unwrap();
        text.lines().map(Into::into).collect()
    }

    #[track_caller]
    fn assert_one_warning(&self, part: &str) {
        let warnings = self.warnings();
        assert!(
            matches!(&warnings[..], [line] if line.contains("warning") && line.contains(part)),
            "{warnings:?}"
        );
    }

    /// Maps the file of the first node, and checks the mapping's path and its coherence with the second.
    #[track_caller]
    fn check_mapping(&self, driver: &mut Driver, is_fast: bool) -> u64 {
        let address = driver.number(&format!("map 1 0 {FILE_BYTES} {}", self.files[0]));
        assert_eq!(is_on_fast_path(driver, address), is_fast, "{:?}", self.warnings());
        self.assert_coherent(driver, address);
        address
    }

    #[track_caller]
    fn assert_coherent(&self, driver: &mut Driver, address: u64) {
        let remote = File::options().read(true).write(true).open(&self.files[1]).unwrap();
        for round in 1..4 {
            remote.write_all_at(&[round], 0).unwrap();
            assert_eq!(driver.number(&format!("load {address} 1")), u64::from(round));
            driver.number(&format!("store {address} 1 {}", round + 100));
            let mut byte = [0];
            remote.read_exact_at(&mut byte, 0).unwrap();
            assert_eq!(byte, [round + 100]);
        }
    }
}

fn is_on_fast_path(driver: &mut Driver, address: u64) -> bool {
    let maps = fs::read_to_string(format!("/proc/{}/maps", driver.number("pid"))).unwrap();
    let line = maps.lines().find(|line| line.starts_with(&format!("{address:x}-")));
    line.expect("a mapping at that address").contains("/memfd:scifs-")
}

fn adler32(bytes: &[u8]) -> u64 {
    let (mut low, mut high) = (1, 0);
    for byte in bytes {
        low = (low + u64::from(*byte)) % 65521;
        high = (high + low) % 65521;
    }
    high << 16 | low
}

/// The languages divide the tests between them, except in a full run.
#[test]
#[ignore = "needs Go and musl"]
fn litmus_tests_pass_in_every_language() {
    let site = Site::new("intercept-litmus");
    let litmus = site.sandbox.path("litmus");
    run(Command::new("cp").arg(binary("litmus").unwrap()).arg(&litmus)).unwrap();
    for (index, language) in LANGUAGES.into_iter().enumerate() {
        let shard = if scios::sample_size(0, 1) == 0 { format!("{}/4", index + 1) } else { "1/1".into() };
        let options =
            format!("--surfaces vm --iterations 40 --shard {shard} --dirs {}", site.mounts.join(" "));
        let mut command = site.as_user(&format!("{litmus} --delegate {} {options}", site.program(language)));
        let output = assert_success_with_stdout(&mut command);
        println!("{language:?}: {}", output.lines().last().unwrap());
    }
}

#[track_caller]
fn assert_success_with_stdout(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_success(&output, &String::from_utf8_lossy(&output.stdout))
}

/// Like fsx: random stores, loads, writes, reads and truncations on both nodes, compared with a model. Each
/// access has a mapping of its own, and the process is replaced now and then.
fn check_random_operations(site: &Site, language: Language, seed: u64) {
    const BYTES_MAX: u64 = 64 * PAGE;
    let program = site.program(language);
    let mut drivers = [0, 1].map(|_| site.start(&program));
    let files = site.files.each_ref().map(|path| File::options().read(true).write(true).open(path).unwrap());
    let mut model = fs::read(&site.files[0]).unwrap();
    let mut state = seed;
    let mut below = |bound: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % bound
    };
    for step in 0..scios::sample_size(300, 10_000) {
        let context = format!("{language:?}, seed {seed}, step {step}");
        let node = below(2) as usize;
        let driver = &mut drivers[node];
        let start = below(model.len() as u64);
        let length = 1 + below((model.len() as u64 - start).min(8 * PAGE));
        let range = start as usize..(start + length) as usize;
        let byte = below(256) as u8;
        match below(20) {
            0 => {
                model.resize(1 + below(BYTES_MAX) as usize, 0);
                files[node].set_len(model.len() as u64).unwrap();
            }
            1 => assert_eq!(driver.call(&format!("exec {program}")), "0"),
            2..4 => {
                model[range.clone()].fill(byte);
                files[node].write_all_at(&model[range], start).unwrap();
            }
            4..6 => assert!(fs::read(&site.files[node]).unwrap() == model, "{context}"),
            kind => {
                let is_store = kind % 2 == 0;
                let (offset, skipped) = (start / PAGE * PAGE, start % PAGE);
                let mapped = skipped + length;
                let path = &site.files[node];
                let base = driver.number(&format!("map {} {offset} {mapped} {path}", u8::from(is_store)));
                assert!(is_on_fast_path(driver, base), "{context}");
                let forks = language != Language::Go && below(4) == 0;
                if forks {
                    driver.number("fork");
                }
                if is_store {
                    model[range].fill(byte);
                    driver.number(&format!("fill {} {length} {byte}", base + skipped));
                } else {
                    let hash = driver.number(&format!("hash {} {length}", base + skipped));
                    assert_eq!(hash, adler32(&model[range]), "{context}");
                }
                if below(4) == 0 {
                    driver.number(&format!("sync {base} {mapped}"));
                }
                if forks {
                    assert_eq!(driver.call("exit 0"), "0", "{context}");
                }
                driver.number(&format!("unmap {base} {mapped}"));
            }
        }
    }
    assert!(fs::read(&site.files[1]).unwrap() == model, "{language:?}, seed {seed}");
    assert_eq!(site.warnings(), [""; 0]);
}

#[test]
#[ignore = "needs Go and musl"]
fn random_operations_match_a_model_in_every_language() {
    let site = Site::new("intercept-random");
    for (seed, language) in (1..).zip(LANGUAGES) {
        check_random_operations(&site, language, seed);
    }
}

#[test]
#[ignore = "needs Go and musl"]
fn threads_map_concurrently_and_children_in_every_language_get_the_fast_path() {
    const THREADS: u64 = 4;
    const ROUNDS: u64 = 25;
    let site = Site::new("intercept-threads");
    let programs = LANGUAGES.map(|language| site.program(language));
    for parent in &programs {
        let mut drivers = [0, 1].map(|_| site.start(&format!("--verbose {parent}")));
        let address = site.check_mapping(&mut drivers[0], true);
        drivers[0].number(&format!("store {address} 4 0"));
        for (driver, path) in drivers.iter_mut().zip(&site.files) {
            driver.send(&format!("threads {THREADS} {ROUNDS} 0 {path}"));
        }
        assert_eq!(drivers.each_mut().map(Driver::recv), ["0", "0"], "{parent}");
        let [mut driver, _] = drivers;
        assert_eq!(driver.number(&format!("load {address} 4")), 2 * THREADS * ROUNDS, "{parent}");
        let fast = site.warnings().iter().filter(|line| line.ends_with("by userfaultfd")).count();
        assert!(fast as u64 >= 2 * THREADS * ROUNDS, "{parent}: {fast}");

        for child in &programs {
            driver.number(&format!("run {child}"));
            site.check_mapping(&mut driver, true);
            assert_eq!(driver.number("exit 3"), 3 << 8, "{parent} runs {child}");
        }
        site.assert_coherent(&mut driver, address);
    }
}

#[test]
#[ignore = "needs Go and musl"]
fn read_only_descriptors_get_the_fast_path_and_stay_read_only() {
    let site = Site::new("intercept-read-only");
    let map = format!("map 0 0 {FILE_BYTES} {}", site.files[0]);
    let remote = File::options().write(true).open(&site.files[1]).unwrap();
    for language in LANGUAGES {
        let mut driver = site.start(&site.program(language));
        for (mode, is_fast) in [(0o666, true), (0o644, false)] {
            fs::set_permissions(&site.files[0], Permissions::from_mode(mode)).unwrap();
            let address = driver.number(&map);
            assert_eq!(is_on_fast_path(&mut driver, address), is_fast, "{language:?}");
            assert_eq!(driver.call(&format!("protect {} {PAGE} 3", address + PAGE)), EACCES, "{language:?}");
            assert_eq!(driver.call(&format!("protect {address} {PAGE} 0")), "0");
            assert_eq!(driver.call(&format!("protect {address} {FILE_BYTES} 2")), EACCES, "{language:?}");
            assert_eq!(driver.call(&format!("protect {address} {PAGE} 1")), "0");
            for value in 1..4 {
                remote.write_all_at(&[value], 0).unwrap();
                assert_eq!(driver.number(&format!("load {address} 1")), u64::from(value));
            }
            if language != Language::Go {
                driver.number("fork");
                assert_eq!(driver.call(&format!("protect {address} {PAGE} 3")), EACCES, "{language:?}");
                assert_eq!(driver.number(&format!("store {address} 1 9")) & 0x7f, libc::SIGSEGV as u64);
            }
        }
        site.assert_one_warning("requires write permission");
    }
}

#[test]
#[ignore = "needs Go and musl"]
fn a_program_without_a_privilege_runs_and_warns_once_with_the_fix() {
    let site = Site::new("intercept-missing");
    let scifs = &site.scifs;
    for language in [Language::Go, Language::Python] {
        let program = site.program(language);
        let stranger = format!("setpriv --reuid=65533 --regid=65533 --clear-groups {scifs} exec {program}");
        // Outside the namespace, the device belongs to root.
        let without_device = command(&format!("{AS_NOBODY} {scifs} exec {program}"));
        for (command, fix) in
            [(site.as_root(&stranger), "fast_path_users=@GROUP"), (without_device, "setfacl")]
        {
            let mut driver = site.drive(command);
            site.check_mapping(&mut driver, false);
            site.check_mapping(&mut driver, false);
            let warnings = site.warnings();
            let names_fix = |line: &str| line.contains("group scifs") && line.contains(fix);
            assert!(matches!(&warnings[..], [line] if names_fix(line)), "{language:?}: {warnings:?}");
        }
        let opted_in = command(&format!("{AS_NOBODY} {scifs} exec --user-mode-only {program}"));
        site.check_mapping(&mut site.drive(opted_in), true);
    }
}

#[test]
#[ignore = "needs Go and musl"]
fn a_program_that_the_runtime_cannot_run_uses_plain_mappings_and_says_why() {
    let site = Site::new("intercept-plain");
    let scifs = &site.scifs;
    let program = site.program(Language::Static);
    let private = site.sandbox.path("private");
    run(&mut command(&format!("install -m 700 {} {private}", site.sandbox.path("scifs-spread-rank"))))
        .unwrap();
    for (prefix, reason) in [
        ("env SCIFS_SPREAD_PROCESS=/nowhere".into(), "scifs-spread-rank is missing"),
        (format!("env SCIFS_SPREAD_PROCESS={private}"), "cannot be started: Permission denied"),
    ] {
        let mut driver = site.drive(site.as_user(&format!("{prefix} {scifs} exec {program}")));
        site.check_mapping(&mut driver, false);
        site.assert_one_warning(reason);
    }

    for (scenario, reason) in [
        ("without-proc", "/proc is not mounted"),
        ("small-stack", "ulimit -s"),
        ("traced-child", "debugger"),
        ("new-namespace", "clone with the flags"),
    ] {
        let warning = stderr_of(&site, &format!("unshare --mount {scifs} exec {}", site.scenario(scenario)));
        assert!(warning.contains("slow path") && warning.contains(reason), "{warning}");
    }
}

#[test]
#[ignore = "needs Go and musl"]
fn set_user_id_children_keep_their_privileges() {
    let site = Site::with("intercept-setuid", "", "cp /usr/bin/id /bin/dash tmp; chmod u+s tmp/id tmp/dash");
    let [id, shell] = ["tmp/id", "tmp/dash"].map(|name| site.sandbox.path(name));
    for language in [Language::Go, Language::Static] {
        let mut driver = site.start(&site.program(language));
        let address = site.check_mapping(&mut driver, true);
        driver.number(&format!("run {id} -u"));
        assert_eq!([driver.recv(), driver.recv()], ["0", "0"], "the user and the status");
        driver.number(&format!("run {shell} -p"));
        assert_eq!(driver.call("id -u"), "0");
        assert_eq!(driver.number("exit 7"), 7 << 8);
        driver.number(&format!("run {shell} -p"));
        assert_eq!(driver.number("kill -TERM $$"), libc::SIGTERM as u64);
        site.assert_coherent(&mut driver, address);

        // A process that has given up gaining privileges does not get them back.
        driver.number(&format!("run /usr/bin/setpriv --no-new-privs {id} -u"));
        assert_eq!([driver.recv(), driver.recv()], ["65534", "0"]);
        assert_eq!(site.warnings(), [""; 0]);
    }
}

#[test]
#[ignore = "needs Go and musl"]
fn debuggers_can_attach_and_can_start_programs() {
    let site = Site::new("intercept-debug");
    let program = site.program(Language::Static);
    let mut driver = site.start(&program);
    let address = site.check_mapping(&mut driver, true);
    let mut gdb = site.as_root(&format!("gdb -q -nx -batch -p {} -ex backtrace", driver.pid()));
    let backtrace = run_within(&mut gdb, Duration::from_secs(120)).unwrap();
    // The runtime has a function `main` too.
    let (_, callers) = backtrace.split_once("fgets ()").expect(&backtrace);
    assert!(callers.contains("in main ()"), "{backtrace}");
    site.check_mapping(&mut driver, true);

    // While a tracer is attached, both old and new mappings have the fast path.
    let mut strace = site.as_root(&format!("strace -qq -o /dev/null -p {}", driver.pid()));
    let mut strace = ChildGuard(strace.spawn().unwrap());
    let status = format!("/proc/{}/status", driver.pid());
    let is_traced = || !fs::read_to_string(&status).unwrap().contains("TracerPid:\t0");
    wait_for("strace to attach", || is_traced().then_some(()));
    site.assert_coherent(&mut driver, address);
    site.check_mapping(&mut driver, true);
    signal(strace.0.id(), Signal::TERM);
    strace.wait_for_exit();
    site.check_mapping(&mut driver, true);

    let strace = "strace -f -qq -o /dev/null";
    for command in [
        site.exec(&format!("{strace} {program}")),
        site.as_user(&format!("{strace} {} exec {program}", site.scifs)),
    ] {
        let mut driver = site.drive(command);
        site.check_mapping(&mut driver, false);
        site.assert_one_warning("debugger");
    }
}

/// Returns the signal that has stopped the child.
fn wait_for_stop(child: Pid) -> i32 {
    let (_, status) = waitpid(Some(child), WaitOptions::UNTRACED).unwrap().unwrap();
    status.stopping_signal().unwrap()
}

#[test]
#[ignore = "needs Go and musl"]
fn signals_job_control_and_exit_codes_are_those_of_the_program() {
    let site = Site::new("intercept-signals");
    let program = site.program(Language::Static);
    let start = || {
        let mut command = site.as_user(&format!("env --default-signal {} exec {program}", site.scifs));
        command.process_group(0);
        let mut driver = site.drive(command);
        site.check_mapping(&mut driver, true);
        let pid = Pid::from_raw(driver.pid().cast_signed()).unwrap();
        (driver, pid)
    };
    let (mut driver, pid) = start();
    let real_pid = driver.number("pid") as u32;
    assert_eq!(real_pid, driver.pid());
    for send in [kill_process_group, kill_process].repeat(500) {
        send(pid, Signal::TSTP).unwrap();
        assert_eq!(wait_for_stop(pid), libc::SIGTSTP);
        send(pid, Signal::CONT).unwrap();
        assert_eq!(driver.number("pid") as u32, real_pid);
        assert!(waitpid(Some(pid), WaitOptions::UNTRACED | WaitOptions::NOHANG).unwrap().is_none());
    }
    site.check_mapping(&mut driver, true);
    driver.send("exit 42");
    assert_eq!(driver.wait().code(), Some(42));

    let (mut driver, pid) = start();
    let real_pid = driver.number("pid") as u32;
    signal(real_pid, Signal::STOP);
    wait_for_stop(pid);
    for _ in 0..500 {
        signal(real_pid, Signal::CONT);
        assert_eq!(driver.number("pid") as u32, real_pid);
        signal(real_pid, Signal::STOP);
        wait_for("the stop", || thread_states(real_pid).trim_matches('T').is_empty().then_some(()));
    }
    signal(real_pid, Signal::CONT);
    driver.send("exit 43");
    wait_for("the command to end", || (!is_running(driver.pid())).then_some(()));
    assert_eq!(driver.wait().code(), Some(43));

    for fatal in [Signal::INT, Signal::TERM, Signal::KILL] {
        let (mut driver, _) = start();
        let real_pid = driver.number("pid") as u32;
        signal(driver.pid(), fatal);
        wait_for("the program to end", || (!is_running(real_pid)).then_some(()));
        assert_eq!(driver.wait().signal(), Some(fatal.as_raw()));
    }
}

#[test]
#[ignore = "needs Go and musl"]
fn the_mount_guard_suspends_intercepted_programs_of_a_stopped_daemon() {
    let site = Site::new("intercept-fence");
    site.sandbox.join("third", "n1", "");
    let mut fenced = [Language::Go, Language::Static].map(|language| {
        let mut driver = site.start(&site.program(language));
        let address = site.check_mapping(&mut driver, true);
        (driver, address)
    });
    for node in ["n0", "n1", "third"] {
        wait_for("a stable voter set", || {
            let is_complete = site.sandbox.members(node) == 3;
            (is_complete && site.sandbox.status(node)["voters_settled"] == true).then_some(())
        });
    }
    let daemon = site.sandbox.pid("n0").unwrap();
    signal(daemon, Signal::STOP);
    site.sandbox.expel_during("n0", || {
        File::options()
            .write(true)
            .open(&site.files[1])
            .unwrap()
            .write_all_at(&[77; PAGE as usize], 0)
            .unwrap();
    });
    for (driver, address) in &mut fenced {
        wait_for("the suspension", || thread_states(driver.pid()).trim_matches('t').is_empty().then_some(()));
        driver.send(&format!("load {address} 1"));
        assert!(driver.is_silent(Duration::from_millis(100)));
    }
    signal(daemon, Signal::CONT);
    for (driver, _) in &mut fenced {
        assert_eq!(driver.recv(), "77");
        site.check_mapping(driver, true);
    }
}

#[test]
#[ignore = "needs Go and musl"]
fn msync_munmap_and_exit_release_the_stores_to_a_lazy_file() {
    let site = Site::with("intercept-lazy", "consistency=lazy", "");
    let program = site.program(Language::Go);
    let mut reader = site.start(&program);
    let there = reader.number(&format!("map 1 0 {PAGE} {}", site.files[1]));
    for (value, release) in (1..).zip(["sync", "unmap", "exit"]) {
        let mut writer = site.start(&program);
        let here = writer.number(&format!("map 1 0 {PAGE} {}", site.files[0]));
        assert_eq!(writer.number(&format!("load {here} 1")), value - 1);
        assert_eq!(reader.number(&format!("load {there} 1")), value - 1);
        writer.number(&format!("store {here} 1 {value}"));
        if release == "exit" {
            writer.send("exit 0");
            writer.wait();
        } else {
            writer.number(&format!("{release} {here} {PAGE}"));
        }
        assert_eq!(reader.number(&format!("load {there} 1")), value, "{release}");
    }
}

/// Runs a command that could hang, and returns its standard error.
#[track_caller]
fn stderr_of(site: &Site, line: &str) -> String {
    let output = site.as_root(&format!("timeout -s KILL 120 {line}")).output().unwrap();
    assert_success(&output, line);
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
#[ignore = "needs Go and musl"]
fn locks_and_releases_work_at_the_address_of_a_file_and_in_a_process_that_is_not_dumpable() {
    let site = Site::with("intercept-address", "consistency=lazy", "");
    let exec = format!("{AS_NOBODY} {} exec", site.scifs);
    assert_eq!(stderr_of(&site, &format!("{exec} {}", site.scenario("own-address"))), "");
    assert_eq!(stderr_of(&site, &format!("{exec} {}", site.scenario("not-dumpable"))), "");
}

#[test]
#[ignore = "needs Go and musl"]
fn programs_survive_exec_during_mmap_a_lease_and_being_pid_1() {
    let site = Site::new("intercept-survive");
    let scifs = &site.scifs;
    let warning = stderr_of(&site, &format!("{scifs} exec {}", site.scenario("lease")));
    assert!(warning.contains("has a lease"), "{warning}");
    for _ in 0..20 {
        stderr_of(&site, &format!("{AS_NOBODY} {scifs} exec {}", site.scenario("exec-while-mapping")));
    }
    let unshare = "unshare --pid --fork --kill-child --mount-proc";
    assert_eq!(stderr_of(&site, &format!("{unshare} {scifs} exec {}", site.scenario("wait-for-all"))), "");
}

#[test]
#[ignore = "needs Go and musl"]
fn the_runtime_lends_no_privileges() {
    let copy = "cp /usr/bin/grep tmp; chown 65534 tmp/grep; chmod u+s tmp/grep";
    let site = Site::with("intercept-lend", "", copy);
    let scifs = &site.scifs;
    let grant = format!("{AS_NOBODY} --inh-caps +dac_override --ambient-caps +dac_override");
    let give_up = "setpriv --inh-caps -all --ambient-caps -all";
    let check = format!("{} -q CapEff:.0*$ /proc/self/status", site.sandbox.path("tmp/grep"));
    stderr_of(&site, &format!("{grant} {scifs} exec --intercept {give_up} {check}"));
}

#[test]
#[ignore = "needs Go and musl"]
fn a_program_finds_its_executable_stack_heap_signals_and_sandbox_as_without_the_runtime() {
    let site = Site::new("intercept-native");
    for name in ["own-executable", "stack-and-heap", "signals", "robust-mutex", "sandbox"] {
        let scenario = site.scenario(name);
        assert_eq!(stderr_of(&site, &format!("{AS_NOBODY} {} exec {scenario}", site.scifs)), "", "{name}");
    }
}

#[test]
#[ignore = "needs Go and musl"]
fn the_runtime_adds_nothing_to_the_environment() {
    let site = Site::new("intercept-environment");
    let environment = "LD_BIND_NOW=1 SCIFS_PROGRAM_NAME=a OTHER=b";
    let printed =
        assert_success_with_stdout(&mut site.exec(&format!("--intercept env -i {environment} /usr/bin/env")));
    assert_eq!(Vec::from_iter(printed.lines()).join(" "), environment);
}

#[test]
#[ignore = "needs Go and musl"]
fn a_program_in_the_runtime_may_have_the_preload_library_too() {
    let site = Site::new("intercept-both");
    let mut driver = site.start(&format!("--intercept {}", site.program(Language::Python)));
    site.check_mapping(&mut driver, true);
    let address = driver.number(&format!("map 0 0 {FILE_BYTES} {}", site.files[0]));
    assert!(is_on_fast_path(&mut driver, address));
    driver.number(&format!("run {}", site.program(Language::Musl)));
    site.check_mapping(&mut driver, true);
    assert_eq!(driver.number("exit 3"), 3 << 8);
    assert_eq!(site.warnings(), [""; 0]);
}
