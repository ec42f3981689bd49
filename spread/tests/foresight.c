/* A process that is away answers failing lookups, small reads and loads from read-only shared mappings
 * without a round trip, and no process can tell. Run this as an ordinary user with `--distribute remote`, or
 * with `--distribute random` and MOVES=1. Each scenario has a child of its own. */
#include "scenario.h"

#include <fcntl.h>
#include <ftw.h>
#include <limits.h>
#include <linux/futex.h>
#include <linux/magic.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdint.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <time.h>

enum { WRITABLE = PROT_READ | PROT_WRITE, MILLISECOND = 1000000, SECOND = 1000 * MILLISECOND };

/* A worker has learned to answer a call after this many repetitions. */
enum { WARM_UP = 8 };

static char on_disk[PATH_MAX], in_memory[] = "/dev/shm/foresight-XXXXXX";

static volatile struct {
    int used_trees;
    bool is_announced;
    long time_after_change;
} *shared;

static void post(const int ends[2]) { CHECK(write(ends[1], "", 1) == 1); }

static void await(const int ends[2]) { CHECK(read(ends[0], &(char){0}, 1) == 1); }

static void close_both(const int ends[2]) { CHECK(close(ends[0]) == 0 && close(ends[1]) == 0); }

static void in_child(void (*function)(void)) { CHECK(wait_for_child(start_child(function)) == 0); }

static int open_file(const char *path, int flags) {
    int file = open(path, flags, 0600);
    CHECK(file >= 0);
    return file;
}

static void create(const char *path) { CHECK(close(open_file(path, O_WRONLY | O_CREAT | O_EXCL)) == 0); }

static long now(void) {
    struct timespec time;
    CHECK(clock_gettime(CLOCK_MONOTONIC, &time) == 0);
    return time.tv_sec * SECOND + time.tv_nsec;
}

/* The files in /proc describe rank 0, where the process sleeps once in each round trip. */
static long sleeps_on_rank_0(void) {
    long sleeps = -1;
    FILE *status = fopen("/proc/self/status", "r");
    for (char line[4096]; fgets(line, sizeof line, status);) {
        sscanf(line, "voluntary_ctxt_switches: %ld", &sleeps);
    }
    CHECK(sleeps >= 0 && fclose(status) == 0);
    return sleeps;
}

static long sleeps_during(void (*operation)(void), int repetitions) {
    long before = sleeps_on_rank_0();
    for (int i = 0; i < repetitions; i++) operation();
    return sleeps_on_rank_0() - before;
}

static void make_a_round_trip(void) { CHECK(access(".", F_OK) == 0); }

/* The comparison with real round trips shows that the counter sees them. */
static void check_round_trips_are_saved(void (*operation)(void)) {
    enum { OPERATIONS = 4000, ROUND_TRIPS = OPERATIONS / 10 };
    await_departure();
    long sleeps = sleeps_during(operation, OPERATIONS);
    if (is_native() || getenv("MOVES")) return;
    CHECK(is_remote() && sleeps < sleeps_during(make_a_round_trip, ROUND_TRIPS));
}

/* These are the ways in which an observer learns that another process has completed a change. */
enum announcement { BY_PIPE, BY_FLAG, BY_SIGNAL, BY_CLOCK, BY_NOTHING, ANNOUNCEMENTS };

static int requests[2], replies[2];
static volatile sig_atomic_t is_signaled;

static void note_signal(int) { is_signaled = true; }

static pid_t start_changer(void (*change)(void), enum announcement announcement) {
    CHECK(pipe(requests) == 0 && pipe2(replies, O_NONBLOCK) == 0 && signal(SIGUSR1, note_signal) != SIG_ERR);
    is_signaled = shared->is_announced = false;
    pid_t changer = fork();
    CHECK(changer >= 0);
    if (changer > 0) return changer;
    CHECK(close(requests[1]) == 0);
    await(requests);
    /* The pause lets the observer return to its worker. No check depends on its length. */
    usleep(2000);
    change();
    if (announcement == BY_PIPE) post(replies);
    if (announcement == BY_FLAG) shared->is_announced = true;
    if (announcement == BY_SIGNAL) CHECK(kill(getppid(), SIGUSR1) == 0);
    if (announcement == BY_CLOCK) shared->time_after_change = now();
    /* The changer keeps its descriptors and mappings until the observer has finished. */
    CHECK(read(requests[0], &(char){0}, 1) == 0);
    _exit(0);
}

static bool has_arrived(enum announcement announcement) {
    if (announcement == BY_PIPE) return read(replies[0], &(char){0}, 1) == 1;
    if (announcement == BY_FLAG) return shared->is_announced;
    return is_signaled;
}

