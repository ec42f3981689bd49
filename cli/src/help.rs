//! Text shared by `--help` and `scifs manual`.

pub(crate) const ABOUT: &str = "Mount a cluster's memory as a coherent shared file system";

pub(crate) const LONG_ABOUT: &str = "\
Mounts a cluster's memory on MOUNTPOINT. Each file is a coherent shared memory segment that processes on \
any node can open and mmap. Loads, stores, read and write behave as they do on a single machine.

Without a subcommand, scifs mounts the file system, returns once it is ready, and keeps running in the \
background until it is unmounted. SOURCE is a cluster member to join (HOST or HOST:PORT). If SOURCE is \
omitted, `scifs` or `none` and there is no join= option, a new cluster is created. scifs can also be run \
through mount(8): mount -t fuse scifs /dsm";

pub(crate) const EXAMPLES: &str = "\
Examples:
  Check whether this machine has what SciFS needs:
    scifs doctor

  Mount a single-node cluster, with no configuration:
    scifs /dsm                             or: mount -t fuse scifs /dsm
    scifs status /dsm
    umount /dsm

  Try three nodes on this machine:
    scifs dev up --nodes 3 /tmp/dsm        mounted at /tmp/dsm/n1, n2 and n3
    echo hello > /tmp/dsm/n1/greeting; cat /tmp/dsm/n3/greeting
    scifs stat /tmp/dsm/n2/greeting
    scifs dev down /tmp/dsm

  Connect several machines (copy the secret to each of them):
    head -c 32 /dev/urandom > /etc/scifs.secret; chmod 600 /etc/scifs.secret
    n1#  scifs /dsm -o listen=10.0.0.1:7000,memory=8G,secret=/etc/scifs.secret
    n2#  scifs 10.0.0.1:7000 /dsm -o listen=10.0.0.2:7000,memory=8G,secret=/etc/scifs.secret

  Create a segment that has the same address on every node:
    scifs create /dsm/data --size 1T
    scifs stat /dsm/data

  Keep the files across restarts, or save them once:
    scifs /dsm -o state=/var/lib/scifs     later: scifs shutdown /dsm
    scifs checkpoint /dsm dsm.img          later: scifs restore dsm.img /dsm

  Run a program on the fast path (--verbose shows which path each mapping uses):
    scifs exec -- python3 job.py /dsm/data

  See what your running job does on each of its hosts:
    scifs status                           or: scifs top, scifs dashboard

  Watch the nodes, their traffic and who holds which lock:
    scifs top /dsm                         or, in a browser: scifs dashboard /dsm

  Find the pages that a slow program moves between nodes most often:
    scifs hot /dsm

  Give a Slurm or MPI job a cluster of its own, mounted at $SCIFS_MOUNT:
    srun --nodes 4 scifs with-cluster -- python3 job.py

  Run the threads of a native program on several nodes:
    scifs spread --nodes 2 --threads 1 -- ./solver

  Run the threads of a Java program on several JVMs:
    scifs java --nodes 3 -jar app.jar      on a temporary cluster on this machine
    mpirun -n 8 scifs java --mount /dsm -jar app.jar";

