# The start of every workload of the soak test. A workload's script runs one round:
#
#     bash WORKLOAD.sh SCIFS ROUND MOUNT MOUNT...
#
# Rounds count from 0, and the order of the mounts changes with each. The current directory is local and lasts
# for the whole test. On the mounts, a workload may leave files only in the directory `soak`, which is emptied
# before each measurement.
set -Eeuo pipefail
trap 'echo "${BASH_SOURCE[0]}:$LINENO: status $? from: $BASH_COMMAND" >&2' ERR
export LC_ALL=C

workload=$(basename "$0" .sh)
scifs=$1
round=$2
mounts=("${@:3}")
sources=$(realpath "$(dirname "$0")/../..")
echo "round $round starts on ${mounts[0]} at $(date --utc +%T)"

# Usage: job RUNTIME SIZE ARGUMENT...
# Runs one rank of `scifs RUNTIME` on each of the first SIZE mounts, and fails if any rank does.
job() {
    local runtime=$1 size=$2 rank pid pids=()
    for ((rank = 0; rank < size; rank++)); do
        "$scifs" "$runtime" --mount "${mounts[rank]}" --job "$workload" --rank "$rank" --size "$size" "${@:3}" &
        pids+=($!)
    done
    # Waiting for the others after a failure lets their messages, which often name the cause, reach the log.
    local status=0
    for pid in "${pids[@]}"; do
        wait "$pid" || status=$?
    done
    return $status
}
