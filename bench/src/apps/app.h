/* The driver of the application benchmarks: one process per rank, sharing one file.
 *
 *     cc -O2 -pthread sor.c -o sor -lm
 *     sor FILE RANK RANKS [SIZE [STEPS]]
 *
 * Rank 0 creates FILE, initializes the data and removes FILE at the end. It prints the nanoseconds that the
 * computation took and a checksum of the result, which must equal that of a sequential run (RANKS = 1).
 * If a program defines EVERY_RANK_INITIALIZES, each rank initializes its own part. If RANK is `auto`, it is
 * taken from the environment of mpirun or srun.
 *
 * The build selects how ranks share memory and synchronize:
 *
 *     default         mmap, with a pthread barrier and mutex in the file; needs `scifs exec` on SciFS
 *     -DUSE_LIBSCIFS  scifs_map, scifs_barrier and scifs_mutex_t
 *     -DUSE_FCNTL     mmap and fcntl locks
 *     -DUSE_MPI       private memory and messages (sor.c and radix.c); ignores FILE, RANK and RANKS
 *
 * If APP_SUPERVISED is set, rank 0 prints a line and waits for one before and after the computation, so that
 * the parent can sample counters. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <math.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

static int rank, ranks;
static long size, steps;

/* Each program defines these. `configure` applies the defaults and returns the size of the data in bytes. */
static size_t configure(void);
static void initialize(void *data);
static void compute(void *data);
static uint64_t checksum(void *data);

static void require(int ok, const char *operation) {
    if (!ok) { fprintf(stderr, "rank %d: %s failed: %s\n", rank, operation, strerror(errno)); exit(1); }
}

/* Returns the first of the `count` items that belong to rank `owner` in a block distribution. */
static inline long block_start(long count, int owner) { return count * owner / ranks; }

/* Returns the next number of a fixed pseudo-random sequence. */
static inline uint32_t random_bits(void) {
    static uint64_t state = 1;
    state = state * 6364136223846793005u + 1442695040888963407u;
    return state >> 32;
}

static inline double random_fraction(void) { return random_bits() / 4294967296.0; }

/* Computes FNV-1a. */
static inline uint64_t hash(const void *bytes, size_t length) {
    uint64_t value = 14695981039346656037u;
    for (size_t i = 0; i < length; i++) value = (value ^ ((const uint8_t *)bytes)[i]) * 1099511628211u;
    return value;
}

#ifdef USE_MPI
#include "messages.h"
#else
#include "shared.h"
#endif

static long now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000000L + time.tv_nsec;
}

static void pause_for_supervisor(void) {
    if (rank == 0 && getenv("APP_SUPERVISED")) {
        puts("paused");
        fflush(stdout);
        require(getchar() == '\n', "waiting for the supervisor");
    }
    barrier();
}

/* MPI precedes Slurm, because the children of mpirun inherit the variables of the step that runs its daemons. */
static int parse_rank(const char *text) {
    if (!strcmp(text, "auto"))
        text = getenv("OMPI_COMM_WORLD_RANK") ?: getenv("PMI_RANK") ?: getenv("SLURM_PROCID") ?: "-1";
    return atoi(text);
}

int main(int argc, char **argv) {
    if (argc < 4 || (rank = parse_rank(argv[2])) < 0 || rank >= (ranks = atoi(argv[3]))) {
        fprintf(stderr, "usage: %s FILE RANK RANKS [SIZE [STEPS]]\n", argv[0]);
        return 2;
    }
    size = argc > 4 ? atol(argv[4]) : 0;
    steps = argc > 5 ? atol(argv[5]) : 0;
    if (getenv("APP_SUPERVISED")) prctl(PR_SET_PDEATHSIG, SIGKILL);

    void *data = attach(argv[1]);
#ifdef EVERY_RANK_INITIALIZES
    initialize(data);
#else
    if (rank == 0) initialize(data);
#endif
    barrier();
    pause_for_supervisor();
    long start = now();
    compute(data);
    barrier();
    long elapsed = now() - start;
    pause_for_supervisor();
    collect(data);
    if (rank == 0) printf("%ld %016lx\n", elapsed, checksum(data));
    barrier();
    detach(argv[1]);
    return 0;
}
