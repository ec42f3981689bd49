#!/bin/sh
# Installs WHEEL as an ordinary user in a new virtual environment, and runs the tests of this directory.
#   tests/wheel/run.sh PYTHON WHEEL DEPENDENCIES [PYTEST ARGUMENT]...
# PYTHON is an interpreter that every user can run. DEPENDENCIES is a directory with the wheels of
# bindings/python/requirements-*.txt. The script needs root. Its mounts, processes and networks are in private
# namespaces, so they end with it.
set -eu
if [ $$ != 1 ]; then
    exec unshare --mount --net --pid --fork --kill-child --mount-proc "$0" "$@"
fi
python=$1 wheel=$(realpath "$2") dependencies=$(realpath "$3") source=$(realpath "$(dirname "$0")/../..")
shift 3

# The user may be unable to reach the source tree, and each host gets a /tmp of its own.
mount -t tmpfs -o mode=755 none /run
mkdir -p /run/home/wheels
cp "$wheel" "$dependencies"/*.whl /run/home/wheels
cd "$source"
cp -r tests/wheel /run/home/tests
cp bindings/python/tests/support.py /run/home/tests
cp examples/shared_array.py examples/ray_embeddings.py bindings/python/requirements-*.txt /run/home
cc -fopenmp examples/openmp/primes.c -o /run/home/primes
javac --release 17 -d /run/home examples/readme/Primes.java
cd /run/home
chown -R nobody: .
# udev lets every user open the device, but containers and small virtual machines may not.
mknod -m 666 /run/fuse c 10 229
mount --bind /run/fuse /dev/fuse
# The user cannot write the suite's log of protocol violations, so the nodes get one that this script checks.
violations=/run/violations
install -m 666 /dev/null $violations
trap 'if grep . $violations; then exit 1; fi' EXIT

clean() { env -i HOME=/run/home PATH=/usr/sbin:/usr/bin:/sbin:/bin SCIFS_VIOLATION_LOG=$violations "$@"; }
as_user() { clean setpriv --reuid=nobody --regid=nogroup --clear-groups "$@"; }
as_user "$python" -m venv venv
as_user venv/bin/pip install --quiet --no-compile --no-index --find-links wheels \
    --constraint requirements-dev.txt --constraint requirements-ray.txt \
    "wheels/$(basename "$wheel")" auditwheel distributed pytest pytest-timeout ray
# pytest runs as root. If it created the directories for bytecode, the user could not add to them, and every
# worker of Ray and Dask would compile the remaining modules again.
find venv/lib -name '*.py' -printf '%h/__pycache__\0' | sort -zu | as_user xargs -0 mkdir -p
# This shell stays process 1, and reaps the orphans.
clean venv/bin/pytest -p no:cacheprovider --timeout=300 tests "$@"
