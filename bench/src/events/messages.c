/* Two processes answer each other's messages. Prints half the median round trip, in nanoseconds.
 *
 * Usage: workloads MILLISECONDS REDIS_PORT, or workloads MILLISECONDS PATH_ON_ONE_NODE PATH_ON_THE_OTHER
 *
 * With both systems, a send returns the number of receivers, and the receiver sleeps in the kernel. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <scifs.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { PAYLOAD = 64, WARM_UP = 100, SAMPLES_MAX = 1 << 20 };

static int side, publisher, subscriber;
static char *topics;
static scifs_subscription_t *subscription;

static void check(int failed) {
    if (failed) { fprintf(stderr, "%s\n", scifs_strerror(errno)); exit(1); }
}

static long now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000000L + time.tv_nsec;
}

static int dial(int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port)};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    int socket_fd = socket(AF_INET, SOCK_STREAM, 0);
    check(connect(socket_fd, (struct sockaddr *)&address, sizeof address));
    check(setsockopt(socket_fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)));
    return socket_fd;
}

static void read_exactly(int socket_fd, char *to, size_t bytes) {
    check(recv(socket_fd, to, bytes, MSG_WAITALL) != (ssize_t)bytes);
}

static void publish(long number) {
    char payload[PAYLOAD + 1], line[128];
    snprintf(payload, sizeof payload, "%0*ld", PAYLOAD, number);
    if (topics) return check(scifs_send(&topics[!side], 1, payload, PAYLOAD, SCIFS_TO_ALL) != 1);
    int length = sprintf(line, "PUBLISH %d %s\r\n", !side, payload);
    check(write(publisher, line, length) != length);
    read_exactly(publisher, line, 4);
    check(memcmp(line, ":1\r\n", 4));
}

static long await(void) {
    struct scifs_message message = {0};
    char *text = (char *)message.data;
    if (topics) {
        check(scifs_receive(subscription, &message, SCIFS_FOREVER) || message.size != PAYLOAD);
        return atol(text);
    }
    size_t header = strlen("*3\r\n$7\r\nmessage\r\n$1\r\n0\r\n$64\r\n");
    read_exactly(subscriber, text, header + PAYLOAD + 2);
    return atol(text + header);
}

static int ascending(const void *a, const void *b) {
    return (*(long *)a > *(long *)b) - (*(long *)a < *(long *)b);
}

int main(int argc, char **argv) {
    int ready[2];
    char reply[64];
    check(argc < 3 || pipe(ready));
    side = fork() == 0;
    if (argc == 4) {
        check(!(topics = scifs_map(argv[2 + side], PROT_READ | PROT_WRITE)));
        check(!(subscription = scifs_subscribe(&topics[side], 1)));
    } else {
        publisher = dial(atoi(argv[2]));
        subscriber = dial(atoi(argv[2]));
        dprintf(subscriber, "SUBSCRIBE %d\r\n", side);
        read_exactly(subscriber, reply, strlen("*3\r\n$9\r\nsubscribe\r\n$1\r\n0\r\n:1\r\n"));
    }
    if (side) {
        check(write(ready[1], "", 1) != 1);
        for (long number; (number = await()) != 0;) publish(number);
        return 0;
    }
    check(close(ready[1]) || read(ready[0], reply, 1) != 1);
    static long samples[SAMPLES_MAX];
    long count = 0, end = now() + atol(argv[1]) * 1000000;
    while (count < SAMPLES_MAX && (count <= WARM_UP || now() < end)) {
        long start = now();
        publish(count + 1);
        check(await() != count + 1);
        samples[count++] = now() - start;
    }
    publish(0);
    int status;
    check(wait(&status) < 0 || status != 0);
    qsort(samples + WARM_UP, count - WARM_UP, sizeof *samples, ascending);
    printf("%f\n", samples[(WARM_UP + count) / 2] / 2.0);
    return 0;
}
