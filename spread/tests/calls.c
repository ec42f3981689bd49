/* Checks that system calls read and write exactly the memory that they do natively. Each scenario runs on the
 * main thread, and then on a remote one. Without OpenMP, it runs in a process that is away. The output must
 * be that of a native run. */
#include "scenario.h"

#include <fcntl.h>
#include <linux/capability.h>
#include <linux/filter.h>
#include <linux/futex.h>
#include <mqueue.h>
#include <net/if.h>
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/msg.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/sem.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <time.h>

/* Prints the result of a call, so that the running kernel decides what is right. */
#define SHOW(call) show(#call, call)

enum { UNTOUCHED = 0x5a };

static void show(const char *call, long result) {
    printf("%s: %ld %s\n", call, result, result < 0 ? strerrorname_np(errno) : "");
}

static char *map(size_t bytes) {
    char *memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(memory != MAP_FAILED);
    return memory;
}

/* Returns the end of three marked pages, which are followed by one with a protection. */
static char *edge(int protection) {
    char *end = (char *)memset(map(4 * PAGE), UNTOUCHED, 4 * PAGE) + 3 * PAGE;
    CHECK(mprotect(end, PAGE, protection) == 0);
    return end;
}

static void close_both(int ends[2]) { CHECK(close(ends[0]) == 0 && close(ends[1]) == 0); }

static int unread_bytes(int file) {
    int bytes;
    CHECK(ioctl(file, FIONREAD, &bytes) == 0);
    return bytes;
}

