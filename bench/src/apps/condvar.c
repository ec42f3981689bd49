/* The ranks take turns to increment a counter, and hand it over with a mutex and a condition variable, as the
 * message queues of Boost.Interprocess do. Each of the STEPS is two turns: a round trip, if there are two
 * ranks. SIZE is unused. */
#define USES_MUTEX
#include "app.h"

struct mailbox {
#if defined(USE_LIBSCIFS)
    scifs_cond_t changed;
#elif !defined(USE_FCNTL)
    pthread_cond_t changed;
#endif
    long turn;
};

#if defined(USE_LIBSCIFS)

static void initialize(void *data) { (void)data; }

static void await(struct mailbox *box) {
    require(!scifs_cond_wait(&box->changed, &header->mutex), "waiting");
}

static void announce(struct mailbox *box) { require(!scifs_cond_broadcast(&box->changed), "notifying"); }

#elif defined(USE_FCNTL)

/* File locks have no condition variables, so this build polls. */
static void initialize(void *data) { (void)data; }
static void await(struct mailbox *box) { (void)box, unlock(), usleep(50), lock(); }
static void announce(struct mailbox *box) { (void)box; }

#else

static void initialize(void *data) {
    pthread_condattr_t shared;
    pthread_condattr_init(&shared);
    pthread_condattr_setpshared(&shared, PTHREAD_PROCESS_SHARED);
    require(!(errno = pthread_cond_init(&((struct mailbox *)data)->changed, &shared)), "pthread_cond_init");
}

static void await(struct mailbox *box) {
    require(!(errno = pthread_cond_wait(&box->changed, &header->mutex)), "waiting");
}

static void announce(struct mailbox *box) {
    require(!(errno = pthread_cond_broadcast(&box->changed)), "notifying");
}

#endif

static size_t configure(void) {
    steps = steps ?: 2000;
    return sizeof(struct mailbox);
}

static void compute(void *data) {
    struct mailbox *box = data;
    for (long turn = rank; turn < 2 * steps; turn += ranks) {
        lock();
        while (box->turn != turn) await(box);
        box->turn++;
        announce(box);
        unlock();
    }
}

static uint64_t checksum(void *data) { return ((struct mailbox *)data)->turn; }
