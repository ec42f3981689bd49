/* A client of an unmodified LMDB.
 *
 * Usage: lmdb DIRECTORY write|read|crash TRANSACTIONS
 *
 * Each transaction increments a counter and adds a record whose key is the new count. The reader checks every
 * snapshot until it sees TRANSACTIONS records. "crash" is killed in a write transaction. All roles print a
 * line once they have opened the database, and start after reading one. */

#include <lmdb.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define OK(call) check(call, #call)

static MDB_env *env;
static MDB_txn *txn;
static MDB_dbi dbi;

static void check(int error, const char *call) {
    if (error) {
        fprintf(stderr, "%s: %s\n", call, mdb_strerror(error));
        exit(1);
    }
}

static void begin(unsigned flags) {
    OK(mdb_txn_begin(env, NULL, flags, &txn));
    OK(mdb_dbi_open(txn, NULL, 0, &dbi));
}

static long get(long number) {
    MDB_val key = {sizeof number, &number}, data;
    long value = 0;
    int error = mdb_get(txn, dbi, &key, &data);
    if (error != MDB_NOTFOUND) {
        OK(error);
        memcpy(&value, data.mv_data, sizeof value);
    }
    return value;
}

static void put(long number, long value) {
    OK(mdb_put(txn, dbi, &(MDB_val){sizeof number, &number}, &(MDB_val){sizeof value, &value}, 0));
}

int main(int count, char **arguments) {
    OK(count != 4);
    const char *role = arguments[2];
    long transactions = atol(arguments[3]), counter = 0;
    OK(mdb_env_create(&env));
    OK(mdb_env_set_mapsize(env, 32 << 20));
    OK(mdb_env_open(env, arguments[1], 0, 0600));
    puts("open");
    fflush(stdout);
    OK(getchar() == EOF);
    if (strcmp(role, "read") == 0) {
        while (counter < transactions) {
            begin(MDB_RDONLY);
            counter = get(0);
            for (long number = 1; number <= counter + 1; number++)
                OK(get(number) != (number <= counter ? -number : 0));
            mdb_txn_abort(txn);
            usleep(1000);
        }
    } else {
        while (transactions-- > 0) {
            begin(0);
            counter = get(0) + 1;
            put(0, counter);
            put(counter, -counter);
            if (strcmp(role, "crash") == 0)
                raise(SIGKILL);
            OK(mdb_txn_commit(txn));
        }
    }
    mdb_env_close(env);
    printf("%ld\n", counter);
    return 0;
}
