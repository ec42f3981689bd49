/* The test driver for messages. It reads one request per line and prints a line, which is "error ERRNO
 * MESSAGE" after a failure. Ranges are offsets in its mapped file, or in an object of its heap. */
#define _GNU_SOURCE
#include <errno.h>
#include <scifs.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

static char *base, word[4096];
static scifs_heap_t *heap;
static scifs_subscription_t *subscription;
static long offset, length, number;

static void respond(long result) {
    if (result < 0) printf("error %d %s\n", errno, scifs_strerror(errno));
    else printf("%ld\n", result);
}

static void ignore(int signal) { (void)signal; }

/* Leaves a child that has all descriptors of this process, until the test closes its input. */
static void die(void *is_forking) {
    if (is_forking && fork() == 0) {
        while (getchar() != EOF) {}
        _exit(0);
    }
    raise(SIGKILL);
}

static int body(scifs_tx_t *tx, void *unused) {
    scifs_tx_store(tx, (uint64_t *)(base + offset), number);
    if (!strcmp(word, "die") || !strcmp(word, "fork")) {
        scifs_tx_on_commit(tx, die, *word == 'f' ? word : NULL);
    }
    scifs_tx_send(tx, base + offset, length, word, strlen(word), SCIFS_TO_ALL);
    return (void)unused, !strcmp(word, "abort");
}

static void receive(long timeout_ms) {
    struct scifs_message message;
    if (scifs_receive(subscription, &message, timeout_ms * 1000000) != 0) return respond(-1);
    if (message.is_gap) return (void)puts("gap");
    char *address = message.address;
    printf("%.16s from %d at %td+%zu holds %ld\n", message.data, message.node, address - base, message.length,
           *(long *)address);
}

static long await_readable(long timeout_ms) {
    int poller = epoll_create1(0);
    struct epoll_event event = {.events = EPOLLIN | EPOLLOUT};
    if (epoll_ctl(poller, EPOLL_CTL_ADD, scifs_subscription_fd(subscription), &event) != 0) return -1;
    /* Linux fails epoll_wait when the process is stopped, as it is while its node has no lease. */
    int count;
    do {
        count = epoll_wait(poller, &event, 1, timeout_ms);
    } while (count < 0 && errno == EINTR);
    close(poller);
    return count;
}

/* Returns the number of subscriptions that are possible. */
static long exhaust(void) {
    static scifs_subscription_t *all[1000];
    long count = 0;
    while (count < 1000 && (all[count] = scifs_subscribe(base, 1))) count++;
    respond(-1);
    for (long index = 0; index < count; index++) scifs_unsubscribe(all[index]);
    return count;
}

int main(void) {
    char line[8192], name[32];
    setvbuf(stdout, NULL, _IOLBF, 0);
    sigaction(SIGUSR1, &(struct sigaction){.sa_handler = ignore}, NULL);
    while (fgets(line, sizeof line, stdin)) {
        offset = length = number = 0;
        sscanf(line, "%31s %4095s %ld %ld %ld", name, word, &offset, &length, &number);
        if (!strcmp(name, "map")) {
            respond((base = scifs_map(word, offset)) ? scifs_node_id() : -1);
        } else if (!strcmp(name, "heap")) {
            heap = scifs_heap_open(word, 8 << 20);
            if (heap) scifs_heap_bind_new(heap, "x", scifs_heap_zalloc(heap, 64));
            respond(heap && (base = scifs_heap_lookup(heap, "x")) ? 0 : -1);
        } else if (!strcmp(name, "subscribe")) {
            respond((subscription = scifs_subscribe(base + offset, length)) ? 0 : -1);
        } else if (!strcmp(name, "all") || !strcmp(name, "one")) {
            if (number) *(long *)(base + offset) = number;
            int to = *name == 'a' ? SCIFS_TO_ALL : SCIFS_TO_ONE;
            respond(scifs_send(base + offset, length, word, strlen(word), to));
        } else if (!strcmp(name, "transact")) {
            respond(scifs_tx_run(heap, body, NULL, 0));
        } else if (!strcmp(name, "receive")) {
            receive(atol(word));
        } else if (!strcmp(name, "poll")) {
            respond(await_readable(atol(word)));
        } else if (!strcmp(name, "exhaust")) {
            respond(exhaust());
        } else if (!strcmp(name, "where")) {
            respond(scifs_where(base + offset, length));
        } else {
            return 2;
        }
    }
    return 0;
}
