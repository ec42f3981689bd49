//! Tests of complete option lists, configuration files and mount sources.

use std::path::PathBuf;

use scios::verbs::rdma::PartitionKey;

use super::*;

const MACHINE: MachineMemory = MachineMemory { total_bytes: 16 << 30, cgroup_bytes: None };

fn parse_with(file: Option<&str>, list: &str, source: Option<&str>) -> Result<Options, OptionsError> {
    let mut list = list.to_owned();
    let file = match file {
        Some(text) => {
            list.push_str(",config=conf/scifs.toml");
            config::entries(text.parse().unwrap())?
        }
        None => Vec::new(),
    };
    let entries = list::split_all(&[list])?;
    Options::from_entries(file, entries, source, Path::new("/cwd"), MACHINE)
}

fn parse(list: &str) -> Result<Options, OptionsError> {
    parse_with(None, list, None)
}

fn to_strings(addresses: &[HostPort]) -> Vec<String> {
    addresses.iter().map(ToString::to_string).collect()
}

#[test]
fn defaults_to_a_single_node_with_half_the_memory() {
    let options = parse("").unwrap();
    assert_eq!(options.memory_bytes, 8 << 30);
    assert_eq!((options.join.len(), options.voters), (0, 3));
    assert_eq!((options.fabric, options.consistency), (FabricKind::Tcp, Consistency::Strict));
    assert_eq!(options.mount, MountOptions::default());
    assert_eq!((options.name, options.listen, options.secret, options.metrics), (None, None, None, None));
}

#[test]
fn parses_every_node_option() {
    let options = parse(
        "name=n1,listen=0.0.0.0:7001,join=n2,join=[::1]:7003,fabric=verbs,memory=4G,secret=s/key,\
         consistency=lazy,replicas=3,replicate_ms=50,spin_us=0,failure_timeout_ms=500,voters=5,\
         lanes=3,\
         metrics=127.0.0.1:9100",
    )
    .unwrap();
    assert_eq!(options.name.as_deref(), Some("n1"));
    assert_eq!(options.listen.unwrap().to_string(), "0.0.0.0:7001");
    assert_eq!(to_strings(&options.join), ["n2:7000", "[::1]:7003"]);
    assert_eq!((options.fabric, options.memory_bytes), (FabricKind::Verbs, 4 << 30));
    assert_eq!(options.secret, Some(PathBuf::from("/cwd/s/key")));
    assert_eq!((options.consistency, options.spin_us), (Consistency::Lazy, 0));
    assert_eq!((options.replicas, options.replicate_interval), (3, Duration::from_millis(50)));
    assert_eq!((options.failure_timeout_ms, options.voters, options.lanes), (500, 5, 3));
    assert_eq!(options.metrics.unwrap().to_string(), "127.0.0.1:9100");
}

#[test]
fn parses_the_rdma_options() {
    let list = "fabric=verbs,rdma_device=mlx5_1,rdma_port=2,rdma_gid_index=3,rdma_pkey=0x800a,\
                rdma_traffic_class=106,rdma_service_level=5";
    let expected = RdmaOptions {
        device: Some("mlx5_1".into()),
        port: Some(2),
        gid_index: Some(3),
        pkey: Some(PartitionKey(0x800a)),
        traffic_class: 106,
        service_level: 5,
    };
    assert_eq!(parse(list).unwrap().rdma, expected);
    let from_file = parse_with(Some("rdma_pkey = 0x800a"), "fabric=verbs", None).unwrap();
    assert_eq!(from_file.rdma.pkey, expected.pkey);
}

#[test]
fn pages_are_encrypted_unless_the_user_or_the_fabric_prevents_it() {
    for (list, is_encrypted) in
        [("lanes=1", true), ("encrypt=on", true), ("encrypt=off", false), ("fabric=verbs", false)]
    {
        assert_eq!(parse(list).unwrap().encrypts_pages, is_encrypted, "{list}");
    }
}

