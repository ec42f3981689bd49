/* A test driver for libscifs and plain mmap. Reads one command per line from stdin and prints one
 * response line for each. Compiles as C99 and as C++17. */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#ifdef WITH_LIBSCIFS
#include <scifs.h>
#endif

static char args[8][4096];
static int arg_count;

static char *text(int at) { return args[at]; }
static uint64_t number(int at) { return at < arg_count ? strtoull(args[at], NULL, 0) : 0; }
static void *address(int at) { return (void *)(uintptr_t)number(at); }
static int is_command(const char *command) { return strcmp(args[0], command) == 0; }

static void print_error(void) {
    int error = errno;
#ifdef WITH_LIBSCIFS
    printf("error %d %s\n", error, scifs_strerror(error));
#else
    printf("error %d %s\n", error, strerror(error));
#endif
}

static void print_result(int result) {
    if (result < 0) print_error(); else printf("%d\n", result);
}

/* Prints the permissions of the mapping that contains an address, and the path that serves it. */
static void print_backing(uint64_t at) {
    char line[4096], permissions[5];
    uint64_t start, end;
    int found = 0;
    FILE *maps = fopen("/proc/self/maps", "r");
    if (!maps) { print_error(); return; }
    while (!found && fgets(line, sizeof line, maps)) {
        int fields = sscanf(line, "%" SCNx64 "-%" SCNx64 " %4s", &start, &end, permissions);
        found = fields == 3 && start <= at && at < end;
    }
    fclose(maps);
    if (found) printf("%s %s\n", permissions, strstr(line, "/memfd:scifs-") ? "fast" : "other");
    else printf("unmapped\n");
}

/* Copies a word through a pipe. */
static int copy_in_kernel(void *to, const void *from) {
    int ends[2];
    if (pipe(ends) < 0) return -1;
    int result = write(ends[1], from, 8) == 8 && read(ends[0], to, 8) == 8 ? 0 : -1;
    close(ends[0]);
    close(ends[1]);
    return result;
}

static void run_libc_command(void) {
    if (is_command("mmap")) { /* PATH OPEN-FLAGS PROT FLAGS LENGTH OFFSET ADDRESS */
        int file = open(text(1), (int)number(2), 0600);
        if (file < 0) { print_error(); return; }
        void *at = mmap(address(7), number(5), (int)number(3), (int)number(4), file, (off_t)number(6));
        int error = errno;
        close(file);
        errno = error;
        if (at == MAP_FAILED) print_error(); else printf("%#" PRIxPTR "\n", (uintptr_t)at);
    } else if (is_command("munmap")) {
        print_result(munmap(address(1), number(2)));
    } else if (is_command("mremap")) { /* ADDRESS OLD-LENGTH NEW-LENGTH NEW-ADDRESS */
        void *at = mremap(address(1), number(2), number(3), MREMAP_MAYMOVE | MREMAP_FIXED, address(4));
        if (at == MAP_FAILED) print_error(); else printf("%#" PRIxPTR "\n", (uintptr_t)at);
    } else if (is_command("msync")) {
        print_result(msync(address(1), number(2), (int)number(3)));
    } else if (is_command("lockf")) { /* Locks a whole file, and leaves it open. */
        print_result(lockf(open(text(1), O_RDWR), F_TLOCK, 0));
    } else if (is_command("mprotect")) {
        print_result(mprotect(address(1), number(2), (int)number(3)));
    } else if (is_command("backing")) {
        print_backing(number(1));
    } else if (is_command("descend")) { /* A child takes over the commands, and its parent waits for it. */
        pid_t child = fork();
        if (child <= 0) { print_result(child); return; }
        int status = 0;
        waitpid(child, &status, 0);
        printf("child exited %d\n", status & 0x7f);
    } else if (is_command("syscall_load")) { /* Like load, but the kernel accesses the word. */
        uint64_t word = 0;
        if (copy_in_kernel(&word, address(1)) < 0) print_error(); else printf("%" PRIu64 "\n", word);
    } else if (is_command("syscall_store")) {
        uint64_t word = number(2);
        print_result(copy_in_kernel(address(1), &word));
    } else if (is_command("daemonize")) { /* A child takes over the commands, and its parent exits at once. */
        pid_t child = fork();
        if (child > 0) _exit(0);
        print_result(child);
    } else if (is_command("raw_fork")) { /* Prints the signal that kills a child without fork handlers. */
        pid_t child = (pid_t)syscall(SYS_clone, SIGCHLD, 0, 0, 0, 0);
        if (child == 0) _exit((int)*(volatile uint64_t *)address(1));
        int status = 0;
        print_result(waitpid(child, &status, 0) < 0 ? -1 : status & 0x7f);
    } else if (is_command("close_all")) {
        for (int file = 3; file < 1024; file++) close(file);
        printf("0\n");
    } else if (is_command("madvise")) {
        print_result(madvise(address(1), number(2), (int)number(3)));
    } else if (is_command("unlink")) {
        print_result(unlink(text(1)));
    } else if (is_command("store")) {
        *(volatile uint64_t *)address(1) = number(2);
        printf("0\n");
    } else if (is_command("load")) {
        printf("%" PRIu64 "\n", *(volatile uint64_t *)address(1));
    } else if (is_command("fork")) { /* The child adds to a word, then the parent reads it. */
        fflush(stdout);
        pid_t child = fork();
        if (child == 0) {
            *(volatile uint64_t *)address(1) += number(2);
            _exit(0);
        }
        int status = 0;
        if (child < 0 || waitpid(child, &status, 0) < 0) { print_error(); return; }
        printf("%d %" PRIu64 "\n", status, *(volatile uint64_t *)address(1));
    } else {
        printf("unknown\n");
    }
}

