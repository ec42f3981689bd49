#!/bin/bash
# Usage: two-nodes.sh SCIFS omp|java ARGUMENT...
#
# Runs a job as if on two machines with one CPU each: a node and its rank are confined to CPU 0, and the other
# pair to CPU 1. Under `--nodes 2`, a job could use both CPUs without ever leaving rank 0, which would look like a
# speed-up. The baseline is the plain program under `taskset --cpu-list 0`.
set -euo pipefail
scifs=$1
runtime=$2
shift 2
dir=$(mktemp -d)
export SCIFS_RUNTIME_DIR=$dir/run

clean_up() {
    jobs -p | xargs -r kill
    "$scifs" shutdown "$dir/n0" >&2
    rm -rf --one-file-system "$dir"
}
trap clean_up EXIT

# Usage: on NODE ARGUMENT...
on() {
    taskset --cpu-list "$1" "$scifs" "${@:2}"
}

mkdir "$dir/n0" "$dir/n1"
on 0 "$dir/n0" -o name=n0,listen=127.0.0.1:0
address=$("$scifs" status --json "$dir/n0" | grep -om1 '127\.0\.0\.1:[0-9]*')
on 1 "$dir/n1" -o "name=n1,listen=127.0.0.1:0,join=$address"

on 1 "$runtime" --mount "$dir/n1" --job bench --rank 1 --size 2 "$@" &
on 0 "$runtime" --mount "$dir/n0" --job bench --rank 0 --size 2 "$@"
wait $!