/// Covers the options that mount.fuse3 3.14 passes, and a long fstab line.
#[test]
fn accepts_options_passed_by_mount() {
    assert_eq!(parse("rw,dev,suid").unwrap().mount, MountOptions::default());
    let options = parse_with(None, "rw,dev,suid", Some("n1:7001")).unwrap();
    assert_eq!(to_strings(&options.join), ["n1:7001"]);
    let mount = parse(
        "defaults,_netdev,nofail,user,noauto,x-systemd.automount,x-systemd.idle-timeout=1min,X-mount.mkdir,ro,noatime,\
         sync,dirsync,allow_other,auto_unmount,fsname=dsm,subtype=scifs,comment=a b,nonempty,relatime",
    )
    .unwrap()
    .mount;
    assert!(mount.read_only && mount.auto_unmount && !mount.atime);
    assert!(!mount.dev && !mount.suid && !mount.exec, "user implies nodev,nosuid,noexec");
    assert_eq!((mount.access, mount.fsname.as_deref()), (Access::AllUsers, Some("dsm")));
    assert!(mount.ignored.contains(&"x-systemd.idle-timeout=1min".to_owned()), "{:?}", mount.ignored);
    assert!(
        mount.ignored.contains(&"_netdev".to_owned()) && mount.ignored.contains(&"comment=a b".to_owned())
    );
}

#[test]
fn applies_every_mount_flag() {
    type Check = fn(&MountOptions) -> bool;
    let cases: [(&str, Check); 18] = [
        ("ro", |m| m.read_only),
        ("ro,rw", |m| !m.read_only),
        ("allow_dev,nodev,dev", |m| !m.dev),
        ("allow_dev,defaults,dev", |m| m.dev),
        ("allow_suid,nosuid,suid", |m| !m.suid),
        ("allow_suid,defaults,suid", |m| m.suid),
        ("noexec", |m| !m.exec),
        ("noexec,exec", |m| m.exec),
        ("noatime", |m| !m.atime),
        ("noatime,atime", |m| m.atime),
        ("allow_other", |m| m.access == Access::AllUsers),
        ("default_permissions,sync,max_read=4096", |m| m.access == Access::Owner && m.ignored.len() == 3),
        ("auto_unmount", |m| m.auto_unmount),
        ("user", |m| !m.dev && !m.suid && !m.exec),
        ("users,exec", |m| !m.dev && !m.suid && m.exec),
        ("owner", |m| !m.dev && !m.suid && m.exec),
        ("group,allow_dev", |m| m.dev && !m.suid),
        ("ro,nodev,noexec,nosuid,defaults", |m| *m == MountOptions::default()),
    ];
    for (list, check) in cases {
        assert!(check(&parse(list).unwrap().mount), "{list}");
    }
}

#[test]
fn source_is_a_join_address_unless_scifs_or_none() {
    for (source, join) in [
        ("scifs", &[][..]),
        ("none", &[]),
        ("/home/me/scifs", &[]),
        ("", &[]),
        ("n1", &["n1:7000"]),
        ("n1:7001", &["n1:7001"]),
        ("[fd00::1]:7001", &["[fd00::1]:7001"]),
    ] {
        assert_eq!(to_strings(&parse_with(None, "", Some(source)).unwrap().join), join, "{source:?}");
    }
    let both = parse_with(None, "join=n2", Some("n1")).unwrap();
    assert_eq!(to_strings(&both.join), ["n1:7000", "n2:7000"]);
    let message = parse_with(None, "", Some("/dev/sda1")).unwrap_err().to_string();
    assert!(message.contains("/dev/sda1") && message.contains("join=n1:7000"), "{message}");
}

#[test]
fn last_value_wins_across_lists() {
    let entries = list::split_all(&["name=a,memory=1G", "memory=2G,name=b"]).unwrap();
    let options = Options::from_entries(Vec::new(), entries, None, Path::new("/"), MACHINE).unwrap();
    assert_eq!((options.name.as_deref(), options.memory_bytes), (Some("b"), 2 << 30));
}