/* Makes a call on marked memory, and prints how far the call has written. */
#define SHOW_EXTENT(call)                                                                                    \
    do {                                                                                                     \
        void *out = memset(page, UNTOUCHED, PAGE);                                                           \
        bool has_failed = (call) < 0;                                                                        \
        int end = PAGE;                                                                                      \
        while (end > 0 && page[end - 1] == UNTOUCHED) end--;                                                 \
        printf("%s: %s, %d words\n", #call, has_failed ? strerrorname_np(errno) : "ok", (end + 3) / 4);      \
    } while (0)

static void outputs_have_their_real_size(void) {
    char *page = map(PAGE);
    int ends[2], set = semget(IPC_PRIVATE, 3, 0600), terminal = posix_openpt(O_RDWR | O_NOCTTY);
    CHECK(socketpair(AF_UNIX, SOCK_DGRAM, 0, ends) == 0 && write(ends[0], "12345678", 8) == 8);
    struct __user_cap_header_struct old = {_LINUX_CAPABILITY_VERSION_1, 0};
    SHOW_EXTENT(syscall(SYS_stat, "/", out));
    SHOW_EXTENT(syscall(SYS_stat, "/missing", out));
    SHOW_EXTENT(syscall(SYS_statfs, "/", out));
    SHOW_EXTENT(syscall(SYS_statx, AT_FDCWD, "/", 0, STATX_BASIC_STATS, out));
    SHOW_EXTENT(syscall(SYS_uname, out));
    SHOW_EXTENT(syscall(SYS_sysinfo, out));
    SHOW_EXTENT(syscall(SYS_getrusage, RUSAGE_SELF, out));
    SHOW_EXTENT(syscall(SYS_capget, &old, out));
    SHOW_EXTENT(syscall(SYS_sched_getparam, 0, out));
    SHOW_EXTENT(syscall(SYS_rt_sigpending, out, 8));
    SHOW_EXTENT(prctl(PR_GET_NAME, out));
    SHOW_EXTENT(semctl(set, 0, GETALL, out));
    SHOW_EXTENT(semctl(set, 0, IPC_STAT, out));
    SHOW_EXTENT(syscall(SYS_shmctl, 0, IPC_INFO, out));
    SHOW_EXTENT(msgctl(0, IPC_INFO, out));
    SHOW_EXTENT(ioctl(terminal, TCGETS, out));
    SHOW_EXTENT(ioctl(terminal, TIOCGPTN, out));
    SHOW_EXTENT(getsockname(ends[0], out, &(socklen_t){PAGE}));
    SHOW_EXTENT(getsockopt(ends[0], SOL_SOCKET, SO_PEERCRED, out, &(socklen_t){PAGE}));
    SHOW_EXTENT(recv(ends[1], out, 4, MSG_PEEK | MSG_TRUNC));
    SHOW_EXTENT(read(ends[1], out, PAGE));
    SHOW_EXTENT(nanosleep(&(struct timespec){0, 1}, out));
    SHOW_EXTENT(waitid(P_ALL, 0, out, WEXITED | WNOHANG));
    CHECK(semctl(set, 0, IPC_RMID) == 0);
    close(terminal);
    close_both(ends);
}

/* In an executable that is not position-independent, small integers are also valid addresses. */
static void integers_are_not_pointers(void) {
    static char variable;
    unsigned long number = (unsigned long)&variable;
    CHECK(prctl(PR_SET_TIMERSLACK, number) == 0 && syscall(SYS_prctl, PR_GET_TIMERSLACK) == (long)number);
    CHECK(prctl(PR_SET_TIMERSLACK, 0L) == 0);
}

static void nested_pointers(void) {
    int network = socket(AF_INET, SOCK_DGRAM, 0);
    char *page = map(PAGE);
    struct ifconf list = {.ifc_len = PAGE, .ifc_buf = page};
    CHECK(ioctl(network, SIOCGIFCONF, &list) == 0 && list.ifc_buf == page);
    printf("%d bytes, starting with %s\n", list.ifc_len, page);

    static const struct sock_filter filter[] = {BPF_STMT(BPF_LD | BPF_IMM, 7), BPF_STMT(BPF_RET | BPF_A, 0)};
    struct sock_fprog program = {COUNT(filter), (struct sock_filter *)filter};
    socklen_t instructions = COUNT(filter);
    CHECK(setsockopt(network, SOL_SOCKET, SO_ATTACH_FILTER, &program, sizeof program) == 0);
    CHECK(getsockopt(network, SOL_SOCKET, SO_GET_FILTER, page, &instructions) == 0);
    CHECK(memcmp(page, filter, sizeof filter) == 0);
    close(network);
}

static void messages_with_descriptors(void) {
    int ends[2];
    CHECK(socketpair(AF_UNIX, SOCK_DGRAM, 0, ends) == 0);
    CHECK(bind(ends[0], &(struct sockaddr){.sa_family = AF_UNIX}, sizeof(sa_family_t)) == 0);
    struct { struct cmsghdr header; int file; } rights = {{CMSG_LEN(sizeof(int)), SOL_SOCKET, SCM_RIGHTS}, 1};
    struct iovec texts[] = {{"ab", 2}, {"cdef", 4}};
    struct mmsghdr sent[] = {
        {{.msg_iov = texts, .msg_iovlen = 2, .msg_control = &rights, .msg_controllen = sizeof rights}, 0},
        {{.msg_iov = texts, .msg_iovlen = 1}, 0},
    };
    CHECK(sendmmsg(ends[0], sent, 2, 0) == 2 && sent[0].msg_len == 6 && sent[1].msg_len == 2);

    char *page = memset(map(PAGE), '.', PAGE);
    struct iovec parts[] = {{page, 3}, {page + 4, 5}, {page + 10, 1}, {page + 12, 4}};
    struct sockaddr_un *name = (struct sockaddr_un *)map(PAGE);
    struct cmsghdr *control = (struct cmsghdr *)map(PAGE);
    struct mmsghdr found[] = {
        {{name, sizeof *name, parts, 2, control, PAGE, -1}, 99},
        {{.msg_iov = parts + 2, .msg_iovlen = 1}, 99},
        {{.msg_iov = parts + 3, .msg_iovlen = 1, .msg_flags = -1}, 99},
    };
    SHOW(recvmmsg(ends[1], found, 3, MSG_DONTWAIT, NULL));
    for (size_t i = 0; i < COUNT(found); i++) {
        struct msghdr *header = &found[i].msg_hdr;
        printf("%u %u %zu %d\n", found[i].msg_len, header->msg_namelen, header->msg_controllen,
               header->msg_flags);
    }
    printf("%.16s\n", page);
    CHECK(found[0].msg_hdr.msg_iov == parts && name->sun_family == AF_UNIX);
    CHECK(control->cmsg_type == SCM_RIGHTS && close(*(int *)CMSG_DATA(control)) == 0);
    close_both(ends);
}

static void message_queues(void) {
    struct { long type; char text[8]; } sent = {3, "hello"}, *found = (void *)map(PAGE);
    int queue = msgget(IPC_PRIVATE, 0600);
    CHECK(msgsnd(queue, &sent, 6, 0) == 0 && msgrcv(queue, found, 100, 0, 0) == 6 && found->type == 3);
    CHECK(strcmp(found->text, "hello") == 0 && msgctl(queue, IPC_RMID, NULL) == 0);

    char name[32], *text = map(PAGE);
    unsigned priority;
    sprintf(name, "/calls-%d", getpid());
    queue = mq_open(name, O_RDWR | O_CREAT, 0600, &(struct mq_attr){.mq_maxmsg = 1, .mq_msgsize = 8});
    CHECK(queue >= 0 && mq_unlink(name) == 0 && mq_send(queue, "world", 6, 5) == 0);
    CHECK(mq_receive(queue, text, PAGE, &priority) == 6 && priority == 5 && strcmp(text, "world") == 0);
    close(queue);
}

static void ignore_signal(int) {}

/* Sends a signal to the calling thread again and again. */
static timer_t start_ticking(long nanos) {
    CHECK(sigaction(SIGUSR1, &(struct sigaction){.sa_handler = ignore_signal}, NULL) == 0);
    struct sigevent event = {.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = SIGUSR1};
    event._sigev_un._tid = gettid();
    timer_t timer;
    CHECK(timer_create(CLOCK_MONOTONIC, &event, &timer) == 0);
    CHECK(timer_settime(timer, 0, &(struct itimerspec){{0, nanos}, {0, nanos}}, NULL) == 0);
    return timer;
}

static void outputs_of_failed_calls(void) {
    timer_t timer = start_ticking(50000000);
    struct timespec remainder = {0};
    CHECK(nanosleep(&(struct timespec){100, 0}, &remainder) == -1 && remainder.tv_sec > 50);
    struct pollfd polled = {.fd = -1, .revents = POLLIN};
    CHECK(poll(&polled, 1, -1) == -1 && errno == EINTR && polled.revents == 0);
    struct timeval timeout = {100, 0};
    CHECK(syscall(SYS_select, 0, NULL, NULL, NULL, &timeout) == -1 && errno == EINTR && timeout.tv_sec < 100);
    timer_delete(timer);
    struct __user_cap_header_struct header = {0};
    CHECK(syscall(SYS_capset, &header, NULL) == -1 && header.version == _LINUX_CAPABILITY_VERSION_3);
}

static void bad_pointers(void) {
    char *none = edge(PROT_NONE), *constant = edge(PROT_READ);
    int ends[2], lowest = dup(0);
    close(lowest);
    SHOW(syscall(SYS_pipe, constant));
    CHECK(pipe(ends) == 0 && ends[0] == lowest);
    SHOW(syscall(SYS_write, -1, none, 1));
    SHOW(syscall(SYS_write, ends[1], none, 1));
    SHOW(syscall(SYS_write, ends[1], none, 0));
    SHOW(syscall(SYS_write, ends[1], none - PAGE, -1L));
    SHOW(syscall(SYS_write, ends[1], none - PAGE, 2 * PAGE));
    SHOW(syscall(SYS_writev, ends[1], none, 1));
    SHOW(syscall(SYS_writev, ends[1], none - PAGE, 1025));
    SHOW(syscall(SYS_writev, ends[1], &(struct iovec){constant, -1}, 1));
    SHOW(syscall(SYS_sendmsg, ends[1], none, 0));
    SHOW(syscall(SYS_stat, "/missing", none));
    SHOW(syscall(SYS_stat, "/", constant));
    SHOW(syscall(SYS_stat, "/", none - sizeof(struct stat)));
    SHOW(syscall(SYS_stat, "/", none - sizeof(struct stat) + 1));
    SHOW(syscall(SYS_access, edge(PROT_NONE) - 8, 0));
    SHOW(syscall(SYS_access, edge(PROT_NONE) - 2 * PAGE, 0));
    SHOW(syscall(SYS_setxattr, ".", "user.name", none - 1, 1L << 30, 0));
    SHOW(syscall(SYS_poll, none - 4, 1, 0));
    SHOW(syscall(SYS_ppoll, NULL, 0, &(const struct timespec){0}, none, 8));
    close_both(ends);
}

static void reads_lose_no_data(void) {
    char *data = memset(map(4 * PAGE), 'x', 4 * PAGE), *constant = edge(PROT_READ);
    int ends[2], file = memfd_create("data", 0);
    CHECK(pipe(ends) == 0 && write(ends[1], data, 4 * PAGE) == 4 * PAGE);
    SHOW(read(ends[0], constant, 10));
    SHOW(read(ends[0], constant - 10, 20));
    SHOW(read(ends[0], constant - 2 * PAGE, 3 * PAGE));
    SHOW(unread_bytes(ends[0]));
    CHECK(pwrite(file, data, 4 * PAGE, 0) == 4 * PAGE);
    SHOW(readv(file, (struct iovec[]){{data, 100}, {constant - PAGE, 2 * PAGE}, {data, 100}}, 3));
    SHOW(lseek(file, 0, SEEK_CUR));
    CHECK(constant[-1] == 'x' && constant[0] == UNTOUCHED);
    close(file);
    close_both(ends);
}

/* Linux looks only at the descriptors that fit its table. */
static void select_stays_within_its_set(void) {
    fd_set *set = memset(edge(PROT_READ) - sizeof *set, 0, sizeof *set);
    FD_SET(1, set);
    SHOW(select(1 << 20, NULL, set, NULL, NULL));
}

static long peak_mebibytes(void) {
    struct rusage usage;
    CHECK(getrusage(RUSAGE_SELF, &usage) == 0);
    return usage.ru_maxrss >> 10;
}

static void unused_parts_of_buffers_are_not_touched(void) {
    enum { BYTES = 128 * MIB };
    char *buffer = map(BYTES);
    int ends[2];
    long before = peak_mebibytes();
    CHECK(pipe2(ends, O_NONBLOCK) == 0);
    for (int i = 0; i < 10; i++) {
        long written = write(ends[1], buffer, BYTES);
        CHECK(written == fcntl(ends[1], F_GETPIPE_SZ) && read(ends[0], buffer, BYTES) == written);
    }
    CHECK(peak_mebibytes() - before < 32 && munmap(buffer, BYTES) == 0);
    close_both(ends);
}

enum { RECORD_BYTES = 5 * MIB, RECORDS = 3 };

static void *append_records(void *file) {
    char *record = memset(map(RECORD_BYTES), 1 + gettid() % 255, RECORD_BYTES);
    for (int i = 0; i < RECORDS; i++) CHECK(write(*(int *)file, record, RECORD_BYTES) == RECORD_BYTES);
    munmap(record, RECORD_BYTES);
    return NULL;
}

static void large_writes_are_not_mixed(void) {
    int file = memfd_create("records", 0);
    pthread_t other;
    CHECK(fcntl(file, F_SETFL, O_APPEND) == 0 && pthread_create(&other, NULL, append_records, &file) == 0);
    append_records(&file);
    CHECK(pthread_join(other, NULL) == 0);
    char *record = map(RECORD_BYTES);
    for (long i = 0; i < 2 * RECORDS; i++) {
        CHECK(pread(file, record, RECORD_BYTES, i * RECORD_BYTES) == RECORD_BYTES);
        CHECK(memcmp(record, record + 1, RECORD_BYTES - 1) == 0);
    }
    munmap(record, RECORD_BYTES);
    close(file);
}

static void *drain(void *file) {
    static char buffer[16 * PAGE];
    long total = 0;
    for (long bytes; (bytes = read(*(int *)file, buffer, sizeof buffer)) > 0;) total += bytes;
    return (void *)total;
}

/* The timer expires several times while the data is copied. */
static void large_writes_finish_despite_a_timer(void) {
    enum { BYTES = 12 * MIB };
    char *data = memset(map(BYTES), 1, BYTES);
    int ends[2], file = memfd_create("data", 0);
    pthread_t reader;
    CHECK(pipe(ends) == 0 && pthread_create(&reader, NULL, drain, ends) == 0);
    timer_t timer = start_ticking(3000000);
    CHECK(write(file, data, BYTES) == BYTES);
    for (long done = 0; done < BYTES;) {
        long bytes = write(ends[1], data + done, BYTES - done);
        CHECK(bytes > 0 || errno == EINTR);
        if (bytes > 0) done += bytes;
    }
    timer_delete(timer);
    void *total;
    CHECK(close(ends[1]) == 0 && pthread_join(reader, &total) == 0 && (long)total == BYTES);
    close(ends[0]);
    close(file);
    munmap(data, BYTES);
}

static void only_private_futexes_need_no_memory(void) {
    char *word = edge(PROT_NONE);
    SHOW(syscall(SYS_futex, word, FUTEX_WAKE, 1));
    SHOW(syscall(SYS_futex, word + 1, FUTEX_WAKE, 1));
    SHOW(syscall(SYS_futex, word, FUTEX_WAKE_PRIVATE, 1));
    SHOW(syscall(SYS_futex, map(PAGE), FUTEX_CMP_REQUEUE, 1, 1, word, 0));
}

static void unknown_calls_fail(void) {
    char *page = map(PAGE);
    SHOW(syscall(1000, page));
    SHOW(ioctl(1, _IOWR('z', 0x7f, long), page));
    SHOW(fcntl(1, 12345, page));
    SHOW(prctl(12345, page));
}

#ifdef _OPENMP
static void on_both_threads(void (*function)(void)) {
    function();
    on_remote_thread(function);
}
#endif

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(outputs_have_their_real_size), SCENARIO(integers_are_not_pointers),
        SCENARIO(nested_pointers), SCENARIO(messages_with_descriptors), SCENARIO(message_queues),
        SCENARIO(outputs_of_failed_calls), SCENARIO(bad_pointers), SCENARIO(reads_lose_no_data),
        SCENARIO(select_stays_within_its_set), SCENARIO(unused_parts_of_buffers_are_not_touched),
        SCENARIO(large_writes_are_not_mixed), SCENARIO(large_writes_finish_despite_a_timer),
        SCENARIO(only_private_futexes_need_no_memory), SCENARIO(unknown_calls_fail),
    };
#ifdef _OPENMP
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_both_threads);
#else
    return run_scenarios(argv, scenarios, COUNT(scenarios), in_remote_child);
#endif
}
