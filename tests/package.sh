#!/bin/sh
# Installs the packages in DIR in a new, minimal Debian root of this machine's release, and uses them.
#   tests/package.sh DIR PYTHON WHEELS
# PYTHON is the interpreter for the wheel, and WHEELS is a directory with a wheel of NumPy for it.
# It needs root. Its mounts and processes are in private namespaces, so they end with it.
set -eu
if [ $$ != 1 ]; then
    work=$(mktemp -d)
    trap 'rmdir "$work"' EXIT
    unshare --mount --pid --fork --kill-child --mount-proc "$0" "$1" "$work" "$2" "$3"
    exit
fi
packages=$1 root=$2/first second_root=$2/second python=$3 wheels=$4

# Every package has a checksum, and it is correct.
(cd "$packages" && sha256sum --check --strict SHA256SUMS)
test "$(awk '{ print $2 }' "$packages/SHA256SUMS" | sort)" = "$(cd "$packages" && ls scifs* | sort)"

suite=$(. /etc/os-release && echo "$VERSION_CODENAME")
mirror=$(apt-get indextargets --format '$(REPO_URI)' "Codename: $suite" 'Component: main' | head -n 1)
mount -t tmpfs -o mode=755 none "$2"
mkdir "$root" "$second_root"
mount -t tmpfs -o mode=755 none "$root"
mount -t tmpfs -o mode=755 none "$second_root"
mmdebstrap --quiet --mode=root --variant=apt "$suite" "$root" "deb ${mirror:?run apt-get update} $suite main"
mount -t proc proc "$root/proc"
# fusermount3 needs this link, which systemd would create at boot.
ln -s ../proc/self/mounts "$root/etc/mtab"
mknod -m 666 "$root/dev/fuse" c 10 229
mknod -m 600 "$root/dev/userfaultfd" c 10 "$(awk '$2 == "userfaultfd" { print $1 }' /proc/misc)"
examples=$(dirname "$0")/../examples
cp "$packages"/* "$examples/readme/counter.c" "$examples/openmp/primes.c" "$root/tmp"
cp "$(dirname "$0")/tarball.sh" "$(dirname "$0")/primes.mk" "$root/tmp"
cp "$wheels"/numpy-*.whl "$root/tmp"
# If the interpreter is Debian's, the root installs its package. Any other is copied to where it expects to be.
python_prefix=${python%/bin/*}
if [ "$python_prefix" != /usr ]; then
    mkdir -p "$root$python_prefix"
    cp --archive "$python_prefix/." "$root$python_prefix"
fi
javac --release 17 -d "$root/tmp" "$examples/readme/Primes.java"
# The nodes cannot reach the suite's log of protocol violations, so they get one that this script checks.
violations=/run/violations
install -m 666 /dev/null "$root$violations"
trap 'if cat "$2"/*$violations | grep .; then exit 1; fi' EXIT

chroot "$root" env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive \
    SCIFS_VIOLATION_LOG=$violations PYTHON="$python" sh -eux -c '
cd /tmp
install() { apt-get install --yes --no-install-recommends "$@" > apt.log 2>&1 || { cat apt.log; exit 1; }; }
apt-get update --quiet=2

# The dependencies of the package are enough to mount.
install ./scifs_*.deb
test -z "$(dpkg --verify scifs)"
scifs doctor --require kernel,userfaultfd,mount-helper,libraries
mkdir /dsm
mount -t fuse scifs /dsm -o allow_other
echo hello > /dsm/greeting
test "$(cat /dsm/greeting)" = hello

install gcc libc6-dev pkgconf nbdkit default-jre-headless
scifs doctor --require java,nbd,pkg-config
test "$(pkg-config --libs scifs | xargs)" = -lscifs
cc counter.c -o counter $(pkg-config --cflags --libs scifs)
scifs create /dsm/counter --size 4K
./counter /dsm/counter &
./counter /dsm/counter | grep -x 2000
wait $!
cc -fopenmp primes.c -o primes
scifs spread --mount /dsm -- ./primes 100000 | grep "^9592 primes"

# The package creates an empty system group, and an upgrade keeps its members.
getent group scifs | grep -Ex "scifs:x:[0-9]{3}:"
useradd --groups scifs member
dpkg --install scifs_*.deb
getent group scifs | grep ":member$"

# No udev runs here, so its test mode applies the rule. systemd-sysusers creates the group without dpkg.
install udev systemd-standalone-sysusers
mount -t sysfs -o ro sysfs /sys
udevadm test /sys/class/misc/userfaultfd > udev.log 2>&1
test "$(stat --format=%G:%a /dev/userfaultfd)" = scifs:660
mkdir -p empty/etc
systemd-sysusers --root="$PWD/empty" - < /usr/lib/sysusers.d/scifs.conf
grep ^scifs: empty/etc/group

test -x "$PYTHON" || install "${PYTHON##*/}-venv"
"$PYTHON" -m venv /opt/venv
/opt/venv/bin/pip install --quiet --no-compile --no-index --find-links . scifs-*.whl
/opt/venv/bin/python -c "import scifs; scifs.array(\"/dsm/ones.npy\", (10,), \"int64\")[:] = 1"
scifs exec -v /opt/venv/bin/python -c "import numpy; print(numpy.load(\"/dsm/ones.npy\", \"r+\").sum())" \
    > log 2>&1
grep "by userfaultfd" log
grep -x 10 log
rm -r /opt/venv

umount /dsm
dpkg --purge scifs
test ! -e /usr/lib/scifs

# The tarball comes last, when no other installation can supply what it lacks.
useradd --create-home ordinary
chmod a+r Primes.class *.c *.tar.gz tarball.sh primes.mk SHA256SUMS
runuser -u ordinary -- sh -x tarball.sh /tmp

# This policy keeps sshd from starting in the network of this machine.
printf "#!/bin/sh\nexit 101\n" > /usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
install make openssh-client openssh-server xz-utils
cd /home/ordinary
rm -rf ./* .cache
runuser -u ordinary -- mkdir .ssh
runuser -u ordinary -- ssh-keygen -q -t ed25519 -N "" -f .ssh/id_ed25519
cp .ssh/id_ed25519.pub .ssh/authorized_keys
'

# The second machine is a copy of the first, without the packages and the programs.
cp --archive --one-file-system "$root/." "$second_root"
find "$second_root/tmp" -mindepth 1 -delete
mount -t proc proc "$second_root/proc"
tests=$(dirname "$0")
"$tests/hosts/hosts.sh" --share-files --share-pids \
    "$tests/package-hosts.sh" "$root" "$second_root" "$python"
echo "1 passed, 0 failed"
