#!/bin/bash
# Runs `scifs with-cluster`, `java`, `spread` and `run` under Slurm and Open MPI on three hosts, as an
# ordinary user.
#   tests/slurm.sh PACKAGES BINARIES CLASSES [COMMAND...]
# `cargo xtask test slurm` provides the directories: the unpacked packages, the build, and the compiled
# tests/integration/cli/Job.java. With a COMMAND, it runs that as root on the login host instead of the tests.
# It needs root. Its files, mounts, networks and processes are in private namespaces, so they end with it.
set -euo pipefail
if [ $$ != 1 ]; then
    exec unshare --mount --net --uts --ipc --pid --fork --kill-child --mount-proc "$0" "$@"
fi
packages=$1 binaries=$2 classes=$3
shift 3
hosts=(n1 n2 n3)
work=/run/work
home=$work/home
jdk=${JAVA_HOME:-$(dirname "$(dirname "$(readlink -f "$(command -v java)")")")}

# Runs a command on a host.
on() {
    local host=$1
    shift
    nsenter --target "$(cat "$work/$host/pid")" --mount --net --uts --ipc "$@"
}

# Runs a shell command as the user. XDG_RUNTIME_DIR does not exist, as on the compute hosts of most sites.
as_user() {
    setpriv --reuid ada --regid ada --clear-groups env --default-signal -i --chdir $home HOME=$home USER=ada \
        PATH=$work/bin:/usr/bin XDG_RUNTIME_DIR=/run/user/none JAVA_HOME=$work/jdk timeout 300 bash -c "$1"
}

wait_for() {
    local deadline=$((SECONDS + 60))
    while [ $SECONDS -lt $deadline ]; do
        "$@" && return
        sleep 0.1
    done
    echo "timed out waiting for: $*"
    return 1
}

create_login_host() {
    # Copies of other tests' mounts would keep their daemons from exiting.
    umount --all --lazy --no-canonicalize --types fuse.scifs || true
    mount -t tmpfs -o mode=755 none /run
    mkdir -p $work/{bin,jdk,etc,overlay,state,log,home} /run/munge
    # Debian creates these links when it installs the packages.
    mkdir -p $work/links/sbin
    for program in "$packages"/usr/sbin/slurm*-wlm; do
        [ ! -e "$program" ] || ln -s "${program##*/}" "$work/links/sbin/$(basename "$program" -wlm)"
    done
    mount -t overlay -o "lowerdir=$work/links:$packages/usr:/usr" none /usr
    mount -t overlay -o "lowerdir=$packages/etc:/etc,upperdir=$work/etc,workdir=$work/overlay" none /etc
    ldconfig -X
    # The user may be unable to reach the originals.
    cp "$binaries"/{scifs,libscifs.so,libscifs_jvm.so,libscifs_preload.so} "$SCIFS_JVM_JAR" $work/bin
    cp "$binaries"/{scifs-spread-rank,libscifs_spread_preload.so} $work/bin
    gcc -O2 -fopenmp "$(dirname "$0")/../examples/openmp/primes.c" -o $work/bin/primes
    cp "$classes"/Job*.class $home
    mount --bind "$jdk" $work/jdk
    mount -t tmpfs none /tmp
    mknod -m 666 $work/fuse c 10 229
    mount --bind $work/fuse /dev/fuse
    mount -t tmpfs none /dev/shm
    mountpoint --quiet /sys/fs/fuse/connections || mount -t fusectl none /sys/fs/fuse/connections
    echo "ada:x:64123:64123::$home:/bin/bash" >> /etc/passwd
    echo "ada:x:64123:" >> /etc/group
    chown -R ada: $home

    hostname login
    ip link set lo up
    ip link add bridge0 up type bridge
    ip address add 10.6.0.254/24 dev bridge0
    printf '%s: files\n' passwd group hosts > /etc/nsswitch.conf
    printf '%s\n' "127.0.0.1 localhost" "10.6.0.254 login" 10.6.0.{1\ n1,2\ n2,3\ n3} > /etc/hosts
}

has_started() { [ "$(cat "/proc/$1/comm")" = sleep ]; }

create_host() {
    local host=$1
    mkdir "$work/$host"
    unshare --mount --net --uts --ipc sleep infinity &
    echo $! > "$work/$host/pid"
    wait_for has_started $!
    # Like Debian, the host resolves its own name to loopback. Like Docker, it has an address that all have.
    sed "s/.* $host\$/127.0.1.1 $host/" /etc/hosts > "$work/$host/hosts"
    on "$host" sh -ec "
        hostname $host
        mount --bind $work/$host/hosts /etc/hosts
        mount -t tmpfs none /tmp
        mount -t tmpfs none /dev/shm
        ip link set lo up
        ip link add docker0 up type bridge
        ip address add 172.17.0.1/16 dev docker0
    "
    ip link add "$host" up master bridge0 type veth peer eth0 netns $!
    on "$host" sh -ec "ip address add 10.6.0.${host#n}/24 dev eth0; ip link set eth0 up"
}

