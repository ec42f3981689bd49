/* Memory is private until a thread leaves rank 0. Run one scenario at a time, in the child of a script, with
 * `--threads 6 --distribute always`. The seventh thread is then the first to leave. */
#include "scenario.h"

#include <fcntl.h>
#include <gnu/libc-version.h>
#include <pthread.h>
#include <semaphore.h>
#include <setjmp.h>
#include <signal.h>
#include <stdatomic.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/wait.h>

enum { HOME_THREADS = 6, WRITABLE = PROT_READ | PROT_WRITE, LINE_BYTES = 4096 };

extern char *__libc_stack_end;

static atomic_bool is_over;
static sem_t has_started;
static _Thread_local sigjmp_buf after_fault;

static char *map_pages(size_t pages) {
    char *memory = mmap(NULL, pages * PAGE, WRITABLE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(memory != MAP_FAILED);
    return memory;
}

/* Maps more pages than the file has. Its page N starts with the Nth letter. */
static char *map_letters(size_t file_pages, size_t pages) {
    FILE *file = tmpfile();
    for (size_t i = 0; i < file_pages; i++) CHECK(pwrite(fileno(file), &(char){'a' + i}, 1, i * PAGE) == 1);
    char *memory = mmap(NULL, pages * PAGE, WRITABLE, MAP_PRIVATE, fileno(file), 0);
    CHECK(memory != MAP_FAILED && fclose(file) == 0);
    return memory;
}

/* Finds the line of a file in /proc that describes an address, and returns the end of its mapping. */
static char *find_mapping(const char *path, const void *address, char line[LINE_BYTES]) {
    FILE *maps = fopen(path, "r");
    char *start, *end;
    do {
        CHECK(fgets(line, LINE_BYTES, maps) != NULL);
    } while (sscanf(line, "%p-%p", &start, &end) != 2 || (char *)address < start || (char *)address >= end);
    fclose(maps);
    return end;
}

/* Unlike maps, smaps shows what the kernel has really mapped. */
static bool is_private(const void *address) {
    char line[LINE_BYTES], permissions[5];
    find_mapping("/proc/self/smaps", address, line);
    CHECK(sscanf(line, "%*s %4s", permissions) == 1);
    return permissions[3] == 'p';
}

static void on_fault(int) { siglongjmp(after_fault, 1); }

static bool is_readable(volatile char *address) {
    if (sigsetjmp(after_fault, true)) return false;
    (void)*address;
    return true;
}

static bool is_writable(volatile char *address) {
    if (sigsetjmp(after_fault, true)) return false;
    *address = *address;
    return true;
}

static void catch_faults(void) {
    signal(SIGSEGV, on_fault);
    signal(SIGBUS, on_fault);
}

static void in_child(void (*function)(void)) {
    int status;
    pid_t child = fork();
    if (child == 0) {
        function();
        _exit(0);
    }
    CHECK(waitpid(child, &status, 0) == child && status == 0);
}

typedef void *(*thread_body)(void *);

static void *idle(void *) {
    sem_post(&has_started);
    while (!is_over) usleep(1000);
    return NULL;
}

static void *call_remotely(void *function) {
    CHECK(is_native() || is_remote());
    ((void (*)(void))function)();
    return NULL;
}

/* Fills rank 0 with threads, and then runs one more. */
static void run_beside(const thread_body bodies[HOME_THREADS - 1], thread_body last, void *argument) {
    pthread_t threads[HOME_THREADS];
    for (int i = 0; i < HOME_THREADS - 1; i++) {
        CHECK(pthread_create(&threads[i], NULL, bodies[i] ? bodies[i] : idle, NULL) == 0);
        CHECK(sem_wait(&has_started) == 0);
    }
    CHECK(is_private(threads));
    CHECK(pthread_create(&threads[HOME_THREADS - 1], NULL, last, argument) == 0);
    CHECK(pthread_join(threads[HOME_THREADS - 1], NULL) == 0);
    is_over = true;
    for (int i = 0; i < HOME_THREADS - 1; i++) CHECK(pthread_join(threads[i], NULL) == 0);
}

static void on_other_rank(void (*function)(void)) {
    run_beside((thread_body[HOME_THREADS - 1]){}, call_remotely, function);
    CHECK(is_native() || !is_private(&is_over));
}

static void check_that_pages_are_inherited(void) {
    long kibibytes = -1;
    FILE *totals = fopen("/proc/self/smaps_rollup", "r");
    for (char line[LINE_BYTES]; fgets(line, sizeof line, totals);) sscanf(line, "Private_Dirty: %ld", &kibibytes);
    CHECK(kibibytes > 0 && kibibytes < 16 << 10);
}

static void fork_copies_nothing(void) {
    memset(map_pages(64 * MIB / PAGE), 1, 64 * MIB);
    in_child(check_that_pages_are_inherited);
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, idle, NULL) == 0);
    in_child(check_that_pages_are_inherited);
    is_over = true;
    CHECK(pthread_join(thread, NULL) == 0);
}