/* Polls while another process makes a change. No poll that begins after the change may miss it. */
static void observe(bool (*is_changed)(void), void (*change)(void), enum announcement announcement) {
    pid_t changer = start_changer(change, announcement);
    await_departure();
    for (int i = 0; i < WARM_UP; i++) CHECK(!is_changed());
    long time_before_last_miss = 0;
    post(requests);
    if (announcement == BY_NOTHING) {
        while (!is_changed()) continue;
    } else if (announcement == BY_CLOCK) {
        for (long time = now(); !is_changed(); time = now()) time_before_last_miss = time;
    } else {
        while (!has_arrived(announcement)) is_changed();
        CHECK(is_changed());
    }
    close_both(requests);
    CHECK(wait_for_child(changer) == 0);
    close_both(replies);
    CHECK(announcement != BY_CLOCK || time_before_last_miss <= shared->time_after_change);
}

/* Reads. Word N of the file `numbers` is N, so the data shows where it comes from. */

enum { NUMBERS = 16 << 10, WORD = sizeof(uint32_t), FILE_BYTES = NUMBERS * WORD };

static int input = -1;
static uint32_t next_number;

static void write_numbers(const char *path, int flags, uint32_t first) {
    static uint32_t numbers[NUMBERS];
    for (uint32_t i = 0; i < NUMBERS; i++) numbers[i] = first + i;
    int file = open_file(path, O_WRONLY | O_CREAT | flags);
    CHECK(write(file, numbers, sizeof numbers) == sizeof numbers && close(file) == 0);
}

static void open_numbers(void) {
    write_numbers("numbers", O_TRUNC, 0);
    input = open_file("numbers", O_RDONLY);
    next_number = 0;
}

static void read_number(void) {
    uint32_t number;
    CHECK(read(input, &number, WORD) == WORD && number == next_number++);
}

/* Afterwards, the worker has data that the program has not read yet, if it may read ahead. */
static void read_some_numbers(void) {
    await_departure();
    for (int i = 0; i < 3 * WARM_UP; i++) read_number();
}

static void check_position(void) { CHECK(lseek(input, 0, SEEK_CUR) == next_number * WORD); }

static void small_reads_save_round_trips(void) {
    open_numbers();
    check_round_trips_are_saved(read_number);
    check_position();
}

static void reads_match_a_model_among_seeks_duplicates_and_writes(void) {
    static char model[FILE_BYTES], data[PAGE];
    const long sizes[] = {0, 1, 7, 64, 1000, PAGE};
    srand(getenv("SEED") ? atoi(getenv("SEED")) : 0);
    write_numbers("numbers", O_TRUNC, 0);
    int file = open_file("numbers", O_RDWR), separate = open_file("numbers", O_RDWR), twin = dup(file);
    CHECK(pread(file, model, FILE_BYTES, 0) == FILE_BYTES);
    for (long step = 0, position = 0; step < 300; step++) {
        int reader = rand() % 4 ? file : twin;
        for (long count = rand() % 20, size = sizes[rand() % COUNT(sizes)]; count > 0; count--) {
            if (rand() % 8 == 0) size = sizes[rand() % COUNT(sizes)];
            long expected = size < FILE_BYTES - position ? size : FILE_BYTES - position;
            CHECK(read(reader, data, size) == expected && memcmp(data, model + position, expected) == 0);
            position += expected;
        }
        long size = rand() % PAGE;
        if (size > FILE_BYTES - position) size = FILE_BYTES - position;
        switch (rand() % 6) {
        case 0:
            CHECK(lseek(twin, 0, SEEK_CUR) == position);
            break;
        case 1:
            position = rand() % FILE_BYTES;
            CHECK(lseek(file, position, SEEK_SET) == position);
            break;
        case 2:
            CHECK(write(file, memset(model + position, step, size), size) == size);
            position += size;
            break;
        case 3:
            CHECK(pwrite(separate, memset(model + position, step, size), size, position) == size);
            break;
        case 4:
            CHECK(dup2(file, twin) == twin);
            break;
        default:
            CHECK(close(twin) == 0 && (twin = dup(file)) >= 0);
        }
    }
}

/* The observer opens the file itself, because one that it had before the fork would not be read ahead. */
static bool reads_a_new_number(void) {
    uint32_t number;
    if (input < 0) input = open_file("numbers", O_RDONLY);
    while (read(input, &number, WORD) == 0) CHECK(lseek(input, 0, SEEK_SET) == 0);
    return number >= NUMBERS;
}

static bool reads_nothing(void) {
    if (input < 0) input = open_file("numbers", O_RDONLY);
    if (read(input, &(uint32_t){0}, WORD) == WORD) return false;
    CHECK(lseek(input, 0, SEEK_SET) == 0);
    return read(input, &(uint32_t){0}, WORD) == 0;
}

static void overwrite_numbers(void) { write_numbers("numbers", 0, NUMBERS); }

static void truncate_numbers(void) { CHECK(truncate("numbers", 0) == 0); }

static void append_numbers(void) { write_numbers("numbers", O_APPEND, NUMBERS); }

static void observe_numbers(bool (*is_changed)(void), void (*change)(void)) {
    for (enum announcement announcement = 0; announcement < ANNOUNCEMENTS; announcement++) {
        write_numbers("numbers", O_TRUNC, 0);
        input = -1;
        observe(is_changed, change, announcement);
        CHECK(close(input) == 0);
    }
}

static void reads_see_a_write_of_another_process(void) {
    observe_numbers(reads_a_new_number, overwrite_numbers);
}

