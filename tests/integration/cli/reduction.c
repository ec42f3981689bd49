/* In each round, every process stores its part of one page, and checks all parts after a barrier.
 *
 * Usage: scifs exec -- reduction ROUNDS plain|locking FILE...
 *
 * Each FILE is the same file through the mount of one process. With "locking", the processes also count under a
 * mutex, which a slow one has to get from those that are already at the barrier. */
#include <assert.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdalign.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

struct shared {
    pthread_barrier_t barrier;
    alignas(4096) pthread_mutex_t mutex;
    alignas(4096) long count;
    long parts[64];
};

static struct shared *map(const char *path) {
    struct shared *shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, open(path, O_RDWR), 0);
    assert(shared != MAP_FAILED);
    return shared;
}

static void create(const char *path, int ranks) {
    assert(ftruncate(creat(path, 0600), sizeof(struct shared)) == 0);
    struct shared *shared = map(path);
    pthread_barrierattr_t barrier;
    pthread_barrierattr_init(&barrier);
    pthread_barrierattr_setpshared(&barrier, PTHREAD_PROCESS_SHARED);
    assert(pthread_barrier_init(&shared->barrier, &barrier, ranks) == 0);
    pthread_mutexattr_t mutex;
    pthread_mutexattr_init(&mutex);
    pthread_mutexattr_setpshared(&mutex, PTHREAD_PROCESS_SHARED);
    assert(pthread_mutex_init(&shared->mutex, &mutex) == 0);
    assert(munmap(shared, sizeof *shared) == 0);
}

static void work(struct shared *shared, int rank, int ranks, long rounds, int is_locking) {
    for (long round = 1; round <= rounds; round++) {
        if (is_locking) {
            assert(pthread_mutex_lock(&shared->mutex) == 0);
            shared->count++;
            assert(pthread_mutex_unlock(&shared->mutex) == 0);
        }
        shared->parts[rank] = round * ranks + rank;
        pthread_barrier_wait(&shared->barrier);
        for (int other = 0; other < ranks; other++) assert(shared->parts[other] == round * ranks + other);
        assert(shared->count == is_locking * round * ranks);
        pthread_barrier_wait(&shared->barrier);
    }
}

int main(int argc, char **argv) {
    int ranks = argc - 3;
    assert(ranks > 0);
    create(argv[3], ranks);
    for (int rank = 0; rank < ranks; rank++) {
        if (fork() == 0) {
            work(map(argv[3 + rank]), rank, ranks, atol(argv[1]), strcmp(argv[2], "locking") == 0);
            return 0;
        }
    }
    for (int status; ranks > 0; ranks--) assert(wait(&status) > 0 && status == 0);
    return 0;
}
