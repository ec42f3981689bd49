//! The table of what each command and test suite needs from the machine.

use clap::ValueEnum;

use super::probe::Probe::{
    self, AdminProgram, File, Header, Library, Postgres, Program, PythonModule, StaticProgram,
};

/// Something that must be installed, and the Debian package that has it.
#[derive(Clone, Copy)]
pub(super) struct Need(pub(super) Probe, pub(super) &'static str);

const BUSYBOX: Need = Need(StaticProgram("/bin/busybox"), "busybox-static");
const CC: Need = Need(Program("cc"), "gcc");
const MAKE: Need = Need(Program("make"), "make");
const JOBLIB: Need = Need(PythonModule("joblib"), "python3-joblib");
const CXX: Need = Need(Program("g++"), "g++");
const FIO: Need = Need(Program("fio"), "fio");
const IP: Need = Need(AdminProgram("ip"), "iproute2");
const JDK: Need = Need(Program("javac"), "default-jdk-headless");
const KMOD: Need = Need(AdminProgram("modprobe"), "kmod");
const LIBC: Need = Need(Header("stdio.h"), "libc6-dev");
const MUSCLE: Need = Need(Program("muscle"), "muscle");
const PYTHON: Need = Need(File(super::probe::PYTHON), "python3");
const RDMA_CM: Need = Need(Library("librdmacm.so.1"), "librdmacm1");
const STRIP: Need = Need(Program("strip"), "binutils");
const UNSHARE: Need = Need(Program("unshare"), "util-linux");
const VERBS: Need = Need(Library("libibverbs.so.1"), "libibverbs1");
/// The providers are installed together, and this one also has a library on the loader's path.
const VERBS_PROVIDERS: Need = Need(Library("libmlx5.so.1"), "ibverbs-providers");
const XZ: Need = Need(Program("xz"), "xz-utils");
const ZSTD: Need = Need(Program("zstd"), "zstd");

/// A purpose for which xtask needs programs, libraries or headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Capability {
    /// Boot the guest and use soft-RoCE in it
    Guest,
    /// Use this machine's RDMA devices
    Rdma,
    /// Mount file systems
    Fuse,
    /// Build and run the example programs and the test applications
    Languages,
    /// Compress a file in the demo
    Xz,
    /// Build programs that use LMDB
    Lmdb,
    /// Build Go and musl programs, and debug them under scifs exec
    Exec,
    /// Run PostgreSQL, SQLite and LMDB in the chaos test
    Databases,
    /// Run the workloads of the soak test
    Soak,
    /// Build and run the JVM adapter
    Java,
    /// Compare the Python package with Redis
    Redis,
    /// Build MPI programs and start jobs with mpirun
    Mpi,
    /// Build and run the programs that test scifs spread
    Spread,
    /// Run programs that choose their code by CPUID on guests with different processors
    Processors,
    /// Measure the speed-up of native applications
    Applications,
    /// Compare make, xargs and Python pools with distcc, GNU parallel and Dask
    Peers,
    /// Run third-party file system tests
    FileTests,
    /// Compare everyday work on files with bindfs
    Bindfs,
    /// Export block devices, and test them with third-party clients
    Nbd,
    /// Run nodes in network namespaces
    Namespaces,
    /// Simulate hosts with sshd and slow links
    Hosts,
    /// Put a Java web server under load
    Load,
    /// Build the Debian package, and test it in a new Debian root
    Packaging,
    /// Build the container image
    Image,
    /// Run the container image and the pods of the Helm chart
    Containers,
    /// Test the dashboard in a browser, and scifs top in a terminal
    Monitoring,
}