static void reads_see_a_truncation_by_another_process(void) {
    observe_numbers(reads_nothing, truncate_numbers);
}

static void reads_stop_at_the_end_and_continue_after_an_append(void) {
    uint32_t rest[2];
    pid_t appender = start_changer(append_numbers, BY_NOTHING);
    open_numbers();
    next_number = NUMBERS - 100;
    CHECK(lseek(input, next_number * WORD, SEEK_SET) > 0);
    while (next_number < NUMBERS - 1) read_number();
    CHECK(read(input, rest, sizeof rest) == WORD && rest[0] == next_number++);
    for (int i = 0; i < WARM_UP; i++) CHECK(read(input, rest, WORD) == 0);
    post(requests);
    while (read(input, rest, WORD) == 0) continue;
    close_both(requests);
    CHECK(rest[0] == next_number++ && wait_for_child(appender) == 0);
    read_some_numbers();
    check_position();
}

static void bad_buffer_does_not_move_the_position(void) {
    char *pages = mmap(NULL, 2 * PAGE, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(pages != MAP_FAILED && munmap(pages + PAGE, PAGE) == 0);
    char *const buffers[] = {(char *)8, pages, pages + PAGE};
    open_numbers();
    for (size_t i = 0; i < COUNT(buffers); i++) {
        read_some_numbers();
        CHECK(syscall(SYS_read, input, buffers[i], WORD) == -1 && errno == EFAULT);
        read_number();
        check_position();
    }
}

static void reused_descriptor_reads_its_new_file(void) {
    write_numbers("other", O_TRUNC, NUMBERS);
    open_numbers();
    read_some_numbers();
    CHECK(dup2(open_file("other", O_RDONLY), input) == input);
    next_number = NUMBERS;
    read_some_numbers();
    CHECK(close(input) == 0 && read(input, &(uint32_t){0}, WORD) == -1 && errno == EBADF);
    CHECK(open_file("numbers", O_RDONLY) == input);
    next_number = 0;
    read_some_numbers();
}

/* A reader that is killed cannot report its position, so this shows that the position never lags. */
static void read_and_die(void) {
    read_some_numbers();
    raise(SIGKILL);
}

static void child_continues_at_the_position_and_moves_it(void) {
    open_numbers();
    read_some_numbers();
    CHECK(wait_for_child(start_child(read_and_die)) == SIGKILL);
    next_number *= 2;
    read_some_numbers();
    check_position();
}

static void exec_self(const char *role) {
    char file[16], number[16];
    sprintf(file, "%d", input);
    sprintf(number, "%u", next_number);
    CHECK(execl("/proc/self/exe", "foresight", role, file, number, NULL) == 0);
}

static void next_program_continues_at_the_position(void) {
    open_numbers();
    read_some_numbers();
    exec_self("--read");
}

enum { SHARE = 300 };

/* Two processes do this at once with one position. Each appends the numbers that it gets to `shares`. */
static void read_a_share(void) {
    static uint32_t numbers[SHARE];
    await_departure();
    post(requests);
    await(replies);
    for (int i = 0; i < SHARE; i++) CHECK(read(input, &numbers[i], WORD) == WORD);
    int log = open_file("shares", O_WRONLY | O_APPEND);
    CHECK(write(log, numbers, sizeof numbers) == sizeof numbers);
}

static void read_the_other_share(pid_t child) {
    const int to_parent[] = {requests[0], requests[1]};
    memcpy(requests, replies, sizeof requests);
    memcpy(replies, to_parent, sizeof replies);
    read_a_share();
    CHECK(wait_for_child(child) == 0);
    uint32_t numbers[2 * SHARE];
    bool is_seen[2 * SHARE] = {};
    CHECK(read(open_file("shares", O_RDONLY), numbers, sizeof numbers) == sizeof numbers);
    for (size_t i = 0; i < COUNT(numbers); i++) {
        uint32_t index = numbers[i] - next_number;
        CHECK(index < COUNT(is_seen) && !is_seen[index]);
        is_seen[index] = true;
    }
    next_number += COUNT(numbers);
    check_position();
}

static void prepare_shares(void) {
    CHECK(pipe(requests) == 0 && pipe(replies) == 0);
    CHECK(close(open_file("shares", O_WRONLY | O_CREAT | O_TRUNC)) == 0);
}

static void parent_and_child_read_each_number_once(void) {
    prepare_shares();
    open_numbers();
    read_some_numbers();
    read_the_other_share(start_child(read_a_share));
}

static int sockets[2];

/* Sends `input` if it is open, and otherwise receives it. */
static void pass_input(void) {
    _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof input)] = {};
    struct iovec byte = {&(char){0}, 1};
    struct msghdr message = {NULL, 0, &byte, 1, control, sizeof control, 0};
    struct cmsghdr *header = CMSG_FIRSTHDR(&message);
    if (input >= 0) {
        *header = (struct cmsghdr){CMSG_LEN(sizeof input), SOL_SOCKET, SCM_RIGHTS};
        memcpy(CMSG_DATA(header), &input, sizeof input);
        CHECK(sendmsg(sockets[0], &message, 0) == 1);
    } else {
        CHECK(recvmsg(sockets[1], &message, 0) == 1);
        memcpy(&input, CMSG_DATA(header), sizeof input);
    }
}

