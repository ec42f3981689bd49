/* The test driver for transactions. It reads one request per line and prints a number, or "error ERRNO
 * MESSAGE". The requests "work" and "history" print a line for each commit first. */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <scifs.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

enum { ACCOUNTS = 10000, BALANCE = 1000, WORKERS = 8, REGISTERS = 6, HEAP_BYTES = 64 << 20 };

struct bank {
    uint64_t accounts[ACCOUNTS];
    /* Each worker has an object that holds its number of commits, and replaces it in each. */
    uint64_t *receipts[WORKERS];
    uint64_t registers[REGISTERS];
};

static scifs_heap_t *heap;
static struct bank *bank;
static char path[4096];
static long first, second, attempts;

static void respond(int failed, long value) {
    if (failed) printf("error %d %s\n", errno, scifs_strerror(errno));
    else printf("%ld\n", value);
}

static void run(int (*body)(scifs_tx_t *, void *), int flags) {
    long result = 0;
    int status = scifs_tx_run(heap, body, &result, flags);
    respond(status == -1, status ? status : result);
}

static int open_bank(void) {
    if (heap) scifs_heap_close(heap);
    heap = scifs_heap_open(path, HEAP_BYTES);
    bank = heap ? scifs_heap_lookup(heap, "bank") : NULL;
    return bank || (heap && errno == ENOENT) ? 0 : -1;
}

static int fill(scifs_tx_t *tx, void *unused) {
    for (int index = 0; index < ACCOUNTS; index++) scifs_tx_store(tx, &bank->accounts[index], BALANCE);
    return (void)unused, 0;
}

/* Even an attempt that is about to be restarted must find the total. */
static int audit(scifs_tx_t *tx, void *result) {
    uint64_t total = 0;
    for (int index = 0; index < ACCOUNTS; index++) total += scifs_tx_load(tx, &bank->accounts[index]);
    if (total != ACCOUNTS * BALANCE) { printf("error 0 the total is %ld\n", (long)total); exit(1); }
    *(long *)result = total;
    return 0;
}

static int count_commits(scifs_tx_t *tx, void *result) {
    uint64_t *receipt = scifs_tx_load_pointer(tx, &bank->receipts[first]);
    *(long *)result = receipt ? scifs_tx_load(tx, receipt) : 0;
    return 0;
}

static int move(scifs_tx_t *tx, void *unused) {
    uint64_t *from = &bank->accounts[random() % ACCOUNTS], *to = &bank->accounts[random() % ACCOUNTS];
    uint64_t amount = random() % 100;
    scifs_tx_store(tx, to, scifs_tx_load(tx, to) + amount);
    uint64_t balance = scifs_tx_load(tx, from);
    scifs_tx_store(tx, from, balance - amount);
    return (void)unused, balance < amount;
}

static int transfer(scifs_tx_t *tx, void *result) {
    /* Some logs do not fit into the page of the lock. */
    for (int moves = random() % 16 ? 4 : 200; moves > 0; moves--) scifs_tx_run(heap, move, NULL, 0);
    count_commits(tx, result);
    long commits = ++*(long *)result;
    uint64_t *receipt = scifs_tx_alloc(tx, sizeof *receipt);
    scifs_tx_store(tx, receipt, commits);
    scifs_tx_free(tx, scifs_tx_load_pointer(tx, &bank->receipts[first]));
    scifs_tx_store_pointer(tx, &bank->receipts[first], receipt);
    return 0;
}

static int transfer_and_report(scifs_tx_t *tx, void *result) {
    transfer(tx, result);
    scifs_tx_printf(tx, "%ld\n", *(long *)result);
    return 0;
}

/* Transfers until the process is killed. After a rollback, it opens the heap again. */
static void work(int flags) {
    for (long round = 1, result;; round++) {
        int status = round % 64 ? scifs_tx_run(heap, transfer_and_report, &result, flags)
                                : scifs_tx_run(heap, audit, &result, 0);
        while (status != 0 && errno == EIO) status = open_bank();
        if (status != 0) return respond(1, 0);
    }
}

/* Reads three registers, and overwrites some of them with the ID of the transaction. */
static int record(scifs_tx_t *tx, void *argument) {
    long id = *(long *)argument;
    attempts++;
    scifs_tx_printf(tx, "%ld", id);
    for (int index = random() % REGISTERS, left = 3; left > 0; left--, index = (index + 1) % REGISTERS) {
        int writes = random() % 3 == 0;
        scifs_tx_printf(tx, " %d:%ld:%d", index, (long)scifs_tx_load(tx, &bank->registers[index]), writes);
        if (writes) scifs_tx_store(tx, &bank->registers[index], id);
        if (random() % 4 == 0) usleep(200);
    }
    scifs_tx_printf(tx, "\n");
    return 0;
}