macro_rules! node_options {
    () => {
        "\
Node options (-o):
  name=NAME             node name (default: the host name plus four hex digits)
  listen=HOST:PORT      listen address (default: port 7000 on the address that routes to the
                        join= members, or on 127.0.0.1)
  join=HOST:PORT        member to join; may be repeated. All nodes can share one list: they
                        create the cluster once all of them have answered that they are in none
  found_without=HOST:PORT
                        create the cluster without an answer from this dead machine; may be
                        repeated. If it is only unreachable, there may be two clusters
  fabric=tcp|verbs      transport (default: tcp); verbs needs rdma-core and an RDMA NIC or
                        soft-RoCE; verbs-send is verbs without one-sided RDMA
  rdma_device=NAME      RDMA device, such as mlx5_0; scifs doctor lists them (default: the one
                        that has the listen address, or else InfiniBand before RoCE)
  rdma_port=N           port of the RDMA device, from 1 (default: chosen in the same way)
  rdma_gid_index=N      entry of the port's GID table (default: that of the listen address,
                        RoCE v2 before v1)
  rdma_pkey=0xNNNN      InfiniBand partition; must be the same on all nodes (default: that of
                        the listen address's IPoIB interface, or else the port's first)
  rdma_traffic_class=N  0 (default) to 255; on RoCE v2, four times the DSCP plus the ECN bits
  rdma_service_level=N  0 (default) to 15: the InfiniBand service level, or RoCE's VLAN priority
  lanes=N               connections for pages to each member, which use a CPU each during a
                        transfer (default: half the CPUs, from 1 to 8)
  encrypt=on|off        off lets the network read and forge pages; must be the same on all
                        nodes (default: on)
  role=member|client    a client uses the cluster, but never votes or stores pages for others, and
                        writes its changes back to the members; it needs join= (default: member)
  memory=SIZE           the most memory to donate, such as 512M, 8G or 50%; the node takes less
                        while its machine or control group has no room (default: 50%)
  spill=DIR             move cold pages to a temporary file in DIR when the cluster's memory is
                        full, up to ten times memory= (default: off)
  secret=FILE           file holding the cluster's shared secret, with mode 600 (default: a
                        per-user secret, generated on first use; scifs status shows its path)
  config=FILE           TOML file that uses these option names as keys
  spin_us=N             time to busy-poll for messages before sleeping (default: 200, or 0
                        on a single CPU)
  realtime=on|off       give the threads that move pages real-time priority where that is
                        permitted; CPU quotas do not limit them (default: on)
  failure_timeout_ms=N  time until an unresponsive member is declared dead; must be the same
                        on all nodes (default: 10000, or 600000 in a job with --hosts)
  voters=1|3|5          maximum number of voting members (default: 3)
  state=DIR             save the files in DIR periodically and when the cluster stops, and
                        restore them when this node creates a cluster
  checkpoint_s=N        seconds between the checkpoints in state=, or 0 for none (default: 300)
  metrics=HOST:PORT     serve Prometheus metrics, without authentication (default: off)"
    };
}

pub(crate) const NODE_OPTIONS: &str = node_options!();

pub(crate) const MOUNT_OPTIONS: &str = concat!(
    node_options!(),
    "

Mount options (-o):
  consistency=MODEL     strict (default) or lazy: the consistency model of files created through
                        this mount, unless their directory sets user.scifs.consistency
  replicas=N            keep the data of files created through this mount on N nodes, from 1
                        (default) to 8, unless their directory sets user.scifs.replicas
  rollback=KIND         what replicated files created through this mount return to after a crash:
                        pages (default), a mixture of synced and later pages, or consistent, a
                        state that existed; unless their directory sets user.scifs.rollback
  cache=off             keep the node from caching names and attributes
  replicate_ms=N        interval at which changes that were not synced are copied to the replicas
                        (default: 1000)
  allow_other           allow access by other users, subject to file permissions
  fast_path_users=LIST  users besides root and the mount's owner that may use the fast path, as
                        USER:@GROUP:... or all; they are trusted not to stall the node (default:
                        @scifs if root mounts)
  map_user=UID:GID      the IDs that the mounting user has on the other nodes, if they differ; not
                        with allow_other
  allow_suid, allow_dev honour set-ID bits and device files (default: nosuid,nodev); suid and dev
                        have no effect, because mount(8) always passes them
  ro, nosuid, nodev, noexec, noatime, fsname=NAME, auto_unmount
                        as in mount(8) and fuse(8)
  defaults, _netdev, nofail, user, x-...
                        accepted for use in fstab
"
);

/// Formats [`scifs_control::exit::Exit::TABLE`] as a help section.
pub(crate) fn exit_codes() -> String {
    let rows = scifs_control::exit::Exit::TABLE
        .iter()
        .map(|(exit, meaning)| format!("  {:>2}  {meaning}\n", exit.code()));
    format!("Exit codes:\n{}", rows.collect::<String>())
}

/// Returns the text that follows the generated part of `scifs --help`.
pub(crate) fn after() -> String {
    format!("{MOUNT_OPTIONS}\n{EXAMPLES}\n\n{}", exit_codes().trim_end())
}