static void receive_and_read_a_share(void) {
    pass_input();
    read_a_share();
}

static void sender_and_receiver_of_a_descriptor_read_each_number_once(void) {
    prepare_shares();
    CHECK(socketpair(AF_UNIX, SOCK_STREAM, 0, sockets) == 0);
    pid_t child = start_child(receive_and_read_a_share);
    open_numbers();
    read_some_numbers();
    pass_input();
    read_the_other_share(child);
}

/* Copies. The working directory has the file `numbers`, and nobody has it open for writing. */

static const volatile uint32_t *mapping;
static sigjmp_buf after_fault;

static void map_file(const char *path, const volatile void *address) {
    int file = open_file(path, O_RDONLY);
    mapping = mmap((void *)address, FILE_BYTES, PROT_READ, MAP_SHARED | (address ? MAP_FIXED : 0), file, 0);
    CHECK(mapping != MAP_FAILED && close(file) == 0);
}

static void unmap_file(void) { CHECK(munmap((void *)mapping, FILE_BYTES) == 0); }

static void check_mapping(uint32_t first) {
    await_departure();
    for (uint32_t i = 0; i < NUMBERS; i += PAGE / WORD) CHECK(mapping[i] == first + i);
}

static void with_mapping_in_each_file_system(void (*function)(void)) {
    const char *const directories[] = {in_memory, on_disk};
    for (size_t i = 0; i < COUNT(directories); i++) {
        CHECK(chdir(directories[i]) == 0);
        /* The file is a new one, because an earlier trial may have left the old one open for writing. */
        unlink("numbers");
        write_numbers("numbers", O_EXCL, 0);
        map_file("numbers", NULL);
        check_mapping(0);
        function();
        unmap_file();
    }
}

static void jump_back(int number) { siglongjmp(after_fault, number); }

/* Returns the signal that an access to the first word raises, or 0. */
static int fault_of(bool is_store) {
    CHECK(signal(SIGBUS, jump_back) != SIG_ERR && signal(SIGSEGV, jump_back) != SIG_ERR);
    int number = sigsetjmp(after_fault, true);
    if (number != 0) return number;
    if (is_store) *(volatile uint32_t *)mapping = 1;
    (void)*mapping;
    return 0;
}

static void load_number(void) {
    next_number = (next_number + 101) % NUMBERS;
    CHECK(mapping[next_number] == next_number);
}

/* Files on an overlay get no copies. */
static void count_round_trips_of_loads(void) {
    struct statfs status;
    CHECK(statfs(".", &status) == 0);
    if (status.f_type != OVERLAYFS_SUPER_MAGIC) check_round_trips_are_saved(load_number);
}

static void loads_save_round_trips(void) { with_mapping_in_each_file_system(count_round_trips_of_loads); }

static bool loads_a_new_number(void) { return *mapping == NUMBERS; }

static void write_and_stay(void) {
    CHECK(write(open_file("numbers", O_WRONLY), &(uint32_t){NUMBERS}, WORD) == WORD);
}

/* On tmpfs, a store to a page that has been loaded before does not even change the file's times. */
static void *store_through_a_mapping(void) {
    int file = open_file("numbers", O_RDWR);
    volatile uint32_t *word = mmap(NULL, PAGE, WRITABLE, MAP_SHARED, file, 0);
    CHECK(word != MAP_FAILED && close(file) == 0 && *word == 0);
    *word = NUMBERS;
    return (void *)word;
}

static void store_and_stay(void) { store_through_a_mapping(); }

static void store_and_leave(void) { CHECK(munmap(store_through_a_mapping(), PAGE) == 0); }

static struct trial {
    bool (*is_changed)(void);
    void (*change)(void);
    enum announcement announcement;
} trial;

static void run_trial(void) { observe(trial.is_changed, trial.change, trial.announcement); }

static void observe_mapping(bool (*is_changed)(void), void (*change)(void), enum announcement announcement) {
    trial = (struct trial){is_changed, change, announcement};
    with_mapping_in_each_file_system(run_trial);
}

/* The other announcements have scenarios of their own, because a loop without calls may take a second. */
static void observe_mappings(bool (*is_changed)(void), void (*change)(void)) {
    for (enum announcement it = BY_PIPE; it <= BY_SIGNAL; it++) observe_mapping(is_changed, change, it);
}

static void loads_see_a_write_whether_or_not_the_writer_stays(void) {
    observe_mappings(loads_a_new_number, write_and_stay);
    observe_mappings(loads_a_new_number, overwrite_numbers);
}

static void loads_see_a_store_whether_or_not_its_mapping_stays(void) {
    observe_mappings(loads_a_new_number, store_and_stay);
    observe_mappings(loads_a_new_number, store_and_leave);
}

static void spinning_on_a_word_ends(void) {
    observe_mapping(loads_a_new_number, store_and_leave, BY_NOTHING);
}

