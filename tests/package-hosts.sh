#!/bin/bash
# Runs jobs with --hosts from the tarball, the wheel and the Debian package, as the manual describes.
#   tests/hosts/hosts.sh --share-files --share-pids tests/package-hosts.sh FIRST SECOND PYTHON
# package.sh has prepared two Debian roots without SciFS, with sshd and the user `ordinary`. Only the first has
# the packages and the programs, in its /tmp.
set -euo pipefail
roots=("$1" "$2") python=$3

# Usage: as_root HOST SCRIPT
as_root() {
    on --root "$1" chroot "${roots[$1]}" sh -euxc "$2"
}

as_user() {
    on --root 0 chroot "${roots[0]}" runuser -u ordinary -- \
        env --chdir=/home/ordinary SCIFS_VIOLATION_LOG=/run/violations sh -euxc "$1"
}

# There is a recipe for each CPU of both hosts. A recipe sees only the first host wherever it runs, so the profile
# has to tell where it ran. On a busy machine, SciFS may rightly keep all of them there, so the build is repeated.
spread_make='
    cp /tmp/primes.mk Makefile
    export PARTS=$((2 * $(nproc)))
    check_counts() { test "$(cat *.count | grep -cx 25997)" = $PARTS; }
    has_computed_on_bob() { grep "^On other ranks: " profile | grep -v " 0.00 s of CPU time"; }
    for attempt in 1 2 3 4 5; do
        make clean
        scifs spread --hosts bob --profile -- make -j$PARTS 2> profile || { cat profile; exit 1; }
        check_counts
        if has_computed_on_bob; then break; fi
    done
    cat profile
    has_computed_on_bob'

compare_make='
    scifs spread --hosts bob --compare -- sh -c "make clean && make -j$PARTS" < /dev/null 2> times ||
        { cat times; exit 1; }
    check_counts
    tail -n 1 times | grep -Ex "scifs: without SciFS [0-9.]+ s, with SciFS [0-9.]+ s: the speed-up is [0-9.]+"'

# Usage: run_jobs INSTALLATION [MORE]
# The first argument is a script that puts `scifs` on the user's path. The second runs after the jobs.
run_jobs() {
    # Nothing of the previous installation may supply what this one lacks.
    rm -rf "${roots[0]}"/home/ordinary/{*,.cache} "${roots[1]}/home/ordinary/.cache"
    as_user "$1"'
        scifs doctor --hosts bob
        scifs spread --hosts bob -- nproc > output
        grep -x $((2 * $(nproc))) output
        scifs spread --hosts bob --distribute remote-threads -- xz -T2 -c /tmp/primes.c > primes.c.xz
        xz -dc primes.c.xz | cmp /tmp/primes.c -
        scifs java --hosts bob -cp /tmp Primes > output
        grep -x "148933 primes, found by 2 JVMs" output
        '"$spread_make
        ${2-}"
}

for host in 0 1; do
    on --root $host mount --rbind /sys "${roots[host]}/sys"
done
as_root 1 'mkdir -p /run/sshd; /usr/sbin/sshd -o "SetEnv SCIFS_VIOLATION_LOG=/run/violations"'
as_root 0 'echo 10.77.0.2 bob >> /etc/hosts'
# sshd detaches before it listens.
as_user '
    echo "bob $(cat /etc/ssh/ssh_host_ed25519_key.pub)" > .ssh/known_hosts
    ssh -o ConnectionAttempts=60 bob "! command -v scifs"'

run_jobs '
    cp /tmp/scifs-*-linux-*.tar.gz /tmp/SHA256SUMS .
    sha256sum --check --ignore-missing SHA256SUMS
    mkdir ~/scifs
    tar -xf scifs-*-linux-*.tar.gz -C ~/scifs --strip-components=1
    export PATH=~/scifs/bin:$PATH
    scifs doctor' "$compare_make"

run_jobs "
    $python -m venv ~/venv
    . ~/venv/bin/activate
    pip install --no-compile --no-index --find-links /tmp /tmp/scifs-*.whl"

as_root 0 'apt-get install --yes --no-install-recommends /tmp/scifs_*.deb'
run_jobs 'test "$(command -v scifs)" = /usr/bin/scifs'
