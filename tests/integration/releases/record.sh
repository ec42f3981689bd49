#!/bin/bash
# Usage: record.sh BUILD_DIR RELEASE
# Records what a release writes and says in RELEASE.tar.gz, which cli/upgrade.rs and cli/java.rs test against.
# BUILD_DIR has that release's scifs and libscifs.so, and its `scifs java` must work. Run this as root, once
# per release. The recording of a published release must never be replaced.
set -euo pipefail
build=$(realpath "$1")
here=$(dirname "$(realpath "$0")")
root=$here/../../..
work=$(mktemp -d)
export PATH=$build:$PATH SCIFS_RUNTIME_DIR=$work/run
options=memory=256M,listen=127.0.0.1:0,checkpoint_s=0

clean_up() {
    jobs -p | xargs -r kill
    for node in a b c; do
        scifs leave --force $node 2> /dev/null || true
    done
    rm -rf --one-file-system "$work"
}
trap clean_up EXIT
cd "$work"
mkdir a b c
mkfifo ready

populate() {
    mkdir "$1/dir"
    echo hello > "$1/dir/text"
    ln "$1/dir/text" "$1/link"
    ln -s dir/text "$1/symlink"
    mkfifo "$1/fifo"
    chown 12:34 "$1/link"
    chmod 640 "$1/link"
    touch -d @1000000000 "$1/link"
    fallocate -l 8192 "$1/reserved"
}

# control.jsonl has the exchanges of three commands with a node.
scifs c -o "name=c,$options,state=$work/state-c"
populate c
python3 "$here/control.py" record control.jsonl relay.sock run/c.sock > ready &
read -r < ready
scifs status ./relay.sock
scifs checkpoint ./relay.sock backup.img
scifs shutdown ./relay.sock
wait

# The state directories are those of two nodes that have stopped one after the other.
scifs a -o "name=a,$options,state=$work/older"
address=$(scifs status a --json | python3 -c 'import json, sys; print(json.load(sys.stdin)["address"])')
scifs b -o "name=b,$options,state=$work/newer,join=$address"
populate a
scifs umount a

cc "$here/data.c" -o data -I"$root/bindings/c/include" -L"$build" -lscifs -Wl,-rpath,"$build"
./data push b/c.heap first
./data push b/c.heap second

scifs run --state "$work/b/job" --job recorded -- "$work/data" job > ready &
read -r < ready
kill $!
wait

classes=$root/jvm-adapter/api/target/scifs-api.jar:.
javac -cp "$classes" -d . "$here/Stock.java" "$root/examples/upgrade/HeapTransfer.java"
scifs java --mount b --heap 32M --heap-file java.heap -cp "$classes" Stock write
scifs java --mount b --heap-file java.heap -cp "$classes" HeapTransfer export stock.ser stock
scifs umount b

tar czf "$here/$2.tar.gz" control.jsonl backup.img older newer stock.ser