static void files_are_mapped(void) {
    FILE *file = tmpfile();
    CHECK(pwrite(fileno(file), "a", 1, 0) == 1);
    char *memory = mmap(NULL, PAGE, WRITABLE, MAP_PRIVATE, fileno(file), 0);
    CHECK(pwrite(fileno(file), "b", 1, 0) == 1 && *memory == 'b');
}

static void check_maps(void) {
    char line[LINE_BYTES];
    char *top = find_mapping("/proc/self/maps", __libc_stack_end, line);
    CHECK(strstr(line, "[stack]") && top - __libc_stack_end < MIB);
    find_mapping("/proc/self/maps", gnu_get_libc_version(), line);
    CHECK(strstr(line, "/libc.so") && strstr(line, " r--p "));
    find_mapping("/proc/self/maps", sbrk(PAGE), line);
    CHECK(strstr(line, "[heap]") != NULL);
}

static void maps_name_the_stack_the_heap_and_the_libraries(void) {
    check_maps();
    on_other_rank(check_maps);
    in_child(check_maps);
}

static char *anonymous, *letters, *advised;

static void check_mappings(void) {
    CHECK(anonymous[0] == 1 && is_writable(anonymous));
    CHECK(anonymous[PAGE] == 2 && !is_writable(anonymous + PAGE));
    CHECK(!is_readable(anonymous + 2 * PAGE) && !is_readable(anonymous + 3 * PAGE));
    CHECK(letters[0] == 'x' && letters[PAGE] == 'b' && letters[2 * PAGE] == 'y');
    CHECK(!is_readable(letters + 3 * PAGE));
}

static void check_and_discard(void) {
    check_mappings();
    CHECK(mprotect(anonymous + 2 * PAGE, PAGE, PROT_READ) == 0 && anonymous[2 * PAGE] == 3);
    CHECK(madvise(anonymous + PAGE, PAGE, MADV_DONTNEED) == 0 && anonymous[PAGE] == 0);
    CHECK(madvise(letters, PAGE, MADV_DONTNEED) == 0 && letters[0] == 'a' && letters[2 * PAGE] == 'y');
}

static char *withheld_letters;

static void check_in_child(void) {
    CHECK(!is_readable(advised) && !is_readable(withheld_letters));
    CHECK(advised[PAGE] == 0 && advised[2 * PAGE] == 7);
    check_and_discard();
}

static void mappings_keep_their_contents_protection_and_advice(void) {
    anonymous = map_pages(4);
    letters = map_letters(3, 4);
    withheld_letters = map_letters(1, 1);
    advised = memset(map_pages(3), 7, 3 * PAGE);
    for (int page = 0; page < 4; page++) anonymous[page * PAGE] = page + 1;
    letters[0] = 'x';
    letters[2 * PAGE] = 'y';
    CHECK(mprotect(anonymous + PAGE, PAGE, PROT_READ) == 0);
    CHECK(mprotect(anonymous + 2 * PAGE, PAGE, PROT_NONE) == 0);
    CHECK(madvise(advised, PAGE, MADV_DONTFORK) == 0 && madvise(advised + PAGE, PAGE, MADV_WIPEONFORK) == 0);
    CHECK(madvise(withheld_letters, PAGE, MADV_DONTFORK) == 0);
    CHECK(munmap(anonymous + 3 * PAGE, PAGE) == 0);
    catch_faults();

    in_child(check_in_child);
    on_other_rank(check_mappings);
    in_child(check_in_child);
    check_and_discard();
}

enum { COUNTED_PAGES = 32 * MIB / PAGE };

static void *count_on_each_page(void *) {
    volatile long *counters = (long *)map_pages(COUNTED_PAGES);
    for (long round = 0; round < 2 || !is_over; round++) {
        for (size_t page = 0; page < COUNTED_PAGES; page++) CHECK(counters[page * PAGE / sizeof(long)]++ == round);
        if (round == 0) sem_post(&has_started);
    }
    return NULL;
}

