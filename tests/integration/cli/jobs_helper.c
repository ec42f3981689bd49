/* A process for jobs.rs whose threads are nearly always in calls that wait for another process. */
#include <assert.h>
#include <fcntl.h>
#include <pthread.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

static void *spawn(void *unused) {
    for (;;) {
        if (vfork() == 0) usleep(50000), _exit(0);
        wait(NULL);
    }
    return unused;
}

static void *map_under_lock(void *unused) {
    int file = open("file", O_RDWR | O_CREAT, 0600);
    assert(ftruncate(file, 4096) == 0);
    for (;;) {
        assert(flock(file, LOCK_EX) == 0);
        void *page = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
        assert(msync(page, 4096, MS_SYNC) == 0 && munmap(page, 4096) == 0);
        assert(flock(file, LOCK_UN) == 0);
    }
    return unused;
}

int main(void) {
    pthread_t thread;
    for (int pair = 0; pair < 2; pair++) {
        pthread_create(&thread, NULL, spawn, NULL);
        pthread_create(&thread, NULL, map_under_lock, NULL);
    }
    return pthread_join(thread, NULL);
}
