# Runs xz with spread threads, and gzip as whole processes, on three hosts with sshd. One host is cut off or frozen
# for a while, and then one is given back. These jobs have clusters of their own.
source "$(dirname "$0")/common.sh"

if [[ ! -v ARE_HOSTS_UP ]]; then
    ARE_HOSTS_UP=1 exec "$sources/tests/hosts/hosts.sh" --hosts 3 --ssh --share "${scifs%/*}" bash "$0" "$@"
fi

silent=$((1 + round / 2 % 2))
leaving=$((1 + round / 4 % 2))
outage_seconds=$((round * 7 % 45))
spread=(on 0 "$scifs" spread --hosts h1,h2 -o memory=256M)

# Usage: await TEXT
await() {
    until grep -q "$1" threads.log && grep -q "$1" processes.log; do
        kill -0 "$threads" "$processes"
        sleep 0.2
    done
}

# Signals alice's processes on a host, which has a PID namespace of its own.
signal_host() {
    on --root "$1" pkill "-$2" --uid alice
}

repeat_input() {
    until on 0 test -e stop; do
        # The pipe holds less than this, so xz has started once it has been written.
        on 0 cat input | tee --append fed
        echo running >> threads.log
    done
}

trap 'cat threads.log processes.log' EXIT
rm -f fed threads.log processes.log
touch threads.log processes.log
head --bytes 1M "$scifs" | on 0 sh -c 'cat > input; gzip < input > expected'

repeat_input | "${spread[@]}" --threads 2 --distribute always -- xz -1 -T4 --block-size=256KiB 2>> threads.log > packed &
threads=$!
"${spread[@]}" --distribute remote -- sh -ec '
    until [ -e stop ]; do
        seq 3 | xargs -P3 -n1 sh -c "gzip < input | cmp - expected"
        echo running
    done' >> processes.log 2>&1 &
processes=$!
await running

if ((round % 2 == 0)); then
    ip link set "port$silent" nomaster
    await "h$silent is silent"
    sleep "$outage_seconds"
    ip link set "port$silent" master switch
else
    signal_host "$silent" STOP
    await "h$silent is silent"
    sleep "$outage_seconds"
    signal_host "$silent" CONT
fi
await "h$silent is back"
signal_host "$leaving" TERM
await "h$leaving has left"

on 0 touch stop
wait "$threads"
wait "$processes"
xz -d < packed | cmp fed -
