#!/bin/bash
# Usage: two-nodes.sh [--link loopback|lan|slow] [--compare | --user ID] SCIFS spread|java ARGUMENT...
#        two-nodes.sh [--link loopback|lan|slow] [--user ID] --peer distcc|parallel|dask PROGRAM ARGUMENT...
#        two-nodes.sh [--link loopback|lan|slow] --round-trip
#
# Runs a job as if on two machines with one CPU each: a node and its rank are confined to CPU 0, and the other
# pair to CPU 1. Under `--nodes 2`, a job could use both CPUs without ever leaving rank 0, which would look like a
# speed-up. The baseline is the plain program under `taskset --cpu-list 0`.
#
# The machines and their links are those of tests/hosts/hosts.sh, which needs root or sudo. The job runs as the
# caller, with the caller's files and environment, but without this machine's network.
#
#   --compare     Also run the plain program on one CPU and on two, and print the round trip and the speed-ups
#                 to the standard error. The program thus runs three times, and must not consume its input
#                 files. The ARGUMENTs must not include options of scifs.
#   --peer        Start another tool instead of SciFS (see peers.sh), and run the PROGRAM on the first host.
#   --user ID     Run the job with this user and group ID instead of the caller's.
#   --round-trip  Only print the measured round trip.
set -euo pipefail
self=$(realpath "$0")
link=loopback
# The hosts take this directory with them.
job_dir=/run/scifs-hosts/job
# The user, the group and the supplementary groups of the job.
identity=("$EUID" "$(id --group)" "$(id --groups)")

usage() {
    sed -n '2,/^[^#]/s/^# \?//p' "$self" >&2
    exit 2
}

refuse() {
    echo "two-nodes.sh: $1" >&2
    exit 2
}

# Replaces this process with the hosts, so that they end with it.
exec_beside_hosts() {
    local as_root=() name
    if [ $EUID != 0 ]; then
        as_root=(sudo --preserve-env env)
        # sudo changes or removes these in spite of that option.
        for name in PATH HOME USER LOGNAME TMPDIR LD_LIBRARY_PATH JAVA_TOOL_OPTIONS; do
            [ ! -v $name ] || as_root+=("$name=${!name}")
        done
    fi
    # Hosts that share /tmp must share PIDs too, because a JVM names files there after its PID.
    exec "${as_root[@]}" "${self%/*}/../tests/hosts/hosts.sh" \
        --link "$link" --pin --share-files --share-pids "$@"
}

# Usage: user_on HOST PROGRAM ARGUMENT...
user_on() {
    on --as-is "$1" setpriv --reuid "$uid" --regid "$gid" --groups "${groups// /,}" "${@:2}"
}

# Usage: beside_hosts UID GID GROUPS run_job|run_peer ARGUMENT...
beside_hosts() {
    local uid=$1 gid=$2 groups=$3
    install --directory --owner "$uid" --group "$gid" $job_dir $job_dir/n0 $job_dir/n1
    "${@:4}"
}

# The nodes end with the hosts.
run_job() {
    local scifs=$1 runtime=$2
    shift 2
    export SCIFS_RUNTIME_DIR=$job_dir/run
    user_on 0 "$scifs" $job_dir/n0 -o name=n0,listen=10.77.0.1:7000
    user_on 1 "$scifs" $job_dir/n1 -o name=n1,listen=10.77.0.2:7000,join=10.77.0.1:7000

    user_on 1 "$scifs" "$runtime" --mount $job_dir/n1 --job bench --rank 1 --size 2 "$@" &
    user_on 0 "$scifs" "$runtime" --mount $job_dir/n0 --job bench --rank 0 --size 2 "$@"
    wait $!
}

run_peer() {
    source "${self%/*}/peers.sh"
    "start_$1"
    user_on 0 "${@:2}"
}

# Usage: measure VARIABLE COMMAND...
# Sets the variable to the command's time in microseconds.
measure() {
    # Opening the input again lets each run read all of it.
    [ ! -f /dev/stdin ] || exec </dev/stdin
    local start=${EPOCHREALTIME//[.,]/} status=0
    setpriv --pdeathsig TERM "${@:2}" || status=$?
    if [ $status != 0 ]; then
        echo "two-nodes.sh: the run on ${1/_/ } has failed with status $status, so nothing is compared" >&2
        exit $status
    fi
    printf -v "$1" %d $((${EPOCHREALTIME//[.,]/} - start))
}

compare() {
    local plain=("${@:3}") round_trip one_cpu two_cpus two_nodes
    [ "${identity[0]}" = $EUID ] || refuse "--compare runs the plain program as the caller; omit --user"
    [[ ! -p /dev/stdin && ! -S /dev/stdin ]] ||
        refuse "--compare cannot give a pipe to three runs; redirect the input from a file or from /dev/null"
    [[ $2 = java || ${3-} != -?* || $3 = -- ]] || refuse "--compare allows no options of scifs, such as $3"
    [ "${3-}" != -- ] || plain=("${@:4}")
    [ "$2" != java ] || plain=("${JAVA_HOME:+$JAVA_HOME/bin/}java" "${plain[@]}")
    round_trip=$(exec_beside_hosts round-trip)
    measure one_cpu taskset --cpu-list 0 "${plain[@]}"
    measure two_cpus taskset --cpu-list 0,1 "${plain[@]}"
    measure two_nodes "$self" --link "$link" "$@"
    echo "link $link: a round trip takes $round_trip" >&2
    printf '%s\n' "plain on one CPU:$one_cpu" "plain on two CPUs:$two_cpus" "two nodes:$two_nodes" |
        awk -F : -v baseline="$one_cpu" \
            '{ printf "%s: %.2f s, speed-up %.2f\n", $1, $2 / 1e6, baseline / $2 }' >&2
}

action=run
while [[ ${1-} = --* ]]; do
    case $1 in
        --link) [ $# -ge 2 ] || usage; link=$2; shift ;;
        --user) [ $# -ge 2 ] || usage; identity=("$2" "$2" "$2"); shift ;;
        --compare | --peer | --round-trip | --beside-hosts) action=${1#--} ;;
        *) usage ;;
    esac
    shift
done
if [[ $action = run || $action = compare ]]; then
    [[ ${2-} = spread || ${2-} = java ]] || usage
    [[ ${3-} != --nodes* ]] || refuse "leave out --nodes, because this script starts the nodes"
fi
case $action in
    run) exec_beside_hosts "$self" --beside-hosts "${identity[@]}" run_job "$@" ;;
    peer)
        [[ $# -ge 2 && $1 =~ ^(distcc|parallel|dask)$ ]] || usage
        hosts_options=()
        [ "$1" != parallel ] || hosts_options=(--provide-sshd)
        exec_beside_hosts "${hosts_options[@]}" "$self" --beside-hosts "${identity[@]}" run_peer "$@"
        ;;
    beside-hosts) beside_hosts "$@" ;;
    compare) compare "$@" ;;
    round-trip) exec_beside_hosts round-trip ;;
esac
