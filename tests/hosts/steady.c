/* Programs that keep checking their own results while hosts fall silent, leave or fail. Each prints "ready" once it
 * uses the other hosts, and most run until their standard input ends.
 *
 *   steady processes HOST...  has a computing and a sleeping child on each host, under --distribute remote
 *   steady threads N          has N further threads that share a counter, under --distribute always
 *   steady sleepers N         has N threads that stay asleep on other hosts, under --distribute always
 *   steady memory MIB         keeps rewriting so much memory */
#include "../../spread/tests/scenario.h"

#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdatomic.h>
#include <stdint.h>
#include <sys/utsname.h>

enum { CHILDREN_MAX = 8, THREADS_MAX = 8 };

/* Returns the host on which the thread is running. */
static struct utsname where(void) {
    struct utsname host;
    do {
        /* The local kernel does not wait for a page that is elsewhere. */
        memset(&host, 0, sizeof host);
    } while (call_locally(SYS_uname, (long)&host, 0) != 0);
    return host;
}

static bool has_input_ended(int timeout_ms) { return poll(&(struct pollfd){.events = POLLIN}, 1, timeout_ms) > 0; }

static void say(const char *line) { CHECK(puts(line) >= 0 && fflush(stdout) == 0); }

struct table {
    uint64_t *words, count, round;
};

static struct table new_table(size_t bytes) {
    struct table table = {malloc(bytes), bytes / sizeof *table.words, 0};
    for (uint64_t index = 0; index < table.count; index++) table.words[index] = index * index;
    return table;
}

static void check_and_rewrite(struct table *table) {
    for (uint64_t index = 0; index < table->count; index++) CHECK(table->words[index]++ == index * index + table->round);
    table->round++;
}

struct child {
    pid_t pid;
    const char *kind, *host;
};

/* Tells the parent whether the child has moved to its host. It continues only there. */
static void live_as_child(struct child child, int report) {
    await_departure();
    struct table table = new_table(MIB);
    bool has_arrived = strcmp(where().nodename, child.host) == 0;
    CHECK(write(report, &has_arrived, 1) == 1);
    if (!has_arrived) return;
    while (!has_input_ended(strcmp(child.kind, "sleeping") == 0 ? -1 : 5)) check_and_rewrite(&table);
    check_and_rewrite(&table);
    printf("%s on %s: ends %s\n", child.kind, child.host, strcmp(where().nodename, child.host) ? "elsewhere" : "there");
}

static struct child start_on(const char *kind, const char *host) {
    for (int ends[2]; pipe(ends) == 0;) {
        struct child child = {fork(), kind, host};
        CHECK(child.pid >= 0);
        if (child.pid == 0) {
            live_as_child(child, ends[1]);
            exit(0);
        }
        bool has_arrived;
        CHECK(close(ends[1]) == 0 && read(ends[0], &has_arrived, 1) == 1 && close(ends[0]) == 0);
        if (has_arrived) return child;
        CHECK(wait_for_child(child.pid) == 0);
        /* The host depends on the PID, so the next child must not always be an even number further. */
        if (rand() % 2 == 0) CHECK(wait_for_child(start_child(compute_briefly)) == 0);
    }
    abort();
}

static void run_processes(char **hosts) {
    struct child children[CHILDREN_MAX];
    int count = 0, status;
    stay_on_rank_0();
    for (; *hosts; hosts++) {
        children[count++] = start_on("computing", *hosts);
        children[count++] = start_on("sleeping", *hosts);
    }
    say("ready");
    for (pid_t pid; (pid = wait(&status)) > 0;) {
        struct child *child = children;
        while (child->pid != pid) child++;
        if (status != 0) printf("%s on %s: status %d\n", child->kind, child->host, status);
        fflush(stdout);
    }
    /* New processes still find a host. */
    CHECK(count == 2 || wait_for_child(start_child(await_departure)) == 0);
}

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pthread_barrier_t start;
static long counter;
static atomic_bool is_over;

static void *count_along(void *) {
    long own = 0;
    await_departure();
    pthread_barrier_wait(&start);
    for (; !is_over; own++) {
        pthread_mutex_lock(&mutex);
        counter++;
        pthread_mutex_unlock(&mutex);
        compute_briefly();
        usleep(2000);
    }
    return (void *)own;
}

static void *do_nothing(void *) { return NULL; }

static void run_threads(int count) {
    pthread_t threads[THREADS_MAX];
    CHECK(pthread_barrier_init(&start, NULL, count + 1) == 0);
    for (int index = 0; index < count; index++) CHECK(pthread_create(&threads[index], NULL, count_along, NULL) == 0);
    pthread_barrier_wait(&start);
    say("ready");
    while (!has_input_ended(-1)) {}
    /* Some of these are meant for a host that may be gone. */
    for (int index = count; index < THREADS_MAX; index++) {
        CHECK(pthread_create(&threads[index], NULL, do_nothing, NULL) == 0);
    }
    is_over = true;
    long total = 0;
    for (int index = 0; index < THREADS_MAX; index++) {
        void *own;
        CHECK(pthread_join(threads[index], &own) == 0);
        total += (long)own;
    }
    CHECK(total == counter);
}

static atomic_int sleepers;

/* A thread that makes system calls is on rank 0 at times, and then survives the loss of its host. */
static void *sleep_remotely(void *) {
    sem_t never;
    CHECK(sem_init(&never, 0, 0) == 0);
    await_departure();
    sleepers++;
    for (;;) sem_wait(&never);
    return NULL;
}

static void run_sleepers(int count) {
    pthread_t thread;
    for (int index = 0; index < count; index++) CHECK(pthread_create(&thread, NULL, sleep_remotely, NULL) == 0);
    while (sleepers < count) usleep(1000);
    say("ready");
    for (;;) pause();
}

static void run_memory(size_t mebibytes) {
    stay_on_rank_0();
    struct table table = new_table(mebibytes * MIB);
    say("ready");
    while (!has_input_ended(200)) check_and_rewrite(&table);
    check_and_rewrite(&table);
}

int main(int, char **argv) {
    if (strcmp(argv[1], "processes") == 0) run_processes(argv + 2);
    if (strcmp(argv[1], "threads") == 0) run_threads(atoi(argv[2]));
    if (strcmp(argv[1], "sleepers") == 0) run_sleepers(atoi(argv[2]));
    if (strcmp(argv[1], "memory") == 0) run_memory(atoi(argv[2]));
    say("right");
}