#[test]
fn command_line_overrides_file_and_file_overrides_defaults() {
    let file = r#"
        name = "from-file"
        memory = "1G"
        join = ["f1", "f2:7002"]
        voters = 5
        secret = "key"
        allow_other = true
        ro = false
    "#;
    let options = parse_with(Some(file), "name=from-line", None).unwrap();
    assert_eq!(options.name.as_deref(), Some("from-line"));
    assert_eq!((options.memory_bytes, options.voters, options.spin_us), (1 << 30, 5, spin_us_default()));
    assert_eq!(to_strings(&options.join), ["f1:7000", "f2:7002"]);
    assert_eq!(options.secret, Some(PathBuf::from("/cwd/conf/key")), "relative to the file's directory");
    assert!(options.mount.access == Access::AllUsers && !options.mount.read_only);

    let replaced = parse_with(Some(file), "join=c1,secret=key", None).unwrap();
    assert_eq!(to_strings(&replaced.join), ["c1:7000"]);
    assert_eq!(replaced.secret, Some(PathBuf::from("/cwd/key")));
    let by_source = parse_with(Some(file), "", Some("s1")).unwrap();
    assert_eq!(to_strings(&by_source.join), ["s1:7000"]);
    assert_eq!(parse_with(Some("memory = 1073741824"), "", None).unwrap().memory_bytes, 1 << 30);
    assert_eq!(to_strings(&parse_with(Some("join = 'one'"), "", None).unwrap().join), ["one:7000"]);
}

#[test]
fn config_errors_name_the_file() {
    for (file, expected) in [
        ("memroy = '1G'", "did you mean memory?"),
        ("memroy = false", "did you mean memory?"),
        ("memory = '0'", "is zero"),
        ("name = ['a']", "unsupported type array"),
        ("join = [1.5]", "unsupported type float"),
        ("[name]\na = 1", "unsupported type table"),
        ("allow_other = 'yes'", "takes no value"),
        ("config = 'other.toml'", "cannot be set in a configuration file"),
        ("memory = true", "needs a value"),
    ] {
        let message = parse_with(Some(file), "", None).unwrap_err().to_string();
        assert!(message.contains(expected), "{file}: {message}");
    }
    let error = parse_with(Some("voters = 4"), "", None).unwrap_err().to_string();
    assert!(error.starts_with("in /cwd/conf/scifs.toml: voters=4"), "{error}");
}

#[test]
fn invalid_options_give_a_one_line_error_and_exit_code_1() {
    let long_name = format!("name={}", "n".repeat(65));
    let many_joins = "join=n1,".repeat(JOIN_ADDRESSES_MAX + 1);
    for (list, expected) in [
        ("memroy=4G", "did you mean memory?"),
        ("Memory=4G", "did you mean memory?"),
        ("spin-us=4", "did you mean spin_us?"),
        ("failure_timeout=4", "did you mean failure_timeout_ms?"),
        ("alow_other", "did you mean allow_other?"),
        ("r0", "did you mean"),
        ("frobnicate", "scifs --help"),
        ("=x", "unknown option \"\""),
        ("name", "for example name=n1"),
        ("name=", "for example name=n1"),
        ("name=-x", "invalid node name"),
        ("name=a b", "invalid node name"),
        (&long_name, "invalid node name"),
        ("allow_other=1", "use just allow_other"),
        ("fabric=rdma", "one of tcp, verbs"),
        ("fabric=verb", "did you mean verbs?"),
        ("consistency=srict", "did you mean strict?"),
        ("rollback=consistant", "did you mean consistent?"),
        ("replicas=0", "from 1 to 8"),
        ("replicas=258", "from 1 to 8"),
        ("replicate_ms=0", "from 10 to 3600000"),
        ("checkpoint_s=60", "needs state=DIR"),
        ("state=dir,checkpoint_s=1m", "from 0 to 2592000"),
        ("voters=4", "is not one of 1, 3, 5"),
        ("lanes=0", "from 1 to 32"),
        ("realtime=yes", "on, off"),
        ("encrypt=no", "on, off"),
        ("encrypt=on,fabric=verbs", "needs fabric=tcp"),
        ("rdma_device=mlx5_0", "add fabric=verbs"),
        ("rdma_port=0", "from 1 to 255"),
        ("rdma_gid_index=256", "from 0 to 255"),
        ("rdma_pkey=0x8000", "is not a P_Key"),
        ("rdma_pkey=0x10001", "is not a P_Key"),
        ("rdma_pkey=ffff", "try rdma_pkey=0x8001"),
        ("rdma_traffic_class=256", "from 0 to 255"),
        ("rdma_service_level=16", "from 0 to 15"),
        ("spin_us=-1", "from 0 to 1000000"),
        ("spin_us=1000001", "from 0 to 1000000"),
        ("spin_us=+5", "from 0 to 1000000"),
        ("failure_timeout_ms=99", "from 100 to 86400000"),
        ("failure_timeout_ms=99999999999999999999", "from 100 to 86400000"),
        ("memory=0", "memory=0 is zero"),
        ("memory=lots", "memory=\"lots\" is not a size"),
        ("memory=99999999P", "memory=99999999P overflows 64 bits"),
        ("memory=17G", "17179869184 bytes (16.0 GiB) that this machine has"),
        ("memory=1M", "at least 16777216"),
        ("memory=200%", "memory=200% exceeds the machine's memory"),
        ("join=", "for example join=n1:7000"),
        ("join=::1", "use [::1]:7000"),
        ("join=n1:0", "from 1 to 65535"),
        (&many_joins, "more than 64 join="),
        ("listen=n1:70000", "port \"70000\""),
        ("metrics=n1", "use n1:PORT"),
        ("remount,rw", "unmount, then mount"),
        ("fast_path_users=@root:@7:@no-such-group", "unknown group \"no-such-group\""),
        ("map_user=1000", "UID:GID"),
        ("map_user=1:2,allow_other", "single user"),
        ("fast_path_users=root:7:no-such-user", "unknown user \"no-such-user\""),
        ("allow_root", "use allow_other"),
        ("attr_timeout=1", "stale data"),
        ("kernel_cache", "stale data"),
        ("umask=022", "chmod"),
        ("fd=3", "itself"),
        ("secret=\"/a", "unterminated quote"),
    ] {
        let error = parse(list).unwrap_err();
        let message = error.to_string();
        assert!(message.contains(expected), "{list:?}: {message}");
        assert!(!message.contains('\n'), "{list:?}: {message}");
        assert_eq!(error.exit().code(), 1, "{list:?}");
    }
}