impl Capability {
    /// Names the step that works only on Debian, if there is one.
    pub(super) fn debian_step(self) -> Option<&'static str> {
        match self {
            Self::Guest => Some("downloading the kernel of the test guest"),
            Self::Packaging => Some("building and testing the .deb"),
            Self::Image => Some("building the container image"),
            Self::Containers => Some("testing the container image"),
            _ => None,
        }
    }

    pub(super) fn needs(self) -> &'static [Need] {
        match self {
            Self::Guest => &[
                Need(Program("qemu-system-x86_64"), "qemu-system-x86"),
                Need(Program("ps"), "procps"),
                Need(Program("ibv_rc_pingpong"), "ibverbs-utils"),
                BUSYBOX,
                IP,
                KMOD,
                VERBS,
                VERBS_PROVIDERS,
                RDMA_CM,
                XZ,
                ZSTD,
            ],
            Self::Rdma => &[IP, KMOD, VERBS, VERBS_PROVIDERS, RDMA_CM],
            Self::Fuse => &[Need(Program("fusermount3"), "fuse3")],
            Self::Languages => &[CC, CXX, LIBC, PYTHON, Need(Program("pkg-config"), "pkgconf")],
            Self::Xz => &[XZ],
            Self::Lmdb => &[CC, Need(Header("lmdb.h"), "liblmdb-dev")],
            Self::Exec => &[
                Need(Program("go"), "golang-go"),
                Need(Program("musl-gcc"), "musl-tools"),
                Need(Program("gdb"), "gdb"),
                Need(Program("strace"), "strace"),
                Need(Library("libatomic.so.1"), "libatomic1"),
                UNSHARE,
            ],
            Self::Databases => {
                &[PYTHON, Need(PythonModule("lmdb"), "python3-lmdb"), Need(Postgres, "postgresql")]
            }
            Self::Soak => &[
                CC,
                LIBC,
                MAKE,
                UNSHARE,
                XZ,
                ZSTD,
                Need(Program("git"), "git"),
                Need(Program("pkill"), "procps"),
                Need(Postgres, "postgresql"),
            ],
            Self::Java => &[JDK, Need(Program("mvn"), "maven")],
            // This program is the server too, and unlike redis-server its package starts no service.
            Self::Redis => &[Need(Program("redis-check-rdb"), "redis-tools")],
            Self::Mpi => &[
                Need(Program("mpicc.mpich"), "mpich"),
                Need(Program("mpiexec.mpich"), "mpich"),
                Need(Program("mpirun.mpich"), "mpich"),
                Need(Probe::MpichHeader, "libmpich-dev"),
            ],
            Self::Spread => &[
                CC,
                CXX,
                Need(Program("gfortran"), "gfortran"),
                Need(Program("go"), "golang-go"),
                Need(Program("musl-gcc"), "musl-tools"),
                Need(Program("clustalo"), "clustalo"),
                Need(Program("script"), "bsdutils"),
                MUSCLE,
                XZ,
                ZSTD,
            ],
            // The usual build of OpenBLAS would replace the BLAS of all programs on this machine.
            Self::Processors => &[
                CC,
                LIBC,
                Need(Library("libopenblas64.so.0"), "libopenblas64-0-pthread"),
                Need(File("/usr/include/x264.h"), "libx264-dev"),
            ],
            Self::Applications => &[
                Need(Program("bwa"), "bwa"),
                Need(Program("gm"), "graphicsmagick"),
                Need(Program("povray"), "povray"),
                Need(Program("primesieve"), "primesieve-bin"),
                Need(Program("x264"), "x264"),
                MUSCLE,
                XZ,
                ZSTD,
            ],
            // Debian leaves distccd and the collector of sysstat, on which parallel depends, switched off.
            Self::Peers => &[
                Need(Program("distccd"), "distcc"),
                Need(Program("env_parallel"), "parallel"),
                Need(File("/usr/bin/dask-worker"), "python3-distributed"),
                Need(Program("bzip2"), "bzip2"),
                Need(File("/usr/src/googletest/CMakeLists.txt"), "googletest"),
                CXX,
                JOBLIB,
                MAKE,
            ],
            Self::FileTests => &[FIO],
            Self::Bindfs => &[Need(Program("bindfs"), "bindfs"), Need(Program("git"), "git")],
            Self::Nbd => &[
                Need(AdminProgram("nbdkit"), "nbdkit"),
                Need(Program("nbdcopy"), "libnbd-bin"),
                Need(PythonModule("nbd"), "python3-libnbd"),
                Need(Program("qemu-img"), "qemu-utils"),
                Need(Program("openssl"), "openssl"),
                Need(AdminProgram("mkfs.ext4"), "e2fsprogs"),
                FIO,
            ],
            Self::Namespaces => &[IP, UNSHARE, Need(AdminProgram("nft"), "nftables")],
            Self::Hosts => &[
                Need(AdminProgram("iptables"), "iptables"),
                Need(Program("ssh"), "openssh-client"),
                Need(Probe::Sshd, "openssh-server"),
                MAKE,
                JOBLIB,
                Need(PythonModule("numpy"), "python3-numpy"),
                CC,
                IP,
                LIBC,
                PYTHON,
                UNSHARE,
            ],
            Self::Load => &[Need(Program("wrk"), "wrk")],
            Self::Packaging => &[
                STRIP,
                Need(Program("dpkg-shlibdeps"), "dpkg-dev"),
                Need(Program("mmdebstrap"), "mmdebstrap"),
            ],
            Self::Image => &[STRIP, BUSYBOX, CC, LIBC],
            Self::Containers => &[
                Need(Program("podman"), "podman"),
                Need(Program("crun"), "crun"),
                Need(AdminProgram("dnsmasq"), "dnsmasq-base"),
                IP,
            ],
            Self::Monitoring => &[Need(Program("chromium"), "chromium"), Need(Program("tmux"), "tmux")],
        }
    }
}
