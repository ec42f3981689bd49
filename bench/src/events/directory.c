/* Writers update random keys of the directory, or of LMDB. Prints the nanoseconds per operation of all.
 *
 * Usage: workloads heap|lmdb MILLISECONDS PERCENT_OF_PUTS PATH_FOR_EACH_WRITER...
 *
 * Each operation is a transaction. Neither system waits for durability, and nobody watches the directory. */
#define _GNU_SOURCE
#include <lmdb.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <time.h>

#include "directory.h"

enum { KEYS = 10000, PAGE = 4096 };

/* The processes meet and report through ordinary shared memory, which does not disturb the nodes. */
struct tally {
    _Atomic long ready, operations, elapsed;
};

static int use_lmdb;
static struct directory directory;
static MDB_env *environment;

static void check(int failed) {
    if (failed) { fprintf(stderr, "%s\n", use_lmdb ? mdb_strerror(failed) : scifs_strerror(errno)); exit(1); }
}

static long now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000000L + time.tv_nsec;
}

static void open_store(const char *path) {
    if (!use_lmdb) return check(directory_open(&directory, path));
    check(mdb_env_create(&environment));
    check(mdb_env_set_mapsize(environment, 256 << 20));
    /* Of LMDB's modes, this one is the fastest on SciFS. */
    check(mdb_env_open(environment, path, MDB_NOSUBDIR | MDB_NOSYNC | MDB_WRITEMAP, 0600));
}

/* Every value starts with its key, which a get checks. */
static void operate(int number, int is_put) {
    char key[16], value[48];
    int key_bytes = sprintf(key, "name-%06d", number);
    if (is_put) sprintf(value, "%s-%020ld", key, random());
    if (use_lmdb) {
        MDB_txn *transaction;
        MDB_dbi table;
        MDB_val name = {key_bytes, key}, data = {32, value};
        check(mdb_txn_begin(environment, NULL, is_put ? 0 : MDB_RDONLY, &transaction));
        check(mdb_dbi_open(transaction, NULL, 0, &table));
        if (is_put) check(mdb_put(transaction, table, &name, &data, 0));
        else check(mdb_get(transaction, table, &name, &data));
        if (!is_put && memcmp(data.mv_data, key, key_bytes)) abort();
        check(mdb_txn_commit(transaction));
    } else if (is_put) {
        check(directory_put(&directory, key, value));
    } else {
        struct directory_entry entry;
        check(directory_get(&directory, key, &entry) != 1);
        if (memcmp(entry.value, key, key_bytes)) abort();
    }
}

static int await_children(void) {
    int failed = 0;
    for (int status; wait(&status) > 0;) failed |= status != 0;
    return failed;
}

static void write_for(long nanoseconds, int percent, int writers, struct tally *tally) {
    for (int number = 0; number < KEYS; number++) operate(number, 0);
    for (tally->ready++; tally->ready < writers;) usleep(100);
    long start = now(), operations = 0;
    for (; now() - start < nanoseconds; operations++) operate(random() % KEYS, random() % 100 < percent);
    tally->operations += operations;
    tally->elapsed += now() - start;
}

int main(int argc, char **argv) {
    int writers = argc - 4;
    if (writers < 1) return 2;
    use_lmdb = !strcmp(argv[1], "lmdb");
    if (fork() == 0) {
        open_store(argv[4]);
        for (int number = 0; number < KEYS; number++) operate(number, 1);
        exit(0);
    }
    if (await_children()) return 1;
    struct tally *tally = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    for (int writer = 0; writer < writers; writer++) {
        if (fork() != 0) continue;
        srandom(writer + 1);
        open_store(argv[4 + writer]);
        write_for(atol(argv[2]) * 1000000, atoi(argv[3]), writers, tally);
        exit(0);
    }
    if (await_children()) return 1;
    printf("%f\n", (double)tally->elapsed / writers / tally->operations);
    return 0;
}