#[test]
fn unusable_config_file_is_named_in_the_error() {
    let temp = tempfile::TempDir::with_prefix("scifs-options-").unwrap();
    let dir = temp.path();
    let load = |name: &str| {
        let list = format!("config={}", dir.join(name).display());
        Options::load(&[list], None)
    };
    std::fs::write(dir.join("good.toml"), "name = 'n1'\nmemory = '16M'\n").unwrap();
    std::fs::write(dir.join("bad.toml"), "memory = '1G'\nname = \nmemory = '16M'\n").unwrap();
    std::fs::write(dir.join("binary.toml"), [0xff, 0xfe]).unwrap();
    std::fs::write(dir.join("long.toml"), "#".repeat(1 << 21)).unwrap();
    let good = load("good.toml");
    let messages = ["bad.toml", "binary.toml", "long.toml", "missing.toml", "."].map(|name| {
        let error = load(name).unwrap_err();
        (error.exit(), error.to_string())
    });
    assert_eq!(good.unwrap().memory_bytes, 16 << 20);
    let fragments = [
        "is not valid TOML: line 2: string",
        "cannot read config=",
        "is longer than",
        "No such file",
        "cannot read config=",
    ];
    for ((exit, message), expected) in messages.iter().zip(fragments) {
        assert!(message.contains(expected) && message.contains("scifs-options-"), "{message}");
        assert_eq!(exit.code(), 1, "{message}");
    }
}

/// Fuzzes the parser with seeded random input.
#[test]
fn parser_never_panics() {
    const PARTS: [&str; 24] = [
        "name",
        "=",
        ",",
        "\"",
        "\\",
        "memory",
        "5",
        ".",
        "%",
        "G",
        "[",
        "]",
        ":",
        "::1",
        "join",
        "é",
        "\0",
        "x-",
        "ro",
        "-",
        "99999999999999999999999999999999999999999",
        "secret",
        "\n",
        " ",
    ];
    let mut state = 1u64;
    for _ in 0..100_000 {
        let mut list = String::new();
        for _ in 0..8 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            list.push_str(PARTS[(state >> 33) as usize % PARTS.len()]);
        }
        if let Err(error) = parse_with(None, &list, Some(&list)) {
            assert!(!error.to_string().is_empty());
        }
    }
}