static void load_is_not_older_than_the_clock_reading_before_it(void) {
    observe_mapping(loads_a_new_number, overwrite_numbers, BY_CLOCK);
}

/* A wait on private memory does not need rank 0. */
static bool loads_a_new_number_after_a_timed_wait(void) {
    static uint32_t word;
    const struct timespec timeout = {0, MILLISECOND / 4};
    syscall(SYS_futex, &word, FUTEX_WAIT_PRIVATE, 0, &timeout);
    return loads_a_new_number();
}

static void loads_between_timed_waits_see_a_change(void) {
    observe_mapping(loads_a_new_number_after_a_timed_wait, store_and_leave, BY_NOTHING);
}

/* The message is long, so that the call is still copying it when the other thread sees its start. */
static volatile char long_message[60 << 10];

static void *load_after_the_message(void *) {
    while (long_message[0] == 0) loads_a_new_number();
    CHECK(loads_a_new_number());
    return NULL;
}

static void overwrite_and_send_a_message(void) {
    /* The pause lets the loading thread start. No check depends on its length. */
    usleep(20000);
    overwrite_numbers();
    long_message[0] = 1;
    CHECK(write(replies[1], (void *)long_message, sizeof long_message) == sizeof long_message);
}

static void receive_while_a_thread_loads(void) {
    long_message[0] = 0;
    CHECK(pipe(replies) == 0);
    pid_t changer = start_child(overwrite_and_send_a_message);
    pthread_t loader;
    CHECK(pthread_create(&loader, NULL, load_after_the_message, NULL) == 0);
    CHECK(read(replies[0], (void *)long_message, sizeof long_message) > 0);
    CHECK(pthread_join(loader, NULL) == 0 && wait_for_child(changer) == 0);
    close_both(replies);
}

static void load_is_not_older_than_what_another_thread_has_received(void) {
    for (int i = 0; i < 10; i++) with_mapping_in_each_file_system(receive_while_a_thread_loads);
}

static void take_a_write_lease_and_load(void) {
    int file = open_file("numbers", O_RDONLY);
    mapping = mmap(NULL, FILE_BYTES, PROT_READ, MAP_SHARED, file, 0);
    CHECK(mapping != MAP_FAILED && (fcntl(file, F_SETLEASE, F_WRLCK) == 0 || errno == EAGAIN));
    CHECK(!loads_a_new_number());
}

static void load_does_not_kill_the_holder_of_a_lease(void) {
    CHECK(chdir(in_memory) == 0);
    unlink("numbers");
    write_numbers("numbers", O_EXCL, 0);
    after_departure(take_a_write_lease_and_load);
}

static bool load_raises_sigbus(void) { return fault_of(false) == SIGBUS; }

static void load_raises_sigbus_after_a_truncation(void) {
    observe_mappings(load_raises_sigbus, truncate_numbers);
}

static void write_without_blocking(void) {
    int file = open_file("numbers", O_WRONLY | O_NONBLOCK);
    CHECK(write(file, &(uint32_t){NUMBERS}, WORD) == WORD && close(file) == 0);
}

static void let_a_child_write_without_blocking(void) {
    in_child(write_without_blocking);
    CHECK(loads_a_new_number());
}

static void copy_does_not_block_a_writer(void) {
    with_mapping_in_each_file_system(let_a_child_write_without_blocking);
}

/* The pages that a rank has fetched for the first mapping must not serve the second. */
static void store_and_map_again(void) {
    unmap_file();
    store_and_leave();
    map_file("numbers", NULL);
    await_departure();
    CHECK(loads_a_new_number());
}

static void new_mapping_shows_a_store_that_preceded_it(void) {
    with_mapping_in_each_file_system(store_and_map_again);
}

