# Runs two OpenMP programs, and compares their output with that under GCC's own runtime.
source "$(dirname "$0")/common.sh"

limit=2000000

if ((round == 0)); then
    gcc -O2 -fopenmp "$sources/examples/openmp/primes.c" -o primes
    gcc -O1 -fopenmp "$sources/spread/tests/constructs.c" -o constructs
    ./primes $limit > primes.expected
    NATIVE=1 OMP_WAIT_POLICY=passive OMP_NUM_THREADS=4 ./constructs > constructs.expected
fi

# On a busy machine no region gains, so without --distribute they would all return to rank 0.
job spread ${#mounts[@]} --threads 1 --distribute always -- ./primes $limit | diff primes.expected -
# This program expects two ranks with two threads each.
job spread 2 --threads 2 --distribute always -- ./constructs | diff constructs.expected -
