# Runs a program that is larger than its memory, so that the rest is on the other nodes. It checks each byte
# against a model while its threads write, fork and remap.
#
# The nodes of the test are large, so a control group stands in for a small machine. SMALL_CGROUP names its
# directory. Its limit must be below the program's size.
source "$(dirname "$0")/common.sh"

if ((round == 0)); then
    gcc -O1 "$sources/spread/tests/paging.c" -o paging
fi

trap 'cat job.log' EXIT
(
    echo $BASHPID > "$SMALL_CGROUP/cgroup.procs"
    # The other nodes need no rank to store memory.
    SEED=$round MIB=128 job spread 1 --threads 2 -- ./paging threads_fork_and_remap > output 2> job.log
)
diff - output <<< 'ok threads_fork_and_remap'
grep -q 'had up to [1-9][0-9.]* MiB on other nodes' job.log
