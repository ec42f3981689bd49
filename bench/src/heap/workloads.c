/* The workloads that compare libscifs with glibc. Prints the nanoseconds per operation.
 *
 * Usage: workloads lock|tasks|tasks-apart|alloc|alloc-batch glibc|scifs COUNT PATH_ON_NODE_1
 * PATH_ON_NODE_2 */
#define _GNU_SOURCE
#include <errno.h>
#include <pthread.h>
#include <scifs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { TASK_NS = 25000, BATCH = 10000 };

struct shared {
    pthread_mutex_t glibc;
    scifs_mutex_t scifs;
    long near;
    _Alignas(4096) long apart;
    _Alignas(4096) _Atomic long ready, done;
};

static int use_scifs;

static long now(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec * 1000000000L + time.tv_nsec;
}

static void *must(void *result) {
    if (!result) { fprintf(stderr, "%s\n", scifs_strerror(errno)); exit(1); }
    return result;
}

static void lock(struct shared *s) {
    if (use_scifs ? scifs_mutex_lock(&s->scifs) : pthread_mutex_lock(&s->glibc)) must(NULL);
}

static void unlock(struct shared *s) {
    if (use_scifs ? scifs_mutex_unlock(&s->scifs) : pthread_mutex_unlock(&s->glibc)) must(NULL);
}

/* Returns the shared state: in the heap, or in anonymous shared memory, which is tmpfs. */
static struct shared *create(const char *path) {
    struct shared *s;
    if (use_scifs) return must(scifs_heap_zalloc(must(scifs_heap_open(path, 64 << 20)), sizeof *s));
    s = mmap(NULL, sizeof *s, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    pthread_mutexattr_t attributes;
    pthread_mutexattr_init(&attributes);
    pthread_mutexattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED);
    pthread_mutex_init(&s->glibc, &attributes);
    return s;
}

static void compute(long steps) {
    for (unsigned long value = 1; steps > 0; steps--) __asm__ volatile("imul %0, %0" : "+r"(value));
}

static long time_locks(struct shared *s, long count) {
    lock(s), unlock(s);
    long start = now(CLOCK_MONOTONIC);
    for (long round = 0; round < count; round++) lock(s), unlock(s);
    return now(CLOCK_MONOTONIC) - start;
}

/* Two processes take tasks from a counter, which is either next to the mutex or on another page. */
static long time_tasks(struct shared *s, long *next, long count, char **paths) {
    long start = now(CLOCK_THREAD_CPUTIME_ID), done = 0;
    compute(10000000);
    long steps = 10000000L * TASK_NS / (now(CLOCK_THREAD_CPUTIME_ID) - start);
    pid_t child = fork();
    if (child == 0 && use_scifs) {
        scifs_heap_t *heap = scifs_heap_open(paths[0], 0);
        scifs_heap_close(heap), scifs_heap_close(heap);
        must(scifs_heap_open(paths[1], 0));
    }
    lock(s), unlock(s);
    for (s->ready++; s->ready < 2;) usleep(100);
    for (start = now(CLOCK_MONOTONIC);; done++) {
        lock(s);
        long task = (*next)++;
        unlock(s);
        if (task >= count) break;
        compute(steps);
    }
    long elapsed = now(CLOCK_MONOTONIC) - start;
    s->done += done;
    if (child == 0) _exit(0);
    wait(NULL);
    if (s->done != count) { fprintf(stderr, "%ld of %ld tasks ran\n", (long)s->done, count); exit(1); }
    return elapsed;
}

/* Allocates `batch` objects of 16 to 128 bytes, writes to them and frees them, again and again. */
static long time_allocations(const char *path, long count, long batch) {
    static char *volatile objects[BATCH];
    scifs_heap_t *heap = use_scifs ? must(scifs_heap_open(path, 64 << 20)) : NULL;
    long start = 0;
    for (long done = -10 * BATCH; done < count; done += batch) {
        if (done == 0) start = now(CLOCK_MONOTONIC);
        for (long index = 0; index < batch; index++) {
            size_t size = 16 + ((done + index) & 7) * 16;
            *(objects[index] = must(heap ? scifs_heap_alloc(heap, size) : malloc(size))) = 1;
        }
        for (long index = 0; index < batch; index++) {
            if (heap) scifs_heap_free(heap, objects[index]);
            else free(objects[index]);
        }
    }
    return now(CLOCK_MONOTONIC) - start;
}

int main(int argc, char **argv) {
    if (argc != 6) return 2;
    use_scifs = !strcmp(argv[2], "scifs");
    long count = atol(argv[3]), elapsed;
    if (!strncmp(argv[1], "alloc", 5)) {
        elapsed = time_allocations(argv[4], count, argv[1][5] ? BATCH : 1);
    } else {
        struct shared *s = create(argv[4]);
        if (!strcmp(argv[1], "lock")) elapsed = time_locks(s, count);
        else elapsed = time_tasks(s, argv[1][5] ? &s->apart : &s->near, count, argv + 4);
    }
    printf("%f\n", (double)elapsed / count);
    return 0;
}
