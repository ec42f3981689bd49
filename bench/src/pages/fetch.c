/* Usage: fetch PAGES spinning|blocking. Prints the median nanoseconds of a page fault that does no more than
 * it must: a thread gets the fault from userfaultfd, asks another process for the page over TCP, and maps it.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <errno.h>
#include <linux/userfaultfd.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

constexpr size_t PAGE_BYTES = 4096;

static int connection, faults, receive_flags;
static alignas(PAGE_BYTES) uint64_t page[PAGE_BYTES / sizeof(uint64_t)];

static long checked(long result, const char *what) {
    if (result < 0) err(1, "%s", what);
    return result;
}

/* Returns false if the other process has ended. */
static bool receive(void *into, size_t bytes) {
    for (size_t filled = 0; filled < bytes;) {
        ssize_t received = recv(connection, (char *)into + filled, bytes - filled, receive_flags);
        if (received == 0) return false;
        if (received < 0 && errno == EAGAIN) continue;
        filled += checked(received, "recv");
    }
    return true;
}

/* A request is an address, and the page of the reply starts with that address. */
static void serve_pages() {
    while (receive(page, sizeof page[0])) checked(send(connection, page, PAGE_BYTES, 0), "send");
}

static void *handle_faults(void *) {
    for (;;) {
        struct uffd_msg fault;
        checked(read(faults, &fault, sizeof fault), "read a fault");
        uint64_t address = fault.arg.pagefault.address;
        checked(send(connection, &address, sizeof address, 0), "send");
        if (!receive(page, PAGE_BYTES)) errx(1, "the server has ended");
        struct uffdio_copy copy = {.dst = address, .src = (uintptr_t)page, .len = PAGE_BYTES};
        checked(ioctl(faults, UFFDIO_COPY, &copy), "UFFDIO_COPY");
    }
    return nullptr;
}

static void start_server() {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    int listener = checked(socket(AF_INET, SOCK_STREAM, 0), "socket");
    checked(bind(listener, (struct sockaddr *)&address, length), "bind");
    checked(listen(listener, 1), "listen");
    checked(getsockname(listener, (struct sockaddr *)&address, &length), "getsockname");
    int client = checked(socket(AF_INET, SOCK_STREAM, 0), "socket");
    checked(connect(client, (struct sockaddr *)&address, length), "connect");
    int server = checked(accept(listener, nullptr, nullptr), "accept");

    bool is_server = checked(fork(), "fork") == 0;
    connection = is_server ? server : client;
    close(is_server ? client : server);
    checked(setsockopt(connection, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)), "TCP_NODELAY");
    if (is_server) {
        serve_pages();
        exit(0);
    }
}

static char *map_remote_pages(size_t count) {
    size_t bytes = count * PAGE_BYTES;
    char *memory = mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (memory == MAP_FAILED) err(1, "mmap");
    faults = checked(syscall(SYS_userfaultfd, UFFD_USER_MODE_ONLY), "userfaultfd");
    checked(ioctl(faults, UFFDIO_API, &(struct uffdio_api){.api = UFFD_API}), "UFFDIO_API");
    struct uffdio_register range = {.range = {(uintptr_t)memory, bytes}, .mode = UFFDIO_REGISTER_MODE_MISSING};
    checked(ioctl(faults, UFFDIO_REGISTER, &range), "UFFDIO_REGISTER");
    pthread_t handler;
    if (pthread_create(&handler, nullptr, handle_faults, nullptr) != 0) errx(1, "cannot start a thread");
    return memory;
}

static long now_nanos() {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1'000'000'000 + now.tv_nsec;
}

static int compare(const void *left, const void *right) {
    long a = *(const long *)left, b = *(const long *)right;
    return (a > b) - (a < b);
}

int main(int, char **argv) {
    size_t count = strtoul(argv[1], nullptr, 10);
    receive_flags = strcmp(argv[2], "spinning") == 0 ? MSG_DONTWAIT : 0;
    start_server();
    char *memory = map_remote_pages(count);
    long nanos[count];
    for (size_t number = 0; number < count; number++) {
        volatile uint64_t *word = (uint64_t *)(memory + number * PAGE_BYTES);
        long start = now_nanos();
        uint64_t found = *word;
        nanos[number] = now_nanos() - start;
        if (found != (uintptr_t)word) errx(1, "page %zu has the wrong contents", number);
    }
    qsort(nanos, count, sizeof nanos[0], compare);
    printf("%ld\n", nanos[count / 2]);
}