all_hosts_are_idle() { [ "$(sinfo --noheader --states idle --format %D)" = ${#hosts[@]} ]; }

start_slurm() {
    mkdir -p /etc/slurm
    # linuxproc needs no cgroups, and sends each signal to every process of a job.
    cat > /etc/slurm/slurm.conf <<END
ClusterName=test
SlurmctldHost=login
SlurmUser=root
StateSaveLocation=$work/state
SlurmctldPidFile=$work/slurmctld.pid
SlurmdPidFile=$work/%n/slurmd.pid
SlurmdSpoolDir=$work/%n/spool
MailProg=/bin/true
MpiDefault=none
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/linear
SlurmdParameters=config_overrides
ReturnToService=2
$(for host in "${hosts[@]}"; do echo "NodeName=$host NodeAddr=10.6.0.${host#n} CPUs=2"; done)
PartitionName=all Nodes=ALL Default=YES
END
    (umask 077; head -c 128 /dev/urandom > $work/munge.key)
    munged --key-file $work/munge.key --log-file $work/log/munged --seed-file $work/munge.seed
    slurmctld -D &> $work/log/slurmctld &
    for host in "${hosts[@]}"; do
        on "$host" slurmd -D -N "$host" &> "$work/log/$host" &
    done
    wait_for all_hosts_are_idle || { tail $work/log/*; exit 1; }
}

leftovers() {
    grep --files-with-matches --no-messages --perl-regexp '^Uid:\t64123\t' /proc/[0-9]*/status || true
    find $home -maxdepth 1 -name '.scifs*'
    for host in "${hosts[@]}"; do
        on "$host" sh -c 'grep fuse.scifs /proc/self/mounts; ls /tmp | grep scifs' || true
    done
}

is_clean() { [ -z "$(leftovers)" ]; }

# Takes an exit status, a command, and patterns that lines of its output must match.
expect() {
    local expected=$1 command=$2 status=0
    shift 2
    as_user "$command" < /dev/null &> $work/output || status=$?
    echo "$command: status $status"
    cat $work/output
    [[ $status =~ ^($expected)$ ]]
    for pattern; do
        grep --quiet --extended-regexp -- "$pattern" $work/output
    done
}

# Starts a job in the background whose ranks wait after running a command, then cancels it with another.
cancel() {
    echo "rm -f ready.*; srun -J victim -N 3 $job -- sh -c '$1; touch ready.\$SCIFS_RANK; sleep 1000 & wait' &
        until [ -e ready.0 -a -e ready.1 -a -e ready.2 ] || ! kill -0 \$!; do sleep 0.1; done
        $2; wait \$!"
}

write_programs() {
    # Every rank writes a file. Rank 0 reads them after the others have exited.
    cat > $home/gather.sh <<'END'
set -e
cd "$SCIFS_MOUNT"
hostname > "tmp.$SCIFS_RANK"
mv "tmp.$SCIFS_RANK" "host.$SCIFS_RANK"
[ "$SCIFS_RANK" = 0 ] || exit 0
until [ "$(ls host.* | wc -l)" = "$SCIFS_SIZE" ]; do sleep 0.1; done
echo "$(id -un) sees" $(cat host.*)
echo "nodes at" $(scifs status --json . | grep -o '10\.6\.0\.[0-9]*' | sort -u)
END
    # After a checkpoint, rank 0 kills the process that the job's launcher has started on its host.
    cat > $home/crash.py <<'END'
import ctypes, os, pathlib, signal, socket
rank = os.environ["SCIFS_RANK"]
saved = pathlib.Path(os.environ["SCIFS_STATE"], rank)
if saved.exists():
    print("rank", rank, saved.read_text(), "on", socket.gethostname())
    raise SystemExit
saved.write_text("resumes")
print("rank", rank, "saves", flush=True)
assert ctypes.CDLL("/run/work/bin/libscifs.so").scifs_checkpoint() == 0
if rank == "0":
    pid = os.getpid()
    for _ in range(3):
        pid = int(pathlib.Path(f"/proc/{pid}/stat").read_text().split()[3])
    os.kill(pid, signal.SIGKILL)
signal.pause()
END
    # The command can still use MPI, here to order its accesses to a shared mapping.
    cat > $home/mpi.py <<'END'
import ctypes, mmap, os
mpi = ctypes.CDLL("libmpi.so.40", ctypes.RTLD_GLOBAL)
world = ctypes.byref(ctypes.c_char.in_dll(mpi, "ompi_mpi_comm_world"))
rank, size = int(os.environ["SCIFS_RANK"]), int(os.environ["SCIFS_SIZE"])
mpi.MPI_Init(None, None)
file = os.open(os.environ["SCIFS_MOUNT"] + "/shared", os.O_RDWR | os.O_CREAT)
os.ftruncate(file, size)
shared = mmap.mmap(file, size)
shared[rank] = rank + 1
mpi.MPI_Barrier(world)
print("rank", rank, "reads", list(shared[:]))
mpi.MPI_Finalize()
END
}

job="scifs with-cluster -o memory=256M"
java="env SCIFS_JVM_LEARN=0 SCIFS_JVM_TASKS=spread scifs java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp ."
mpirun="salloc -N 3 mpirun.openmpi --mca pml ob1 --mca btl self,tcp --mca btl_tcp_if_include 10.6.0.0/24 \
    --mca oob_tcp_if_include 10.6.0.0/24 --map-by node --bind-to none"

restartable="$job -- scifs run --state job --hold-output -- python3 crash.py"
restarted=('restarting the job' '^rank 0 saves$' '^rank 0 resumes on n[23]$' '^rank 2 resumes on n3$')

test_srun_with_two_ranks_per_host() {
    expect 0 "srun -N 3 -n 6 $job -- sh gather.sh" '^ada sees n1 n1 n2 n2 n3 n3$' \
        '^nodes at 10.6.0.1 10.6.0.2 10.6.0.3$'
}

test_open_mpi_with_a_command_that_uses_mpi() {
    expect 0 "$mpirun -n 3 $job -- python3 mpi.py" 'rank 0 reads \[1, 2, 3\]' 'rank 2 reads \[1, 2, 3\]'
}

test_java_under_srun() {
    expect 0 "srun -N 3 $job -- $java Job count" '^3 processes$'
}

test_java_under_open_mpi_has_the_exit_code_of_main() {
    expect 7 "echo line | $mpirun -n 3 $job -- $java Job echo" '^\[echo\] null line$'
}

test_openmp_under_srun() {
    expect 0 "srun -N 3 $job -- scifs spread --threads 1 --distribute always -- primes 100000" '^9592 primes'
}

test_a_rank_that_never_arrives() {
    expect 32 "srun -N 3 sh -c '[ \$SLURM_PROCID = 1 ] || exec $job --timeout 3 -- true'" \
        'rank 1 of job slurm-[0-9.]+ did not arrive within 3 s'
}

test_a_host_without_dev_fuse() {
    on n2 sh -ec 'mount -t tmpfs none /dev; mknod -m 666 /dev/null c 1 3; mknod -m 666 /dev/urandom c 1 9'
    trap 'on n2 umount --lazy /dev' EXIT
    expect 2 "srun -N 3 $job -- true" 'the node on n2 has failed: /dev/fuse is missing'
}

test_scancel_lets_the_commands_read_the_mount() {
    local save='cd $SCIFS_MOUNT; hostname > $SCIFS_RANK; cd; save() { trap "" TERM; echo saved $(cat $SCIFS_MOUNT/?); exit; }'
    expect 143 "$(cancel "$save; trap save TERM" 'scancel --name victim')" 'the job was cancelled' \
        '^saved n1 n2 n3$'
}

test_the_next_job_cleans_up_after_scancel_with_sigkill() {
    expect 137 "$(cancel true 'scancel --signal KILL $(squeue --noheader --name victim --format %i).0')"
    expect 0 "srun -N 3 $job -- true"
}

test_a_restartable_job_survives_a_host_under_srun() {
    expect 137 "srun -N 3 --kill-on-bad-exit=0 --no-kill --wait=0 $restartable" "${restarted[@]}"
}

test_a_restartable_job_survives_a_host_under_open_mpi() {
    expect '0|137' "$mpirun -n 3 --enable-recovery $restartable" "${restarted[@]}"
}

create_login_host
for host in "${hosts[@]}"; do
    create_host "$host"
done
start_slurm
write_programs
if [ $# -gt 0 ]; then
    export -f on as_user leftovers
    export work home job java mpirun
    "$@"
    exit
fi

passed=0 failed=0
for name in $(compgen -A function test_); do
    started=$SECONDS
    # A subshell in a condition would ignore `set -e`.
    ("$name"; wait_for is_clean || { leftovers; exit 1; }) &> $work/result &
    if wait $!; then
        passed=$((passed + 1))
        echo "ok ${name#test_} ($((SECONDS - started)) s)"
    else
        failed=$((failed + 1))
        echo "FAILED ${name#test_}"
        cat $work/result
    fi
done
[ $failed = 0 ] || tail $work/log/*
echo "$passed passed, $failed failed"
[ $failed = 0 ]
