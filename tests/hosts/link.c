/*
 * Usage: link ROUND_TRIP_MICROSECONDS GIGABITS_PER_SECOND
 *
 * Holds each packet of netfilter queue 0 until it would have crossed such a link in one direction. This is
 * what netem does, which many kernels for virtual machines lack. The program detaches once the queue exists.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <errno.h>
#include <linux/netfilter.h>
#include <linux/netfilter/nfnetlink_queue.h>
#include <linux/netlink.h>
#include <poll.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

/* All times are in nanoseconds. */
#define SECOND 1000000000
/* The kernel drops further packets, as a switch would. */
#define MAX_HELD 65536
/* A full Ethernet frame takes the time of 1538 bytes, and carries 1448 bytes of a TCP stream. */
#define FRAMING (1538.0 / 1448)

struct message {
    struct nlmsghdr header;
    struct nfgenmsg queue;
    char attributes[1024];
};

struct packet {
    uint32_t id;
    int64_t due;
};

static int netlink;

static int64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (int64_t)time.tv_sec * SECOND + time.tv_nsec;
}

static struct message new_request(int type) {
    return (struct message){
        .header.nlmsg_len = NLMSG_LENGTH(sizeof(struct nfgenmsg)),
        .header.nlmsg_type = NFNL_SUBSYS_QUEUE << 8 | type,
        .header.nlmsg_flags = NLM_F_REQUEST,
    };
}

static void add_attribute(struct message *request, int type, const void *value, size_t size) {
    struct nlattr attribute = {.nla_len = NLA_HDRLEN + size, .nla_type = type};
    char *end = (char *)request + request->header.nlmsg_len;
    memcpy(end, &attribute, sizeof attribute);
    memcpy(end + NLA_HDRLEN, value, size);
    request->header.nlmsg_len += NLA_ALIGN(attribute.nla_len);
}

static void add_number(struct message *request, int type, uint32_t number) {
    uint32_t big_endian = htonl(number);
    add_attribute(request, type, &big_endian, sizeof big_endian);
}

/* Returns the number with which an attribute starts. */
static uint32_t find_number(const struct message *message, int type) {
    const char *next = message->attributes, *end = (const char *)message + message->header.nlmsg_len;
    while (next < end) {
        struct nlattr attribute;
        memcpy(&attribute, next, sizeof attribute);
        if (attribute.nla_type == type) {
            uint32_t big_endian;
            memcpy(&big_endian, next + NLA_HDRLEN, sizeof big_endian);
            return ntohl(big_endian);
        }
        next += NLA_ALIGN(attribute.nla_len);
    }
    errx(1, "a queued packet lacks attribute %d", type);
}

static void send_request(const struct message *request) {
    if (send(netlink, request, request->header.nlmsg_len, 0) < 0) err(1, "cannot write to the queue");
}

/* Returns whether the message describes a packet, and does not answer a request. */
static bool receive(struct message *message) {
    if (recv(netlink, message, sizeof *message, 0) < 0) err(1, "cannot read from the queue");
    if (message->header.nlmsg_type != NLMSG_ERROR) return true;
    int status;
    memcpy(&status, NLMSG_DATA(message), sizeof status);
    errno = -status;
    /* The kernel forgets the held packets when their interface goes down. */
    if (errno != 0 && errno != ENOENT) err(1, "the kernel's nfnetlink_queue has refused a request");
    return false;
}

static void open_queue(void) {
    netlink = socket(AF_NETLINK, SOCK_RAW, NETLINK_NETFILTER);
    if (netlink < 0) err(1, "cannot open a netfilter socket");
    int buffer_bytes = MAX_HELD * sizeof(struct message);
    if (setsockopt(netlink, SOL_SOCKET, SO_RCVBUFFORCE, &buffer_bytes, sizeof buffer_bytes) < 0)
        err(1, "cannot enlarge the socket's buffer");

    struct message request = new_request(NFQNL_MSG_CONFIG), answer;
    request.header.nlmsg_flags |= NLM_F_ACK;
    struct nfqnl_msg_config_cmd command = {.command = NFQNL_CFG_CMD_BIND};
    add_attribute(&request, NFQA_CFG_CMD, &command, sizeof command);
    /* The kernel reports the length of a packet only if it copies a part of it. */
    struct nfqnl_msg_config_params copy = {.copy_range = htonl(4), .copy_mode = NFQNL_COPY_PACKET};
    add_attribute(&request, NFQA_CFG_PARAMS, &copy, sizeof copy);
    add_number(&request, NFQA_CFG_QUEUE_MAXLEN, MAX_HELD);
    /* Large segments stay whole. A CPU could not handle 10 Gbit/s frame by frame. */
    add_number(&request, NFQA_CFG_FLAGS, NFQA_CFG_F_GSO);
    add_number(&request, NFQA_CFG_MASK, NFQA_CFG_F_GSO);
    send_request(&request);
    receive(&answer);
}

static void release(const struct packet *packet) {
    struct message request = new_request(NFQNL_MSG_VERDICT);
    struct nfqnl_msg_verdict_hdr verdict = {.verdict = htonl(NF_ACCEPT), .id = htonl(packet->id)};
    add_attribute(&request, NFQA_VERDICT_HDR, &verdict, sizeof verdict);
    send_request(&request);
}

static bool message_arrives_before(int64_t deadline) {
    int64_t left = deadline - now();
    if (left <= 0) return false;
    struct timespec timeout = {.tv_sec = left / SECOND, .tv_nsec = left % SECOND};
    struct pollfd readable = {.fd = netlink, .events = POLLIN};
    return ppoll(&readable, 1, &timeout, NULL) > 0;
}

static void forward_packets(int64_t latency, double time_per_byte) {
    static struct packet held[MAX_HELD];
    uint64_t received = 0, released = 0;
    /* The link sends one packet at a time. This is when it will have sent all that it has. */
    int64_t busy_until = 0;
    struct message message;
    for (;;) {
        const struct packet *oldest = &held[released % MAX_HELD];
        if (released < received && !message_arrives_before(oldest->due)) {
            release(oldest);
            released++;
        } else if (receive(&message)) {
            int64_t arrival = now();
            if (busy_until < arrival) busy_until = arrival;
            busy_until += (int64_t)(find_number(&message, NFQA_CAP_LEN) * time_per_byte);
            struct packet *newest = &held[received++ % MAX_HELD];
            newest->id = find_number(&message, NFQA_PACKET_HDR);
            newest->due = busy_until + latency;
        }
    }
}

int main(int argc, char **argv) {
    if (argc != 3 || atof(argv[2]) <= 0) errx(2, "usage: link ROUND_TRIP_MICROSECONDS GIGABITS_PER_SECOND");
    int64_t round_trip = atoll(argv[1]) * 1000;
    double gigabits = atof(argv[2]);
    open_queue();
    if (daemon(0, 1) < 0) err(1, "cannot detach");
    forward_packets(round_trip / 2, 8 * FRAMING / gigabits);
}
