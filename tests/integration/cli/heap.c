/* The test driver for the heap and the synchronization objects of scifs.h. It reads one request per line and
 * prints one response: a number, or "error ERRNO MESSAGE". */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <scifs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

struct shared {
    scifs_mutex_t mutex;
    scifs_cond_t cond;
    scifs_rwlock_t rwlock;
    volatile long first, second, items, stop;
};

static scifs_heap_t *heap;
static long rounds;

static void respond(int failed, long value) {
    if (failed) printf("error %d %s\n", errno, scifs_strerror(errno));
    else printf("%ld\n", value);
}

static void pointer(void *result) { respond(!result, (long)result); }
static void status(int result) { respond(result != 0, 0); }

static void must(int error) {
    if (error) { respond(1, 0); exit(1); }
}

/* Updates two counters under each kind of lock. The pause between them invites a race. */
static void *count(void *argument) {
    struct shared *s = argument;
    for (long round = 0; round < rounds; round++) {
        must(scifs_mutex_lock(&s->mutex));
        long first = s->first;
        if (round % 16 == 0) usleep(50);
        s->first = first + 1;
        must(scifs_mutex_unlock(&s->mutex));

        must(round % 4 ? scifs_rwlock_rdlock(&s->rwlock) : scifs_rwlock_wrlock(&s->rwlock));
        long second = s->second;
        if (round % 16 < 2) usleep(50);
        if (s->second != second) abort();
        if (round % 4 == 0) s->second = second + 1;
        must(scifs_rwlock_unlock(&s->rwlock));
    }
    return NULL;
}

static void *lock_and_exit(void *s) { return (void *)(long)scifs_mutex_lock(&((struct shared *)s)->mutex); }

/* Relocks and allocates under a seccomp filter that kills the process at any system call but exit. */
static int without_system_calls(struct shared *s) {
    for (int round = 0; round < 1000; round++) {
        if (round == 1 && prctl(PR_SET_SECCOMP, SECCOMP_MODE_STRICT)) return 1;
        if (scifs_mutex_lock(&s->mutex) || scifs_cond_signal(&s->cond) || scifs_mutex_unlock(&s->mutex)) return 2;
        if (scifs_rwlock_rdlock(&s->rwlock) || scifs_rwlock_unlock(&s->rwlock)) return 3;
        if (scifs_rwlock_wrlock(&s->rwlock) || scifs_rwlock_unlock(&s->rwlock)) return 4;
        if (scifs_heap_free(heap, scifs_heap_alloc(heap, 64))) return 5;
    }
    return 0;
}

/* Allocates objects that each point to the previous one, and returns the last. */
static void *chain(long count, long size) {
    void **last = NULL;
    for (void **next; count-- > 0 && (next = scifs_heap_alloc(heap, size)); last = next) *next = last;
    return last;
}

static long free_chain(void **last) {
    long count = 0;
    for (void **next; last; last = next, count++) {
        next = *last;
        must(scifs_heap_free(heap, last));
    }
    return count;
}

static long in_child(const char *what, struct shared *s) {
    int result;
    if (fork() == 0) {
        if (!strcmp(what, "strict")) syscall(SYS_exit, without_system_calls(s));
        if (!strcmp(what, "unlock")) _exit(scifs_mutex_unlock(&s->mutex));
        if (!strcmp(what, "lock")) _exit(scifs_mutex_lock(&s->mutex));
        _exit(scifs_heap_bind(heap, what, chain(100, 64)) ? errno : 0);
    }
    wait(&result);
    return WIFEXITED(result) ? WEXITSTATUS(result) : -WTERMSIG(result);
}

int main(void) {
    char line[8192], verb[32], text[4200];
    setlinebuf(stdout);
    while (fgets(line, sizeof line, stdin)) {
        long b = 0;
        *text = 0;
        sscanf(line, "%31s %4199s %ld", verb, text, &b);
        long a = strtol(text, NULL, 0);
        struct shared *s = (struct shared *)a;
        pthread_t threads[2];
#define ON(name) if (!strcmp(verb, name))
        ON("open") pointer(heap = scifs_heap_open(text, b));
        ON("close") status(scifs_heap_close(heap));
        ON("unmap") status(scifs_unmap(heap));
        ON("trim") status(scifs_heap_trim(heap));
        ON("alloc") pointer(scifs_heap_zalloc(heap, a));
        ON("free") status(scifs_heap_free(heap, s));
        ON("free_local") status(scifs_heap_free(heap, line));
        ON("bind") status(scifs_heap_bind(heap, text, (void *)b));
        ON("bind_new") status(scifs_heap_bind_new(heap, text, (void *)b));
        ON("lookup") pointer(scifs_heap_lookup(heap, text));
        ON("chain") pointer(chain(a, b));
        ON("free_chain") respond(0, free_chain((void **)a));
        ON("child") respond(0, in_child(text, (struct shared *)b));
        ON("smash") pointer(memset(s, 0x5a, b));
        ON("close_all") { closefrom(3); status(0); }
        ON("lock") status(scifs_mutex_lock(&s->mutex));
        ON("trylock") status(scifs_mutex_trylock(&s->mutex));
        ON("timedlock") status(scifs_mutex_timedlock(&s->mutex, b));
        ON("unlock") status(scifs_mutex_unlock(&s->mutex));
        ON("lock_local") status(scifs_mutex_lock(&(scifs_mutex_t)SCIFS_MUTEX_INITIALIZER));
        ON("timedwait") status(scifs_cond_timedwait(&s->cond, &s->mutex, b));
        ON("rdlock") status(scifs_rwlock_timedrdlock(&s->rwlock, b));
        ON("wrlock") status(scifs_rwlock_timedwrlock(&s->rwlock, b));
        ON("rwunlock") status(scifs_rwlock_unlock(&s->rwlock));
        ON("counters") printf("%ld %ld\n", s->first, s->second);
        ON("thread_lock") status(pthread_create(threads, NULL, lock_and_exit, s) || pthread_join(*threads, NULL));
        ON("count") {
            rounds = b;
            for (int index = 0; index < 2; index++) pthread_create(threads + index, NULL, count, s);
            status(pthread_join(threads[0], NULL) || pthread_join(threads[1], NULL));
        }
        /* Passes b items through a buffer of one. */
        for (long wanted = !strcmp(verb, "consume"); (wanted || !strcmp(verb, "produce")) && b > 0;) {
            must(scifs_mutex_lock(&s->mutex));
            while (s->items != wanted) must(scifs_cond_wait(&s->cond, &s->mutex));
            s->items = !wanted;
            must(scifs_mutex_unlock(&s->mutex) || scifs_cond_broadcast(&s->cond));
            if (--b == 0) status(0);
        }
        /* Holds the mutex nearly all the time, until another process has had it b times. */
        ON("hog") {
            for (must(scifs_mutex_lock(&s->mutex)), status(0); s->stop < b; must(scifs_mutex_lock(&s->mutex))) {
                usleep(3000);
                must(scifs_mutex_unlock(&s->mutex));
            }
            status(scifs_mutex_unlock(&s->mutex));
        }
        ON("visit") {
            must(scifs_mutex_lock(&s->mutex));
            s->stop++;
            status(scifs_mutex_unlock(&s->mutex));
        }
    }
    return 0;
}