static void replace_the_mapping(void) {
    write_numbers("other", O_TRUNC, NUMBERS);
    unmap_file();
    CHECK(fault_of(false) == SIGSEGV);
    map_file("other", mapping);
    check_mapping(NUMBERS);
    map_file("numbers", mapping);
    check_mapping(0);
    /* A mapping keeps its file when another file takes the name. */
    CHECK(rename("other", "numbers") == 0);
    check_mapping(0);
    uint32_t *second_page = (uint32_t *)mapping + PAGE / WORD;
    CHECK(mmap(second_page, PAGE, WRITABLE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == second_page);
    CHECK(mapping[1] == 1 && mapping[PAGE / WORD] == 0 && mapping[NUMBERS - 1] == NUMBERS - 1);
}

static void address_shows_what_was_mapped_there_last(void) {
    with_mapping_in_each_file_system(replace_the_mapping);
}

static void load_before_and_after_the_parent_writes(void) {
    check_mapping(0);
    post(requests);
    await(replies);
    check_mapping(NUMBERS);
}

static void write_while_a_child_has_the_mapping(void) {
    CHECK(pipe(requests) == 0 && pipe(replies) == 0);
    pid_t child = start_child(load_before_and_after_the_parent_writes);
    CHECK(close(requests[1]) == 0);
    await(requests);
    overwrite_numbers();
    check_mapping(NUMBERS);
    post(replies);
    CHECK(wait_for_child(child) == 0);
}

static void parent_and_child_both_see_a_write_after_the_fork(void) {
    with_mapping_in_each_file_system(write_while_a_child_has_the_mapping);
}

static void violate_the_protection(void) {
    CHECK(fault_of(true) == SIGSEGV);
    CHECK(read(open_file("/dev/zero", O_RDONLY), (void *)(mapping + 1), WORD) == -1 && errno == EFAULT);
    CHECK(mprotect((void *)mapping, FILE_BYTES, WRITABLE) == -1 && errno == EACCES);
    CHECK(mapping[0] == 0 && mapping[1] == 1);
    CHECK(mprotect((void *)mapping, FILE_BYTES, PROT_NONE) == 0 && fault_of(false) == SIGSEGV);
    CHECK(mprotect((void *)mapping, FILE_BYTES, PROT_READ) == 0);
    check_mapping(0);
}

static void copy_has_the_protection_of_its_mapping(void) {
    with_mapping_in_each_file_system(violate_the_protection);
}

static void check_that_the_parent_has_a_lock(void) {
    struct flock lock = {.l_type = F_WRLCK};
    CHECK(fcntl(input, F_GETLK, &lock) == 0 && lock.l_type == F_RDLCK && lock.l_pid == getppid());
}

/* Closing any descriptor of the file would release the lock, so this maps the one that has it. */
static void map_and_unmap_the_locked_file(void) {
    const volatile uint32_t *before = mapping;
    mapping = mmap(NULL, FILE_BYTES, PROT_READ, MAP_SHARED, input, 0);
    CHECK(mapping != MAP_FAILED);
    check_mapping(0);
    unmap_file();
    mapping = before;
    in_child(check_that_the_parent_has_a_lock);
}

static void lock_numbers(void) {
    input = open_file("numbers", O_RDONLY);
    CHECK(fcntl(input, F_SETLK, &(struct flock){.l_type = F_RDLCK}) == 0);
}

static void lock_and_load(void) {
    lock_numbers();
    check_mapping(0);
    map_and_unmap_the_locked_file();
    in_child(overwrite_numbers);
    check_mapping(NUMBERS);
    in_child(check_that_the_parent_has_a_lock);
}

static void record_lock_outlives_mappings_of_its_file(void) {
    with_mapping_in_each_file_system(lock_and_load);
}

static void record_lock_outlives_mappings_of_the_next_program(void) {
    CHECK(chdir(in_memory) == 0);
    write_numbers("numbers", O_TRUNC, 0);
    lock_numbers();
    exec_self("--map");
}

/* Lookups. A directory is cached only after it has been unchanged for two seconds, so all trees are made at
 * the start, and each serves one trial. */

enum { TREES = 64, SETTLING_SECONDS = 2 };

static time_t settling_time;

static void make_tree(int number) {
    const char *const directories[] = {"a", "a/b", "spare", "spare/b"};
    char name[16];
    sprintf(name, "%d", number);
    CHECK(mkdir(name, 0700) == 0 && chdir(name) == 0);
    for (size_t i = 0; i < COUNT(directories); i++) CHECK(mkdir(directories[i], 0700) == 0);
    create("a/b/file");
    create("spare/b/name");
    CHECK(symlink("../../spare/b/target", "a/b/dangling") == 0 && symlink("a", "link") == 0);
    CHECK(chdir("..") == 0);
}

static void enter_settled_tree(void) {
    char name[16];
    CHECK(shared->used_trees < TREES);
    sprintf(name, "%d", shared->used_trees++);
    CHECK(chdir(on_disk) == 0 && chdir(name) == 0);
    while (!is_native() && time(NULL) < settling_time) usleep(50000);
    await_departure();
}

enum { STAT, ACCESS, OPEN, LSTAT, READLINK, LOOKUP_CALLS };

/* Returns the error number, or 0. */
static int look_up(int call, const char *path) {
    struct stat status;
    long result;
    if (call == STAT) result = stat(path, &status);
    else if (call == ACCESS) result = access(path, R_OK);
    else if (call == OPEN) result = open(path, O_RDONLY | O_CLOEXEC);
    else if (call == LSTAT) result = lstat(path, &status);
    else result = readlink(path, (char[PATH_MAX]){}, PATH_MAX);
    if (result < 0) return errno;
    if (call == OPEN) CHECK(close(result) == 0);
    return 0;
}

static void check_lookup(int call, const char *path, int expected) {
    for (int i = 0; i < WARM_UP; i++) {
        int found = look_up(call, path);
        if (found != expected) fprintf(stderr, "call %d on \"%s\" has error %d\n", call, path, found);
        CHECK(found == expected);
    }
}

static void search_like_a_compiler(void) {
    static int call;
    call = (call + 1) % LOOKUP_CALLS;
    CHECK(look_up(call, "a/b/name") == ENOENT && look_up(call, "spare/absent/name") == ENOENT);
    CHECK(look_up(READLINK, "a/b/file") == EINVAL);
}

static void failing_lookups_save_round_trips(void) {
    enter_settled_tree();
    check_round_trips_are_saved(search_like_a_compiler);
}

static void each_kind_of_path_keeps_its_own_error(void) {
    const struct {
        const char *path;
        int of_stat, of_lstat, of_readlink;
    } cases[] = {
        {"a/b/name", ENOENT, ENOENT, ENOENT},
        {"a/b/name/", ENOENT, ENOENT, ENOENT},
        {"a/b/name/../file", ENOENT, ENOENT, ENOENT},
        {"a//b/./name", ENOENT, ENOENT, ENOENT},
        {"a/b/file", 0, 0, EINVAL},
        {"a/b/file/", ENOTDIR, ENOTDIR, ENOTDIR},
        {"a/b/file/.", ENOTDIR, ENOTDIR, ENOTDIR},
        {"a/b/file/name", ENOTDIR, ENOTDIR, ENOTDIR},
        {"a/b/dangling", ENOENT, 0, 0},
        {"a/b/dangling/", ENOENT, ENOENT, ENOENT},
        {"link", 0, 0, 0},
        {"link/", 0, 0, EINVAL},
        {"a/b/../../spare/b/name", 0, 0, EINVAL},
        {"", ENOENT, ENOENT, ENOENT},
    };
    enter_settled_tree();
    /* In the second pass, what has been learned about the later paths could affect the earlier ones. */
    for (size_t i = 0; i < 2 * COUNT(cases); i++) {
        const typeof(*cases) *it = &cases[i % COUNT(cases)];
        check_lookup(READLINK, it->path, it->of_readlink);
        check_lookup(LSTAT, it->path, it->of_lstat);
        for (int call = STAT; call <= OPEN; call++) check_lookup(call, it->path, it->of_stat);
    }
}

static void arguments_other_than_the_path_still_count(void) {
    struct stat status;
    enter_settled_tree();
    int spare = open_file("spare/b", O_PATH);
    CHECK(chdir("a/b") == 0);
    check_lookup(STAT, "name", ENOENT);
    CHECK(fstatat(spare, "name", &status, 0) == 0);
    CHECK(fstatat(-1, "name", &status, 0) == -1 && errno == EBADF);
    CHECK(access("name", 0x100) == -1 && errno == EINVAL);
    CHECK(syscall(SYS_readlink, "name", &status, 0) == -1 && errno == EINVAL);
    CHECK(syscall(SYS_stat, 8, &status) == -1 && errno == EFAULT);
    CHECK(open("name", O_RDONLY | O_CREAT, 0600) >= 0);
    check_lookup(STAT, "name", 0);
}

static void relative_lookups_follow_the_working_directory(void) {
    enter_settled_tree();
    int first = open_file("a", O_PATH);
    CHECK(chdir("a") == 0);
    for (int i = 0; i < 2; i++) {
        check_lookup(STAT, "b/name", ENOENT);
        check_lookup(STAT, "b/file", 0);
        CHECK(chdir("../spare") == 0);
        check_lookup(STAT, "b/name", 0);
        check_lookup(STAT, "b/file", ENOENT);
        CHECK(fchdir(first) == 0);
    }
}

static const char *watched_path;
static int watched_call, error_before, error_after;

static bool lookup_has_changed(void) {
    int error = look_up(watched_call, watched_path);
    CHECK(error == error_before || error == error_after);
    return error == error_after;
}

static void observe_lookups(int call, const char *path, int before, void (*change)(void), int after) {
    watched_call = call;
    watched_path = path;
    error_before = before;
    error_after = after;
    for (enum announcement announcement = 0; announcement < ANNOUNCEMENTS; announcement++) {
        enter_settled_tree();
        observe(lookup_has_changed, change, announcement);
    }
}

static void exchange(const char *first, const char *second) {
    CHECK(renameat2(AT_FDCWD, first, AT_FDCWD, second, RENAME_EXCHANGE) == 0);
}

static void create_the_name(void) { create("a/b/name"); }

static void rename_the_name_in(void) { CHECK(rename("spare/b/name", "a/b/name") == 0); }

static void create_the_target(void) { create("spare/b/target"); }

static void lookups_see_a_new_name(void) {
    observe_lookups(OPEN, "a/b/name", ENOENT, create_the_name, 0);
    observe_lookups(STAT, "a/b/name", ENOENT, rename_the_name_in, 0);
    observe_lookups(STAT, "a/b/dangling", ENOENT, create_the_target, 0);
}

static void replace_the_file_by_a_link(void) { CHECK(rename("link", "a/b/file") == 0); }

static void rename_the_directory_away(void) { CHECK(rename("a/b", "a/c") == 0); }

static void readlink_sees_that_a_file_is_replaced_or_gone(void) {
    observe_lookups(READLINK, "a/b/file", EINVAL, replace_the_file_by_a_link, 0);
    observe_lookups(READLINK, "a/b/file", EINVAL, rename_the_directory_away, ENOENT);
}

static void replace_the_directory(void) { exchange("a/b", "spare/b"); }

static void replace_the_ancestor(void) { exchange("a", "spare"); }

static void redirect_the_link(void) { CHECK(symlink("spare", "new") == 0 && rename("new", "link") == 0); }

static void lookups_see_that_a_path_leads_to_another_directory(void) {
    observe_lookups(LSTAT, "a/b/name", ENOENT, replace_the_directory, 0);
    observe_lookups(ACCESS, "a/b/name", ENOENT, replace_the_ancestor, 0);
    observe_lookups(STAT, "link/b/name", ENOENT, redirect_the_link, 0);
}

static void forbid_the_directory(void) { CHECK(chmod("a/b", 0) == 0); }

static void forbid_the_ancestor(void) { CHECK(chmod("a", 0) == 0); }

static void lookups_see_that_a_directory_is_forbidden(void) {
    /* This fails for root, whom no mode keeps out. */
    CHECK(mkdir("closed", 0) == 0 && look_up(STAT, "closed/name") == EACCES);
    observe_lookups(STAT, "a/b/name", ENOENT, forbid_the_directory, EACCES);
    observe_lookups(OPEN, "a/b/name", ENOENT, forbid_the_ancestor, EACCES);
}

static int remove_entry(const char *path, const struct stat *, int kind, struct FTW *) {
    if (kind != FTW_DNR) return remove(path);
    return chmod(path, 0700) || nftw(path, remove_entry, 8, FTW_DEPTH | FTW_PHYS);
}

/* These are the programs that scenarios start with exec. */
static int continue_after_exec(char **argv) {
    input = atoi(argv[2]);
    next_number = atoi(argv[3]);
    if (strcmp(argv[1], "--map") == 0) {
        map_and_unmap_the_locked_file();
    } else {
        read_some_numbers();
        check_round_trips_are_saved(read_number);
        check_position();
    }
    return 0;
}

int main(int, char **argv) {
    /* The lookups come last, so that their directories settle while the other scenarios run. */
    const struct scenario scenarios[] = {
        SCENARIO(small_reads_save_round_trips),
        SCENARIO(reads_match_a_model_among_seeks_duplicates_and_writes),
        SCENARIO(reads_see_a_write_of_another_process),
        SCENARIO(reads_see_a_truncation_by_another_process),
        SCENARIO(reads_stop_at_the_end_and_continue_after_an_append),
        SCENARIO(bad_buffer_does_not_move_the_position),
        SCENARIO(reused_descriptor_reads_its_new_file),
        SCENARIO(child_continues_at_the_position_and_moves_it),
        SCENARIO(next_program_continues_at_the_position),
        SCENARIO(parent_and_child_read_each_number_once),
        SCENARIO(sender_and_receiver_of_a_descriptor_read_each_number_once),
        SCENARIO(loads_save_round_trips),
        SCENARIO(loads_see_a_write_whether_or_not_the_writer_stays),
        SCENARIO(loads_see_a_store_whether_or_not_its_mapping_stays),
        SCENARIO(spinning_on_a_word_ends),
        SCENARIO(load_is_not_older_than_the_clock_reading_before_it),
        SCENARIO(loads_between_timed_waits_see_a_change),
        SCENARIO(load_is_not_older_than_what_another_thread_has_received),
        SCENARIO(load_does_not_kill_the_holder_of_a_lease),
        SCENARIO(load_raises_sigbus_after_a_truncation),
        SCENARIO(copy_does_not_block_a_writer),
        SCENARIO(new_mapping_shows_a_store_that_preceded_it),
        SCENARIO(address_shows_what_was_mapped_there_last),
        SCENARIO(parent_and_child_both_see_a_write_after_the_fork),
        SCENARIO(copy_has_the_protection_of_its_mapping),
        SCENARIO(record_lock_outlives_mappings_of_its_file),
        SCENARIO(record_lock_outlives_mappings_of_the_next_program),
        SCENARIO(failing_lookups_save_round_trips),
        SCENARIO(each_kind_of_path_keeps_its_own_error),
        SCENARIO(arguments_other_than_the_path_still_count),
        SCENARIO(relative_lookups_follow_the_working_directory),
        SCENARIO(lookups_see_a_new_name),
        SCENARIO(readlink_sees_that_a_file_is_replaced_or_gone),
        SCENARIO(lookups_see_that_a_path_leads_to_another_directory),
        SCENARIO(lookups_see_that_a_directory_is_forbidden),
    };
    if (argv[1] && argv[1][0] == '-') return continue_after_exec(argv);
    shared = mmap(NULL, PAGE, WRITABLE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    CHECK(shared != MAP_FAILED && mkdtemp(in_memory) && chdir(mkdtemp((char[]){"foresight-XXXXXX"})) == 0);
    CHECK(getcwd(on_disk, sizeof on_disk));
    for (int tree = 0; tree < TREES; tree++) make_tree(tree);
    settling_time = time(NULL) + SETTLING_SECONDS;
    run_scenarios(argv, scenarios, COUNT(scenarios), in_remote_child);
    CHECK(nftw(in_memory, remove_entry, 8, FTW_DEPTH | FTW_PHYS) == 0);
    CHECK(nftw(on_disk, remove_entry, 8, FTW_DEPTH | FTW_PHYS) == 0);
    return 0;
}