static void history(long first_id, long count) {
    if (scifs_barrier("history", 3) < 0) return respond(1, 0);
    for (long id = first_id; id < first_id + count; id++) {
        if (scifs_tx_run(heap, record, &id, 0) != 0) return respond(1, 0);
    }
    respond(0, attempts - count);
}

static void *audit_without_system_calls(void *result) {
    long total;
    scifs_tx_run(heap, count_commits, &total, 0);
    prctl(PR_SET_SECCOMP, SECCOMP_MODE_STRICT);
    for (int round = 0; round < 1000; round++) {
        *(long *)result += !scifs_tx_run(heap, count_commits, &total, 0);
    }
    syscall(SYS_exit, 0);
    return NULL;
}

static int await_register(scifs_tx_t *tx, void *result) {
    if (!(*(long *)result = scifs_tx_load(tx, &bank->registers[0]))) scifs_tx_retry(tx);
    return 0;
}

static int set_register(scifs_tx_t *tx, void *unused) {
    scifs_tx_store(tx, &bank->registers[0], first);
    return (void)unused, second;
}

/* Each misuse follows a store that would change the total, and output. */
static int misuse(scifs_tx_t *tx, void *argument) {
    const char *kind = argument;
    static uint64_t outside;
    scifs_tx_store(tx, &bank->accounts[0], 1 << 30);
    scifs_tx_printf(tx, "a failed transaction has printed\n");
    if (!strcmp(kind, "outside")) scifs_tx_store(tx, &outside, 1);
    if (!strcmp(kind, "nested-outside")) scifs_tx_run(heap, misuse, "outside", 0);
    if (!strcmp(kind, "free")) scifs_tx_free(tx, &bank->accounts[2]);
    if (!strcmp(kind, "oversized")) {
        uint64_t *array = scifs_tx_alloc(tx, 9 << 20);
        for (int index = 0; index < 9 << 17; index++) scifs_tx_store(tx, &array[index], 1);
    }
    if (kind[0] == '/') return scifs_tx_run(scifs_heap_open(kind, 1 << 20), fill, NULL, 0);
    printf("the body has continued\n");
    return 0;
}

static void transfer_at_exit(void) {
    run(transfer, 0);
}

/* Runs a transaction in a child, and then in an exit handler. */
static int abandon(scifs_tx_t *tx, void *unused) {
    scifs_tx_store(tx, &bank->accounts[0], 1 << 30);
    if (fork() == 0) {
        run(transfer, 0);
        return 0;
    }
    wait(NULL);
    atexit(transfer_at_exit);
    exit(unused != NULL);
}

static void *close_later(void *handle) {
    usleep(200000);
    scifs_heap_close(handle);
    return NULL;
}

int main(void) {
    char line[4200], name[32], word[4096];
    setvbuf(stdout, NULL, _IOLBF, 0);
    srandom(getpid());
    while (fgets(line, sizeof line, stdin)) {
        first = second = 0;
        sscanf(line, "%31s %4095s", name, word);
        sscanf(line, "%*s %ld %ld", &first, &second);
        if (!strcmp(name, "open")) {
            strcpy(path, word);
            respond(open_bank(), 0);
        } else if (!strcmp(name, "create")) {
            bank = scifs_heap_zalloc(heap, sizeof *bank);
            scifs_heap_bind(heap, "bank", bank);
            run(fill, first);
        } else if (!strcmp(name, "quiet")) {
            struct scifs_stats before, after;
            pthread_t thread;
            long count = 0;
            scifs_stats(&before);
            pthread_create(&thread, NULL, audit_without_system_calls, &count);
            pthread_join(thread, NULL);
            scifs_stats(&after);
            printf("%ld %ld\n", count, (long)(after.faults - before.faults));
        } else if (!strcmp(name, "hold")) {
            respond(scifs_heap_open(path, 0) == NULL, 0);
        } else if (!strcmp(name, "release")) {
            pthread_t thread;
            respond(pthread_create(&thread, NULL, close_later, heap), 0);
        } else if (!strcmp(name, "abandon")) {
            respond(scifs_tx_run(heap, abandon, NULL, 0) == -1, 0);
            _exit(0);
        } else if (!strcmp(name, "watch")) {
            long total;
            while (scifs_tx_run(heap, audit, &total, 0) == 0) usleep(1000);
            respond(1, 0);
        }
        else if (!strcmp(name, "audit")) run(audit, 0);
        else if (!strcmp(name, "commits")) run(count_commits, 0);
        else if (!strcmp(name, "transfer")) run(transfer, second);
        else if (!strcmp(name, "await")) run(await_register, 0);
        else if (!strcmp(name, "set")) run(set_register, 0);
        else if (!strcmp(name, "work")) work(second);
        else if (!strcmp(name, "history")) history(first, second);
        else if (!strcmp(name, "misuse")) respond(scifs_tx_run(heap, misuse, word, 0) == -1, 0);
        else if (!strcmp(name, "peek")) respond(0, *(volatile uint64_t *)bank->accounts);
        else return 2;
    }
    return 0;
}
