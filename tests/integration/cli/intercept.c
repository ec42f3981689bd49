/* Scenarios for the interceptor that a delegate cannot express. Each exits with 0 if all is well.
 * Usage: intercept SCENARIO FILE OTHER, where OTHER is the same file on another node. */
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <sys/xattr.h>
#include <unistd.h>

#define PAGE 4096

static char **arguments;

static char *map(void *address, int protection, int file) {
    char *at = mmap(address, PAGE, protection, MAP_SHARED, file, 0);
    assert(at != MAP_FAILED);
    return at;
}

static char read_elsewhere(void) {
    char byte;
    int file = open(arguments[3], O_RDONLY);
    assert(pread(file, &byte, 1, 0) == 1);
    close(file);
    return byte;
}

/* A mapping at the file's own address keeps the flock, and munmap releases both it and the lazy stores. */
static void own_address(void) {
    char text[32] = "";
    assert(getxattr(arguments[2], "user.scifs.address", text, sizeof text - 1) > 0);
    char *address = (char *)strtoull(text, NULL, 0);
    for (char round = 1; round < 10; round++) {
        int file = open(arguments[2], O_RDWR), rival = open(arguments[3], O_RDONLY);
        assert(flock(file, LOCK_EX) == 0);
        assert(map(address, PROT_READ | PROT_WRITE, file) == address);
        close(file);
        read_elsewhere();
        *address = round;
        assert(flock(rival, LOCK_EX | LOCK_NB) < 0);
        assert(munmap(address, PAGE) == 0);
        assert(read_elsewhere() == round);
        assert(flock(rival, LOCK_EX) == 0);
        close(rival);
    }
}

static void not_dumpable(void) {
    char *at = map(NULL, PROT_READ | PROT_WRITE, open(arguments[2], O_RDWR));
    assert(prctl(PR_SET_DUMPABLE, 0) == 0);
    for (char round = 11; round < 20; round++) {
        *at = round;
        assert(msync(at, PAGE, MS_SYNC) == 0);
        assert(read_elsewhere() == round);
    }
    assert(madvise(at, PAGE, MADV_REMOVE) < 0 && errno == EOPNOTSUPP);
}

static void *execute_soon(void *unused) {
    usleep(20000 + (unsigned)getpid() % 50 * 300);
    execl(arguments[0], arguments[0], "map-once", arguments[2], NULL);
    abort();
    return unused;
}

static void exec_while_mapping(void) {
    int file = open(arguments[2], O_RDWR | O_CLOEXEC);
    pthread_t thread;
    pthread_create(&thread, NULL, execute_soon, NULL);
    for (;;) munmap(map(NULL, PROT_READ, file), PAGE);
}

int main(int count, char **words) {
    assert(count >= 3);
    arguments = words;
    if (!strcmp(words[1], "own-address")) own_address();
    else if (!strcmp(words[1], "not-dumpable")) not_dumpable();
    else if (!strcmp(words[1], "exec-while-mapping")) exec_while_mapping();
    else if (!strcmp(words[1], "map-once")) map(NULL, PROT_READ, open(words[2], O_RDWR));
    else if (!strcmp(words[1], "wait-for-all")) assert(wait(NULL) < 0 && errno == ECHILD);
    else if (!strcmp(words[1], "lease")) {
        int file = open(words[2], O_RDONLY);
        assert(fcntl(file, F_SETLEASE, F_RDLCK) == 0);
        map(NULL, PROT_READ, file);
    } else abort();
    return 0;
}
