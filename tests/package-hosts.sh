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

# Usage: run_jobs INSTALLATION
# The argument is a script that puts `scifs` on the user's path.
run_jobs() {
    rm -rf "${roots[1]}/home/ordinary/.cache"
    as_user "$1"'
        scifs doctor --hosts bob
        scifs spread --hosts bob -- nproc > output
        grep -x $((2 * $(nproc))) output
        scifs spread --hosts bob --distribute remote-threads -- xz -T2 -c /tmp/primes.c > primes.c.xz
        xz -dc primes.c.xz | cmp /tmp/primes.c -
        scifs java --hosts bob -cp /tmp Primes > output
        grep -x "148933 primes, found by 2 JVMs" output'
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
    mkdir ~/scifs
    tar -xf /tmp/scifs-*-linux-*.tar.gz -C ~/scifs --strip-components=1
    export PATH=~/scifs/bin:$PATH'

run_jobs "
    $python -m venv venv
    . venv/bin/activate
    pip install --no-compile --no-index --find-links /tmp /tmp/scifs-*.whl"

as_root 0 'apt-get install --yes --no-install-recommends /tmp/scifs_*.deb'
run_jobs 'test "$(command -v scifs)" = /usr/bin/scifs'
