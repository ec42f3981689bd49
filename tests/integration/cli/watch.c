/* Waits with edge-triggered epoll for the changes below argv[1], and prints them until it is removed. */
#include <errno.h>
#include <scifs.h>
#include <sys/epoll.h>

int main(int argc, char **argv) {
    uint64_t revision = 1;
    if (argc != 2 || scifs_watch(argv[1], 0, &revision) != -1 || errno != ERANGE) return 2;
    revision = SCIFS_SINCE_NOW;
    int watch = scifs_watch(argv[1], SCIFS_WATCH_RECURSIVE, &revision);
    int epoll = epoll_create1(0);
    struct epoll_event ready = {.events = EPOLLIN | EPOLLET};
    if (watch < 0 || epoll_ctl(epoll, EPOLL_CTL_ADD, watch, &ready) != 0) return 3;
    printf("%d ready\n", epoll_wait(epoll, &ready, 1, 0));
    fflush(stdout);
    while (epoll_wait(epoll, &ready, 1, -1) == 1) {
        struct scifs_event event;
        while (scifs_watch_read(watch, &event, 0) == 1) {
            if (event.revision != ++revision) return 4;
            printf("%u %u [%s] [%s]\n", event.kind, event.flags, event.path, event.new_path);
            fflush(stdout);
            if (event.flags & SCIFS_EVENT_LAST) return 0;
        }
    }
    return 5;
}
