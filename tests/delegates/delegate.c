/* The delegate in C; see README.md. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <pthread.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#define WORDS_MAX 15
#define THREADS_MAX 16
#define PAGE 4096

static char *words[WORDS_MAX + 1];

static int is(const char *command) { return strcmp(words[0], command) == 0; }
static uint64_t number(int at) { return words[at] ? strtoull(words[at], NULL, 10) : 0; }
static void reply(uint64_t value) { printf("%" PRIu64 "\n", value); }

static void reply_with_result(int64_t result) {
    if (result == -1) printf("error %d\n", errno); else reply((uint64_t)result);
}

static void *map(int is_writable, off_t offset, size_t length, const char *path) {
    int file = open(path, (is_writable ? O_RDWR : O_RDONLY) | O_CLOEXEC);
    if (file < 0) return MAP_FAILED;
    void *at = mmap(NULL, length, PROT_READ | (is_writable ? PROT_WRITE : 0), MAP_SHARED, file, offset);
    int error = errno;
    close(file);
    errno = error;
    return at;
}

static uint64_t load(void *at, uint64_t width) {
    switch (width) {
    case 1: return *(volatile uint8_t *)at;
    case 2: return *(volatile uint16_t *)at;
    case 4: return *(volatile uint32_t *)at;
    default: return *(volatile uint64_t *)at;
    }
}

static void store(void *at, uint64_t width, uint64_t value) {
    switch (width) {
    case 1: *(volatile uint8_t *)at = (uint8_t)value; break;
    case 2: *(volatile uint16_t *)at = (uint16_t)value; break;
    case 4: *(volatile uint32_t *)at = (uint32_t)value; break;
    default: *(volatile uint64_t *)at = value;
    }
}

static uint32_t adler32(const unsigned char *bytes, size_t length) {
    uint32_t low = 1, high = 0;
    for (size_t at = 0; at < length; at++) {
        low = (low + bytes[at]) % 65521;
        high = (high + low) % 65521;
    }
    return high << 16 | low;
}

static void *increment(void *unused) {
    for (uint64_t round = 0; round < number(2); round++) {
        uint32_t *word = map(1, 0, PAGE, words[4]);
        if (word == MAP_FAILED) abort();
        __atomic_fetch_add(word, 1, __ATOMIC_SEQ_CST);
        if (munmap(word, PAGE) < 0) abort();
    }
    return unused;
}

static void run_threads(uint64_t count) {
    pthread_t threads[THREADS_MAX];
    if (count > THREADS_MAX) abort();
    for (uint64_t at = 0; at < count; at++)
        if (pthread_create(&threads[at], NULL, increment, NULL) != 0) abort();
    for (uint64_t at = 0; at < count; at++) pthread_join(threads[at], NULL);
}

static void reply_with_status(pid_t child) {
    int status;
    reply_with_result(child < 0 || waitpid(child, &status, 0) < 0 ? -1 : status);
}

static void run_process_command(void) {
    reply(0);
    pid_t child;
    if (is("fork")) {
        child = fork();
        if (child != 0) reply_with_status(child);
    } else if (is("run")) {
        errno = posix_spawn(&child, words[1], NULL, NULL, words + 1, environ);
        reply_with_status(errno ? -1 : child);
    } else {
        reply_with_result(execv(words[1], words + 1));
    }
}

static void run_command(void) {
    void *at = (void *)(uintptr_t)number(1);
    uint32_t value = (uint32_t)number(3), expected = (uint32_t)number(4);
    if (is("pid")) reply((uint64_t)getpid());
    else if (is("map")) reply_with_result((intptr_t)map((int)number(1), (off_t)number(2), number(3), words[4]));
    else if (is("unmap")) reply_with_result(munmap(at, number(2)));
    else if (is("sync")) reply_with_result(msync(at, number(2), MS_SYNC));
    else if (is("protect")) reply_with_result(mprotect(at, number(2), (int)number(3)));
    else if (is("load")) reply(load(at, number(2)));
    else if (is("store")) store(at, number(2), number(3)), reply(0);
    else if (is("fill")) memset(at, (int)number(3), number(2)), reply(0);
    else if (is("hash")) reply(adler32(at, number(2)));
    else if (is("threads")) run_threads(number(1)), reply(0);
    else if (is("fork") || is("run") || is("exec")) run_process_command();
    else if (is("exit")) exit((int)number(1));
    else if (number(2) != 4) abort();
    else if (is("swap")) reply(__atomic_exchange_n((uint32_t *)at, value, __ATOMIC_SEQ_CST));
    else if (is("add")) reply(__atomic_fetch_add((uint32_t *)at, value, __ATOMIC_SEQ_CST));
    else if (is("cas")) reply(__sync_val_compare_and_swap((uint32_t *)at, expected, value));
    else abort();
}

int main(void) {
    char line[8192];
    setvbuf(stdout, NULL, _IOLBF, BUFSIZ);
    while (fgets(line, sizeof line, stdin)) {
        for (int at = 0; at < WORDS_MAX; at++) words[at] = strtok(at == 0 ? line : NULL, " \n");
        if (words[0]) run_command();
    }
    return 0;
}