static void *copy_through_a_pipe(void *) {
    int ends[2];
    CHECK(pipe(ends) == 0);
    sem_post(&has_started);
    for (long sent = 1, received; !is_over; sent++) {
        CHECK(write(ends[1], &sent, sizeof sent) == sizeof sent);
        CHECK(read(ends[0], &received, sizeof received) == sizeof received && received == sent);
    }
    return NULL;
}

static sem_t wake_up;

static void *sleep_until_woken(void *) {
    sem_post(&has_started);
    CHECK(sem_wait(&wake_up) == 0);
    return NULL;
}

static void *try_a_read_only_page(void *) {
    char *page = map_pages(1);
    int zeros = open("/dev/zero", O_RDONLY);
    CHECK(mprotect(page, PAGE, PROT_READ) == 0);
    sem_post(&has_started);
    while (!is_over) CHECK(is_readable(page) && !is_writable(page) && read(zeros, page, 1) == -1);
    return NULL;
}

static atomic_bool has_left;

/* The child of a vfork uses the memory too, although it is no thread of the process. */
static void *wait_in_a_vfork_child(void *) {
    int status;
    pid_t child = vfork();
    if (child == 0) {
        sem_post(&has_started);
        while (!has_left) {}
        _exit(0);
    }
    CHECK(waitpid(child, &status, 0) == child && status == 0);
    return NULL;
}

static void announce_departure(void) {
    has_left = true;
    sem_post(&wake_up);
}

static void threads_notice_nothing_while_their_memory_is_shared(void) {
    const thread_body bodies[] = {count_on_each_page, copy_through_a_pipe, sleep_until_woken,
                                  try_a_read_only_page, wait_in_a_vfork_child};
    catch_faults();
    run_beside(bodies, call_remotely, announce_departure);
}

static void *check_that_it_is_home(void *) {
    CHECK(!is_remote());
    return NULL;
}

/* The kernel does not let such a process read its own page map. */
static void undumpable_process_stays_home(void) {
    CHECK(prctl(PR_SET_DUMPABLE, 0) == 0);
    run_beside((thread_body[HOME_THREADS - 1]){}, check_that_it_is_home, NULL);
    CHECK(is_private(&is_over));
}

/* The kernel would refuse the first step, and `cp --force` would then replace the file instead. */
static void executable_can_be_overwritten(void) {
    char path[LINE_BYTES] = {}, line[LINE_BYTES];
    CHECK(readlink("/proc/self/exe", path, sizeof path - 1) > 0);
    CHECK(open(path, O_WRONLY | O_TRUNC) >= 0 || errno == ETXTBSY);
    find_mapping("/proc/self/maps", executable_can_be_overwritten, line);
    CHECK(strstr(line, path) != NULL);
}

static void limit_on_data_does_not_count_reservations(void) {
    CHECK(setrlimit(RLIMIT_DATA, &(struct rlimit){200 * MIB, 200 * MIB}) == 0);
    *map_pages(1) = 1;
}

static void *take_high_descriptors(void *) {
    CHECK(setrlimit(RLIMIT_NOFILE, &(struct rlimit){1024, 1024}) == 0);
    while (fcntl(STDIN_FILENO, F_DUPFD, 100) >= 0) {}
    return idle(NULL);
}

static void process_without_high_descriptors_stays_home(void) {
    const thread_body bodies[HOME_THREADS - 1] = {take_high_descriptors};
    run_beside(bodies, check_that_it_is_home, NULL);
}

static void threads_stay_home_after_a_vfork_child_has_changed_its_user(void) {
    enum { NOBODY = 65534 };
    int status;
    pid_t child = vfork();
    if (child == 0) _exit(syscall(SYS_setuid, NOBODY));
    CHECK(waitpid(child, &status, 0) == child && status == 0);
    run_beside((thread_body[HOME_THREADS - 1]){}, check_that_it_is_home, NULL);
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(fork_copies_nothing),
        SCENARIO(files_are_mapped),
        SCENARIO(maps_name_the_stack_the_heap_and_the_libraries),
        SCENARIO(mappings_keep_their_contents_protection_and_advice),
        SCENARIO(threads_notice_nothing_while_their_memory_is_shared),
        SCENARIO(undumpable_process_stays_home),
        SCENARIO(executable_can_be_overwritten),
        SCENARIO(limit_on_data_does_not_count_reservations),
        SCENARIO(process_without_high_descriptors_stays_home),
        SCENARIO(threads_stay_home_after_a_vfork_child_has_changed_its_user),
    };
    sem_init(&has_started, false, 0);
    sem_init(&wake_up, false, 0);
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_main_thread);
}
