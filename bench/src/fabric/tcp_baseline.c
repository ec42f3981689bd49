/* The TCP baseline: one thread, one connection, libc's send and recv. There is no framing, because both sides
 * know every length.
 *
 *   tcp-baseline serve MODE
 *       Prints "ready ADDRESS" and exits when stdin closes.
 *   tcp-baseline drive MODE ADDRESS round-trip|stream BYTES REPEATS WARM_UP
 *       Prints nanoseconds per round trip or per byte.
 */
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { REQUEST_BYTES = 64, PAGE_BYTES = 4096, BUFFER_BYTES = 256 << 10 };

/* A request starts with the desired reply length or, if this bit is set, the length of a following stream. */
static const uint64_t STREAM = 1ull << 63;

static int receive_flags;

static void fail(const char *what) {
    perror(what);
    exit(1);
}

/* Returns the byte count of one successful recv, or 0 at EOF. */
static size_t receive(int connection, void *into, size_t bytes) {
    for (;;) {
        ssize_t got = recv(connection, into, bytes, receive_flags);
        if (got >= 0) return (size_t)got;
        if (errno != EAGAIN && errno != EINTR) fail("recv");
        __builtin_ia32_pause();
    }
}

/* Fills the buffer. Returns 0 at EOF. */
static int receive_all(int connection, char *into, size_t bytes) {
    for (size_t got; bytes > 0; into += got, bytes -= got)
        if ((got = receive(connection, into, bytes)) == 0) return 0;
    return 1;
}

static void send_all(int connection, const char *from, size_t bytes) {
    for (ssize_t sent; bytes > 0; from += sent, bytes -= (size_t)sent)
        if ((sent = send(connection, from, bytes, MSG_NOSIGNAL)) < 0) fail("send");
}

static void *exit_on_eof(void *unused) {
    while (getchar() != EOF) {}
    exit(0);
    return unused;
}

static void serve(int listener) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    pthread_t waiting;
    if (bind(listener, (struct sockaddr *)&address, length) || listen(listener, 1)) fail("listen");
    if (getsockname(listener, (struct sockaddr *)&address, &length)) fail("getsockname");
    printf("ready 127.0.0.1:%d\n", ntohs(address.sin_port));
    fflush(stdout);
    if (pthread_create(&waiting, NULL, exit_on_eof, NULL)) fail("pthread_create");

    int connection = accept(listener, NULL, NULL), on = 1;
    if (connection < 0 || setsockopt(connection, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on)) fail("accept");
    char request[REQUEST_BYTES], *page = aligned_alloc(PAGE_BYTES, PAGE_BYTES), *buffer = malloc(BUFFER_BYTES);
    if (!page || !buffer) fail("malloc");
    memset(page, 7, PAGE_BYTES);
    while (receive_all(connection, request, sizeof request)) {
        uint64_t header;
        memcpy(&header, request, sizeof header);
        if (!(header & STREAM)) {
            send_all(connection, page, header);
            continue;
        }
        for (uint64_t left = header & ~STREAM, got; left > 0; left -= got)
            if ((got = receive(connection, buffer, left < BUFFER_BYTES ? left : BUFFER_BYTES)) == 0) return;
        send_all(connection, request, sizeof request);
    }
}

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (double)time.tv_sec * 1e9 + (double)time.tv_nsec;
}

static int ascending(const void *left, const void *right) {
    double a = *(const double *)left, b = *(const double *)right;
    return (a > b) - (a < b);
}

static double round_trip(int connection, size_t reply_bytes, size_t repeats, size_t warm_up) {
    char request[REQUEST_BYTES] = {0}, *reply = malloc(reply_bytes);
    double *times = malloc((warm_up + repeats) * sizeof *times);
    if (!reply || !times) fail("malloc");
    memcpy(request, &(uint64_t){reply_bytes}, sizeof(uint64_t));
    for (size_t round = 0; round < warm_up + repeats; round++) {
        double started = now();
        send_all(connection, request, sizeof request);
        if (!receive_all(connection, reply, reply_bytes)) exit(1);
        times[round] = now() - started;
    }
    qsort(times + warm_up, repeats, sizeof *times, ascending);
    return times[warm_up + repeats / 2];
}

static double stream(int connection, size_t message_bytes, size_t repeats) {
    char request[REQUEST_BYTES] = {0}, *message = malloc(message_bytes);
    if (!message) fail("malloc");
    memset(message, 7, message_bytes);
    memcpy(request, &(uint64_t){message_bytes * repeats | STREAM}, sizeof(uint64_t));
    double started = now();
    send_all(connection, request, sizeof request);
    for (size_t sent = 0; sent < repeats; sent++) send_all(connection, message, message_bytes);
    if (!receive_all(connection, request, sizeof request)) exit(1);
    return (now() - started) / (double)(message_bytes * repeats);
}

int main(int count, char **arguments) {
    int connection = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), on = 1;
    if (connection < 0 || (count != 3 && count != 8)) return 2;
    receive_flags = strcmp(arguments[2], "spinning") == 0 ? MSG_DONTWAIT : 0;
    if (count == 3) {
        serve(connection);
        return 0;
    }
    char *port = strchr(arguments[3], ':');
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    if (!port) return 2;
    address.sin_port = htons((uint16_t)atoi(port + 1));
    if (connect(connection, (struct sockaddr *)&address, sizeof address)) fail("connect");
    if (setsockopt(connection, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on)) fail("TCP_NODELAY");
    size_t bytes = strtoul(arguments[5], NULL, 10), repeats = strtoul(arguments[6], NULL, 10);
    size_t warm_up = strtoul(arguments[7], NULL, 10);
    if (strcmp(arguments[4], "stream") != 0) {
        printf("%f\n", round_trip(connection, bytes, repeats, warm_up));
        return 0;
    }
    stream(connection, bytes, warm_up);
    printf("%f\n", stream(connection, bytes, repeats));
    return 0;
}