#ifdef WITH_LIBSCIFS
static int failures;

/* Increments a word non-atomically while holding the lock. */
static void *add(void *unused) {
    (void)unused;
    volatile uint64_t *word = (volatile uint64_t *)address(1);
    for (uint64_t round = 0; round < number(2); round++) {
        if (scifs_lock((const void *)word, 8, SCIFS_WRITE) < 0) { failures++; return NULL; }
        *word = *word + 1;
        if (scifs_unlock((const void *)word, 8, SCIFS_WRITE) < 0) { failures++; return NULL; }
    }
    return NULL;
}

static void *try_lock(void *result) {
    int locked = scifs_lock(address(1), number(2), SCIFS_WRITE | SCIFS_NOWAIT);
    *(int *)result = locked < 0 ? errno : 0;
    return NULL;
}

static void run_add_threads(void) {
    pthread_t all[4];
    uint64_t thread_count = number(3);
    for (uint64_t at = 0; at < thread_count && at < 4; at++) pthread_create(&all[at], NULL, add, NULL);
    for (uint64_t at = 0; at < thread_count && at < 4; at++) pthread_join(all[at], NULL);
    print_result(failures ? -1 : 0);
}

static void run_command(void) {
    if (is_command("map")) {
        void *at = scifs_map(text(1), (int)number(2));
        if (!at) print_error(); else printf("%#" PRIxPTR " %zu\n", (uintptr_t)at, scifs_size(at));
    } else if (is_command("map_at")) {
        void *at = scifs_map_at(text(1), (int)number(2), address(3), number(4), number(5));
        if (!at) print_error(); else printf("%#" PRIxPTR " %zu\n", (uintptr_t)at, scifs_size(at));
    } else if (is_command("unmap")) {
        print_result(scifs_unmap(address(1)));
    } else if (is_command("size")) {
        size_t size = scifs_size(address(1));
        if (!size) print_error(); else printf("%zu\n", size);
    } else if (is_command("how")) {
        const char *how = scifs_how(address(1));
        if (!how) print_error(); else printf("%s\n", how);
    } else if (is_command("lock")) {
        print_result(scifs_lock(address(1), number(2), (int)number(3)));
    } else if (is_command("unlock")) {
        print_result(scifs_unlock(address(1), number(2), (int)number(3)));
    } else if (is_command("thread_lock")) {
        pthread_t thread;
        int result = -1;
        pthread_create(&thread, NULL, try_lock, &result);
        pthread_join(thread, NULL);
        printf("%d\n", result);
    } else if (is_command("fork_unlock")) { /* Prints the errno that the child gets. */
        fflush(stdout);
        pid_t child = fork();
        if (child == 0) _exit(scifs_unlock(address(1), number(2), (int)number(3)) < 0 ? errno : 0);
        int status = 0;
        if (child < 0 || waitpid(child, &status, 0) < 0) { print_error(); return; }
        printf("%d\n", WEXITSTATUS(status));
    } else if (is_command("fork_map")) { /* The child maps another file and stores to it. */
        fflush(stdout);
        pid_t child = fork();
        if (child == 0) {
            volatile uint64_t *at = (volatile uint64_t *)scifs_map(text(1), PROT_READ | PROT_WRITE);
            if (at) *at = number(2);
            _exit(at ? 0 : errno);
        }
        int status = 0;
        if (child < 0 || waitpid(child, &status, 0) < 0) { print_error(); return; }
        printf("%d\n", status);
    } else if (is_command("mutex_lock")) {
        print_result(scifs_mutex_lock((scifs_mutex_t *)address(1)));
    } else if (is_command("add")) {
        run_add_threads();
    } else if (is_command("wait")) {
        print_result(scifs_wait(address(1), number(2), number(3), (int64_t)number(4)));
    } else if (is_command("notify")) {
        print_result(scifs_notify(address(1), (uint32_t)number(2)));
    } else if (is_command("barrier")) {
        print_result(scifs_barrier(text(1), (uint32_t)number(2)));
    } else if (is_command("barrier_timed")) {
        print_result(scifs_barrier_timed(text(1), (uint32_t)number(2), (int64_t)number(3)));
    } else if (is_command("exit")) {
        exit((int)number(1));
    } else if (is_command("fork_pause")) { /* Prints the PID of a child that outlives the test's timeout. */
        pid_t child = fork();
        if (child == 0) _exit((int)sleep(100));
        print_result(child);
    } else if (is_command("prefetch")) {
        print_result(scifs_prefetch(address(1), number(2), (int)number(3)));
    } else if (is_command("prefetchv")) { /* ADDRESS ADDRESS MODE: 16 pages at each, in many small ranges */
        struct scifs_range ranges[512];
        for (int at = 0; at < 512; at++) {
            struct scifs_range range = {(char *)address(1 + at % 2) + at / 2 * 256, 256, (int)number(3)};
            ranges[at] = range;
        }
        print_result(scifs_prefetchv(ranges, 512));
    } else if (is_command("stats")) {
        struct scifs_stats stats;
        if (scifs_stats(&stats) < 0) print_error();
        else printf("%u %u %" PRIu64 "\n", stats.node, stats.nodes, stats.memory_budget);
    } else if (is_command("received")) {
        struct scifs_stats stats;
        if (scifs_stats(&stats) < 0) print_error(); else printf("%" PRIu64 "\n", stats.pages_received);
    } else if (is_command("node")) {
        print_result(scifs_node_id());
    } else if (is_command("nodes")) {
        print_result(scifs_node_count());
    } else if (is_command("strerror")) {
        printf("%s\n", scifs_strerror((int)number(1)));
    } else if (is_command("fences")) {
        scifs_acquire();
        print_result(scifs_release());
    } else {
        run_libc_command();
    }
}
#else
static void run_command(void) { run_libc_command(); }
#endif

int main(void) {
    char line[16384];
    setvbuf(stdout, NULL, _IOLBF, 0);
    while (fgets(line, sizeof line, stdin)) {
        arg_count = 0;
        for (char *word = strtok(line, " \n"); word && arg_count < 8; word = strtok(NULL, " \n"))
            snprintf(args[arg_count++], sizeof args[0], "%s", word);
        if (arg_count) run_command();
    }
    return 0;
}
