/* The workloads that compare transactions with locks. Prints the nanoseconds per operation of all processes.
 *
 * Usage: workloads transfer|tree|durable baseline|transactions MILLISECONDS PATH_ON_EACH_NODE... */
#define _GNU_SOURCE
#include <errno.h>
#include <scifs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { KEYS = 1 << 14, LOOKUPS_PER_UPDATE = 99, NODES_MAX = 8, PAGE = 4096 };

struct node {
    struct node *children[2];
    uint64_t key, value;
};

struct shared {
    scifs_mutex_t mutex;
    uint64_t accounts[2];
    _Alignas(PAGE) scifs_rwlock_t rwlock;
    _Alignas(PAGE) struct node *root;
};

/* The processes report through ordinary shared memory, which does not disturb the nodes. */
struct result {
    long operations, updates, elapsed;
};

static scifs_heap_t *heap;
static struct shared *s;
static int use_transactions;
static uint64_t seed;
static long updates;

static long now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000000L + time.tv_nsec;
}

static void check(int failed) {
    if (failed) { fprintf(stderr, "%s\n", scifs_strerror(errno)); exit(1); }
}

static uint64_t below(uint64_t bound) {
    seed = seed * 6364136223846793005u + 1442695040888963407u;
    return (seed >> 33) % bound;
}

static int transfer_body(scifs_tx_t *tx, void *unused) {
    scifs_tx_store(tx, &s->accounts[0], scifs_tx_load(tx, &s->accounts[0]) - 1);
    scifs_tx_store(tx, &s->accounts[1], scifs_tx_load(tx, &s->accounts[1]) + 1);
    return (void)unused, 0;
}

static void transfer(void) {
    updates++;
    if (use_transactions) return check(scifs_tx_run(heap, transfer_body, NULL, 0));
    check(scifs_mutex_lock(&s->mutex));
    s->accounts[0]--;
    s->accounts[1]++;
    check(scifs_mutex_unlock(&s->mutex));
}

static int increment_body(scifs_tx_t *tx, void *unused) {
    scifs_tx_store(tx, &s->accounts[1], scifs_tx_load(tx, &s->accounts[1]) + 1);
    return (void)unused, 0;
}

static void durable(void) {
    updates++;
    if (use_transactions) return check(scifs_tx_run(heap, increment_body, NULL, SCIFS_TX_DURABLE));
    s->accounts[1]++;
    check(msync(s, PAGE, MS_SYNC));
}

struct query {
    uint64_t key, value;
    int is_update;
};

static int query_body(scifs_tx_t *tx, void *argument) {
    struct query *query = argument;
    struct node *node = scifs_tx_load_pointer(tx, &s->root);
    for (uint64_t key; (key = scifs_tx_load(tx, &node->key)) != query->key;) {
        node = scifs_tx_load_pointer(tx, &node->children[query->key > key]);
    }
    query->value = scifs_tx_load(tx, &node->value);
    if (query->is_update) scifs_tx_store(tx, &node->value, query->value + 1);
    return 0;
}

static void tree(void) {
    static volatile uint64_t found;
    struct query query = {.key = below(KEYS)};
    query.is_update = below(LOOKUPS_PER_UPDATE + 1) == 0;
    updates += query.is_update;
    if (use_transactions) return check(scifs_tx_run(heap, query_body, &query, 0));
    check(query.is_update ? scifs_rwlock_wrlock(&s->rwlock) : scifs_rwlock_rdlock(&s->rwlock));
    struct node *node = s->root;
    while (node->key != query.key) node = node->children[query.key > node->key];
    found = node->value;
    if (query.is_update) node->value = found + 1;
    check(scifs_rwlock_unlock(&s->rwlock));
}

static struct node *build(uint64_t first, uint64_t end) {
    if (first == end) return NULL;
    struct node *node = scifs_heap_zalloc(heap, sizeof *node);
    check(!node);
    node->key = (first + end) / 2;
    node->children[0] = build(first, node->key);
    node->children[1] = build(node->key + 1, end);
    return node;
}

static long sum(const struct node *node) {
    return node ? node->value + sum(node->children[0]) + sum(node->children[1]) : 0;
}

static void measure(void (*operation)(void), long nanoseconds, int nodes, struct result *result) {
    /* Reading the clock would take longer than some operations. */
    int batch = operation == durable ? 1 : 64;
    check(scifs_barrier("open", nodes) < 0);
    if (sum(s->root) < 0) abort();
    operation();
    check(scifs_barrier("warm", nodes) < 0);
    long start = now(), operations = 0;
    for (; now() - start < nanoseconds; operations += batch) {
        for (int index = 0; index < batch; index++) operation();
    }
    *result = (struct result){operations, updates, now() - start};
}

int main(int argc, char **argv) {
    int nodes = argc - 4;
    if (nodes < 1 || nodes > NODES_MAX) return 2;
    void (*operation)(void) = transfer;
    if (!strcmp(argv[1], "tree")) operation = tree;
    if (!strcmp(argv[1], "durable")) operation = durable;
    if (operation != tree) nodes = 1;
    use_transactions = !strcmp(argv[2], "transactions");
    check(!(heap = scifs_heap_open(argv[4], 64 << 20)) || !(s = scifs_heap_zalloc(heap, sizeof *s)));
    if (operation == tree) s->root = build(0, KEYS);
    scifs_heap_close(heap);

    struct result *results = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    for (int node = 0; node < nodes; node++) {
        if (fork() != 0) continue;
        seed = node;
        check(!scifs_heap_open(argv[4 + node], 0));
        measure(operation, atol(argv[3]) * 1000000, nodes, &results[node]);
        exit(0);
    }
    for (int status; wait(&status) > 0;) {
        if (status != 0) return 1;
    }
    struct result total = {0};
    for (int node = 0; node < nodes; node++) {
        total.operations += results[node].operations;
        total.updates += results[node].updates;
        if (results[node].elapsed > total.elapsed) total.elapsed = results[node].elapsed;
    }
    check(!scifs_heap_open(argv[4], 0));
    if (sum(s->root) + (long)s->accounts[1] != total.updates) {
        fputs("updates were lost\n", stderr);
        return 1;
    }
    printf("%f\n", (double)total.elapsed / total.operations);
    return 0;
}