pub(crate) const FSTAB: &str = "\
All nodes can use the same entry. Here, n1 creates the cluster if no other node is running:
  scifs  /dsm  fuse.scifs  join=n1,join=n2,join=n3,secret=/etc/scifs/secret,allow_other,_netdev,nofail  0 0";

pub(crate) const ATTRIBUTES: &str = "\
user.scifs.address      the file's cluster-wide virtual address; can be set while the file is empty
user.scifs.consistency  the consistency model, strict or lazy; on a directory, that of new entries;
                        can be set while the file is not open or mapped
user.scifs.home         the nodes holding the coherence directory for its pages (read-only)
user.scifs.hot          its most contended pages of the last minute (read-only)
user.scifs.contributors the number of nodes that can hold replicas: all but the clients (read-only)
user.scifs.node         the local node's page faults and their total latency, for all files (read-only)
user.scifs.replicas     the number of nodes that keep its data; on a directory, that of new entries
user.scifs.rollback     what it returns to after a crash, pages or consistent; on a directory, the
                        setting of new entries
user.scifs.stats        cluster-wide page counts, by state and by node (read-only)
user.scifs.torn         1 if a crash may have left a mixture of older and newer pages; can be reset to 0";

pub(crate) const ENVIRONMENT: &str = "\
SCIFS_LOG          log level (error, warn, info, debug, trace) or filter (warn,scios::verbs=debug)
SCIFS_RUNTIME_DIR  overrides the directory for control sockets and logs
SCIFS_JOB          the job of a process, which has its own barrier names; scifs run sets it
SCIFS_MOUNT        the default mount of libscifs and of scifs java, spread and run; scifs with-cluster sets it
SCIFS_RANK         the rank of a process, from 0; scifs run and scifs with-cluster set it
SCIFS_SIZE         the number of ranks in its job; scifs run and scifs with-cluster set it
SCIFS_STATE        the directory that a job's checkpoints save; scifs run sets it
SCIFS_RESTARTS     how often the job has restarted; scifs run sets it
SCIFS_SHM          the directory for shm_open and sem_open; scifs exec --shm sets it
SCIFS_USER_MODE_ONLY
                   1 allows the fast path without privileges; see scifs exec --user-mode-only
SCIFS_BINARY       overrides the path of the scifs command that the Python package runs
SCIFS_PRELOAD      overrides the path of the library that scifs exec preloads
SCIFS_NBD_PLUGIN   overrides the path of the nbdkit plugin that scifs nbd loads (libscifs_nbd.so)
SCIFS_JVM_JAR      overrides the path of the agent that scifs java loads (scifs-jvm.jar)
SCIFS_JVM_LIBRARY  overrides the path of the agent's native library (libscifs_jvm.so)
SCIFS_JVM_LEARN    0 stops scifs java from keeping threads that communicate a lot on rank 0
SCIFS_JVM_TASKS    spread or remote makes scifs java run even short tasks in other JVMs, for tests
SCIFS_SPREAD_LIBRARY
                   overrides the path of the library of scifs spread (libscifs_spread_preload.so)
SCIFS_SPREAD_PROCESS
                   overrides the path of the program that runs its ranks (scifs-spread-rank),
                   and Go, static and musl programs under scifs exec
SCIFS_OWN_OPENMP   1 makes a program under scifs spread use its own OpenMP runtime
JAVA_HOME          the JDK that scifs java uses (default: that of java in PATH)
NOTIFY_SOCKET      the socket for systemd readiness and shutdown notifications";

pub(crate) const FILES: &str = "\
/var/lib/scifs/secret the default secret (in ~/.local/state/scifs for non-root users)
/run/scifs/NAME.sock  a node's control socket (in $XDG_RUNTIME_DIR/scifs for non-root users)
/run/scifs/NAME.log   a background node's log, if syslog and the journal are unavailable
~/.cache/scifs/bin    the copies of SciFS that --hosts has made, one for each version
~/.cache/scifs/jvm    instrumented classes and thread placements of scifs java (or in $XDG_CACHE_HOME)";
