# Starts PostgreSQL on the data that the previous round left through another node, runs pgbench and checks the
# database.
source "$(dirname "$0")/common.sh"

servers=(/usr/lib/postgresql/*/bin)
export PATH=${servers[-1]}:$PATH PGHOST=@scifs-soak-$$ PGUSER=nobody PGDATABASE=postgres
export PGDATA=${mounts[0]}/soak/postgres
# PostgreSQL refuses to run as root. The IPC namespace frees the shared memory of a server that is killed.
as_nobody=(unshare --ipc setpriv --reuid=65534 --regid=65534 --clear-groups env --chdir=/)
clients=4
transactions=100

# Unlike pg_ctl, this leaves the server in the round's process group, which is killed after a failure.
start_server() {
    # With so few buffers, the server keeps writing pages to the mount and reading them back.
    "${as_nobody[@]}" postgres --listen_addresses= --unix_socket_directories="$PGHOST" --shared_buffers=4MB \
        --min_wal_size=4MB --max_wal_size=32MB --dynamic_shared_memory_type=sysv &
    server=$!
    until pg_isready --quiet; do
        kill -0 $server
        sleep 0.2
    done
}

# Usage: expect VALUE QUERY
expect() {
    psql -XqtAc "$2" | diff --label expected --label "$2" --unified <(echo "$1") -
}

if [[ -e $PGDATA ]]; then
    start_server
    commits=$(< commits)
else
    install --directory --owner=65534 --mode=700 "$PGDATA"
    "${as_nobody[@]}" initdb --auth=trust --data-checksums --wal-segsize=1
    start_server
    pgbench --initialize --quiet
    commits=0
fi

# Without --no-vacuum, pgbench would discard the history of the earlier rounds.
pgbench --no-vacuum --client=$clients --transactions=$transactions
commits=$((commits + clients * transactions))
echo $commits > commits

expect $commits "select count(*) from pgbench_history"
total=$(psql -XqtAc "select sum(delta) from pgbench_history")
expect "$total" "select sum(abalance) from pgbench_accounts"
expect "$total" "select sum(tbalance) from pgbench_tellers"
expect "$total" "select sum(bbalance) from pgbench_branches"
pg_amcheck --install-missing --heapallindexed

# After SIGQUIT, the next server has to replay the log. SIGINT shuts down cleanly.
signals=(QUIT INT)
kill -"${signals[round % 2]}" $server
wait $server
