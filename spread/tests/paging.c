/* Programs that need more memory than the job may keep on rank 0. The variable MIB says how much.
 *
 * In `threads_fork_and_remap`, the variable SEED chooses the steps and STEPS their number. */
#include "scenario.h"

#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <spawn.h>
#include <stdatomic.h>
#include <stdint.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/uio.h>

enum { WORDS = PAGE / sizeof(uint64_t), WRITABLE = PROT_READ | PROT_WRITE, THREADS = 4, REGIONS = 3 };

typedef uint64_t page_t[WORDS];

static long setting(const char *name, long otherwise) { return getenv(name) ? atol(getenv(name)) : otherwise; }

static size_t all_pages(void) { return setting("MIB", 96) * (MIB / PAGE); }

static uint64_t mix(uint64_t value) {
    value = (value ^ value >> 30) * 0xbf58476d1ce4e5b9;
    value = (value ^ value >> 27) * 0x94d049bb133111eb;
    return value ^ value >> 31;
}

/* The tag of a page determines each of its bytes. Tag 0 stands for zeros. */
static void fill(uint64_t *page, uint64_t tag) {
    for (size_t index = 0; index < WORDS; index++) page[index] = tag * (2 * index + 1);
}

static void check_page(const uint64_t *page, uint64_t tag) {
    for (size_t index = 0; index < WORDS; index++) {
        if (page[index] == tag * (2 * index + 1)) continue;
        fprintf(stderr, "%p has %#lx instead of %#lx\n", page + index, page[index], tag * (2 * index + 1));
        CHECK(false);
    }
}

static page_t *map_pages(size_t count) {
    page_t *pages = mmap(NULL, count * PAGE, WRITABLE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    CHECK(pages != MAP_FAILED);
    return pages;
}

static void fill_all(page_t *pages, size_t count, uint64_t seed) {
    for (size_t page = 0; page < count; page++) fill(pages[page], mix(seed + page));
}

static void check_all(page_t *pages, size_t count, uint64_t seed) {
    for (size_t page = 0; page < count; page++) check_page(pages[page], mix(seed + page));
}

static page_t *map_filled(uint64_t seed) {
    page_t *pages = map_pages(all_pages());
    fill_all(pages, all_pages(), seed);
    return pages;
}

static void check_and_unmap(page_t *pages, uint64_t seed) {
    check_all(pages, all_pages(), seed);
    CHECK(munmap(pages, all_pages() * PAGE) == 0);
}

/* Pushes all other memory out. */
static void fill_and_check(void) { check_and_unmap(map_filled(1), 1); }

/* The randomized scenario. Each thread has regions of its own, and a model of their pages. */

struct region {
    page_t *pages;
    size_t count;
    uint64_t *tags;
};

static thread_local struct region regions[REGIONS];
static thread_local uint64_t random_state;
static thread_local int depth;
/* All threads count in these words, which lie in different units and are mostly read. */
static _Atomic uint64_t (*counters)[64 * WORDS];
static atomic_long increments, signals;
enum { COUNTERS = 16 };

static uint64_t random_word(void) { return mix(random_state += 0x9e3779b97f4a7c15); }

static size_t below(size_t limit) { return random_word() % limit; }

static size_t max_pages(void) { return 2 * all_pages() / THREADS / REGIONS; }

struct span {
    size_t start, count, end;
};

/* Chooses a few pages, a few units or much of a region. */
static struct span choose_span(const struct region *region) {
    size_t limits[] = {4, 200, region->count};
    size_t start = below(region->count), count = 1 + below(limits[below(COUNT(limits))]);
    if (count > region->count - start) count = region->count - start;
    return (struct span){start, count, start + count};
}

static void check_span(const struct region *region, struct span span) {
    bool descends = below(2);
    for (size_t step = 0; step < span.count; step++) {
        size_t page = descends ? span.end - 1 - step : span.start + step;
        check_page(region->pages[page], region->tags[page]);
    }
}

static void check_regions(void) {
    for (struct region *region = regions; region < regions + REGIONS; region++) {
        check_span(region, (struct span){0, region->count, region->count});
    }
}

static void clear_tags(struct region *region, size_t start, size_t end) {
    for (size_t page = start; page < end; page++) region->tags[page] = 0;
}

static void write_span(struct region *region, struct span span) {
    for (size_t page = span.start; page < span.end; page++) {
        fill(region->pages[page], region->tags[page] = random_word());
    }
}

static void map_anew(struct region *region) {
    CHECK(region->count == 0 || munmap(region->pages, region->count * PAGE) == 0);
    region->count = max_pages() / 4 + below(max_pages() / 2);
    region->pages = map_pages(region->count);
    clear_tags(region, 0, region->count);
    write_span(region, (struct span){0, region->count, region->count});
}

static void read_pages(struct region *region) { check_span(region, choose_span(region)); }

static void write_pages(struct region *region) { write_span(region, choose_span(region)); }

static void discard_pages(struct region *region) {
    struct span span = choose_span(region);
    CHECK(madvise(region->pages[span.start], span.count * PAGE, MADV_DONTNEED) == 0);
    clear_tags(region, span.start, span.end);
}

static void free_and_rewrite_pages(struct region *region) {
    struct span span = choose_span(region);
    CHECK(madvise(region->pages[span.start], span.count * PAGE, MADV_FREE) == 0);
    write_span(region, span);
}

static void map_over_all_pages(struct region *region) {
    int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_FIXED;
    CHECK(mmap(region->pages, region->count * PAGE, WRITABLE, flags, -1, 0) == region->pages);
    clear_tags(region, 0, region->count);
    write_pages(region);
}

/* The parts into which mprotect or madvise have split a mapping do not always join again after a fork. */
static bool is_refused_as_split(const void *result) {
    CHECK(result != MAP_FAILED || (errno == EFAULT && depth > 0));
    return result == MAP_FAILED;
}

static void resize(struct region *region) {
    size_t count = max_pages() / 4 + below(max_pages() / 2);
    page_t *pages = mremap(region->pages, region->count * PAGE, count * PAGE, MREMAP_MAYMOVE);
    if (is_refused_as_split(pages)) return;
    region->pages = pages;
    clear_tags(region, region->count, count);
    region->count = count;
}

/* The target is not aligned like the source, and has contents that must disappear. */
static void move_over_other_pages(struct region *region) {
    size_t shift = 1 + below(100), bytes = region->count * PAGE;
    page_t *target = map_pages(shift + region->count);
    fill_all(target, shift + region->count / 8, 7);
    if (is_refused_as_split(mremap(region->pages, bytes, bytes, MREMAP_MAYMOVE | MREMAP_FIXED, target[shift]))) return;
    check_all(target, shift, 7);
    CHECK(munmap(target, shift * PAGE) == 0);
    region->pages = target + shift;
}

static void cut_off_the_start(struct region *region) {
    size_t count = below(region->count / 8 + 1);
    CHECK(count == 0 || munmap(region->pages, count * PAGE) == 0);
    region->pages += count;
    region->count -= count;
    memmove(region->tags, region->tags + count, region->count * sizeof *region->tags);
}

static void protect_for_a_while(struct region *region) {
    int protections[] = {PROT_NONE, PROT_READ, WRITABLE | PROT_EXEC}, protection = protections[below(3)];
    struct span span = choose_span(region);
    CHECK(mprotect(region->pages[span.start], span.count * PAGE, protection) == 0);
    if (protection != PROT_NONE) read_pages(region);
    for (struct region *other = regions; other < regions + REGIONS; other++) {
        if (other != region) read_pages(other);
    }
    CHECK(mprotect(region->pages[span.start], span.count * PAGE, WRITABLE) == 0);
}

static void copy_through_a_file(struct region *region) {
    struct span from = choose_span(region);
    size_t to = below(region->count - from.count + 1);
    ssize_t bytes = from.count * PAGE;
    char name[] = "paging.XXXXXX";
    int file = mkstemp(name);
    CHECK(unlink(name) == 0 && write(file, region->pages[from.start], bytes) == bytes);
    CHECK(pread(file, region->pages[to], bytes, 0) == bytes && close(file) == 0);
    memmove(region->tags + to, region->tags + from.start, from.count * sizeof *region->tags);
}

/* A store that slipped in before a fetched page is protected, or during its eviction, would be lost. */
static void count(struct region *) {
    for (int step = 0; step < 200; step++) {
        _Atomic uint64_t *counter = counters[below(COUNTERS)];
        if (*counter % 2 == 0 || below(2) == 0) {
            atomic_fetch_add(counter, 1);
            increments++;
        }
    }
}

static void run_a_command(struct region *region) {
    size_t page = below(region->count);
    char *arguments[] = {strcpy((char *)region->pages[page], "/bin/true"), NULL};
    read_pages(&regions[(region - regions + 1) % REGIONS]);
    pid_t child;
    CHECK(posix_spawn(&child, arguments[0], NULL, NULL, arguments, environ) == 0 && wait_for_child(child) == 0);
    fill(region->pages[page], region->tags[page]);
}

static void take_step(void);

static void diverge(void) {
    depth++;
    random_state = random_word();
    for (int step = 0; step < 6; step++) take_step();
    check_regions();
}

static void fork_and_diverge(struct region *region) {
    if (depth == 2) return;
    struct span span = choose_span(region);
    bool wipes = below(4) == 0;
    CHECK(!wipes || madvise(region->pages[span.start], span.count * PAGE, MADV_WIPEONFORK) == 0);
    pid_t child = fork();
    CHECK(child >= 0);
    CHECK(!wipes || madvise(region->pages[span.start], span.count * PAGE, MADV_KEEPONFORK) == 0);
    if (child == 0) {
        if (wipes) clear_tags(region, span.start, span.end);
        diverge();
        _exit(0);
    }
    /* The parent reuses its slots meanwhile, unless it knows that the child needs them. */
    for (region = regions; region < regions + REGIONS; region++) write_pages(region);
    CHECK(wait_for_child(child) == 0);
}

static void (*const STEP_KINDS[])(struct region *) = {
    map_anew,           read_pages,  read_pages, write_pages,           write_pages,       discard_pages,
    map_over_all_pages, resize,      count,      move_over_other_pages, cut_off_the_start, protect_for_a_while,
    copy_through_a_file, run_a_command, fork_and_diverge, free_and_rewrite_pages, count,
};

static void take_step(void) { STEP_KINDS[below(COUNT(STEP_KINDS))](&regions[below(REGIONS)]); }

static void *take_steps(void *number) {
    random_state = mix(setting("SEED", 0) * THREADS + (uintptr_t)number);
    for (struct region *region = regions; region < regions + REGIONS; region++) {
        region->tags = calloc(max_pages(), sizeof *region->tags);
        map_anew(region);
    }
    for (size_t kind = 0; kind < COUNT(STEP_KINDS); kind++) STEP_KINDS[kind](&regions[below(REGIONS)]);
    for (long step = setting("STEPS", 40); step > 0; step--) take_step();
    check_regions();
    return NULL;
}

static void count_signal(int) {
    atomic_fetch_add(counters[signals++ % COUNTERS], 1);
}

static void threads_fork_and_remap(void) {
    const struct itimerval often = {{0, 5000}, {0, 5000}}, never = {};
    counters = (void *)map_pages(COUNTERS * sizeof *counters / PAGE);
    CHECK(sigaction(SIGALRM, &(struct sigaction){.sa_handler = count_signal, .sa_flags = SA_RESTART}, NULL) == 0);
    CHECK(setitimer(ITIMER_REAL, &often, NULL) == 0);
    pthread_t threads[THREADS];
    for (uintptr_t number = 1; number < THREADS; number++) {
        CHECK(pthread_create(&threads[number], NULL, take_steps, (void *)number) == 0);
    }
    take_steps(0);
    for (int number = 1; number < THREADS; number++) CHECK(pthread_join(threads[number], NULL) == 0);
    CHECK(setitimer(ITIMER_REAL, &never, NULL) == 0 && signal(SIGALRM, SIG_IGN) != SIG_ERR);
    long total = 0;
    for (int counter = 0; counter < COUNTERS; counter++) total += *counters[counter];
    CHECK(total == increments + signals);
}

/* The other scenarios. */

static page_t *inherited;

static void check_and_overwrite_inherited(void) {
    check_all(inherited, all_pages(), 2);
    fill_all(inherited, all_pages() / 2, getpid());
    check_all(inherited, all_pages() / 2, getpid());
}

static void children_inherit_far_memory(void) {
    inherited = map_filled(2);
    pid_t children[] = {start_child(check_and_overwrite_inherited), start_child(check_and_overwrite_inherited)};
    fill_all(inherited, all_pages(), 3);
    for (size_t child = 0; child < COUNT(children); child++) CHECK(wait_for_child(children[child]) == 0);
    check_and_unmap(inherited, 3);
}

static void child_outlives_the_owner_of_its_memory(void) {
    int ends[2];
    char byte;
    CHECK(pipe(ends) == 0);
    if (fork() == 0) {
        pid_t parent = getpid();
        page_t *pages = map_filled(4);
        if (fork() > 0) _exit(0);
        while (getppid() == parent) sched_yield();
        check_and_unmap(pages, 4);
        CHECK(write(ends[1], "", 1) == 1);
        _exit(0);
    }
    CHECK(close(ends[1]) == 0 && wait(NULL) > 0 && read(ends[0], &byte, 1) == 1 && close(ends[0]) == 0);
}

static void sleeping_parent_makes_room_for_a_command(void) {
    page_t *pages = map_filled(5);
    CHECK(system("exec paging fill_and_check >/dev/null") == 0);
    check_and_unmap(pages, 5);
}

static void one_call_transfers_all_of_the_memory(void) {
    ssize_t bytes = all_pages() * PAGE;
    page_t *pages = map_filled(6);
    int file = open("paging.data", O_RDWR | O_CREAT | O_EXCL, 0600), ends[2];
    CHECK(unlink("paging.data") == 0 && write(file, pages, bytes) == bytes);
    memset(pages, 1, bytes);
    struct iovec halves[] = {{pages, bytes / 2}, {(char *)pages + bytes / 2, bytes / 2}};
    CHECK(preadv(file, halves, 2, 0) == bytes && read(file, pages, bytes) == 0 && close(file) == 0);

    CHECK(pipe(ends) == 0);
    pid_t child = fork();
    if (child == 0) _exit(write(ends[1], pages, bytes) != bytes);
    FILE *stream = fdopen(ends[0], "r");
    for (size_t index = 0; index < all_pages(); index++) {
        page_t page;
        CHECK(fread(page, PAGE, 1, stream) == 1);
        check_page(page, mix(6 + index));
    }
    CHECK(wait_for_child(child) == 0 && fclose(stream) == 0 && close(ends[1]) == 0);

    CHECK(socketpair(AF_UNIX, SOCK_STREAM, 0, ends) == 0);
    child = fork();
    if (child == 0) _exit(sendmsg(ends[1], &(struct msghdr){.msg_iov = halves, .msg_iovlen = 2}, 0) != bytes);
    memset(pages, 1, bytes);
    CHECK(recv(ends[0], pages, bytes, MSG_WAITALL) == bytes && wait_for_child(child) == 0);
    CHECK(close(ends[0]) == 0 && close(ends[1]) == 0);
    check_and_unmap(pages, 6);
}

/* Either would exceed the cluster if it took whole units. */
static void scattered_touches_and_zeros_take_little(void) {
    size_t stride = 128, count = 16 * all_pages();
    page_t *pages = map_pages(count);
    for (size_t page = 0; page < count; page += stride) fill(pages[page], page);
    for (size_t page = 0; page < count; page += stride) check_page(pages[page], page);
    CHECK(munmap(pages, count * PAGE) == 0);
    pages = map_pages(count / 2);
    for (size_t page = 0; page < count / 2; page++) CHECK(*(volatile uint64_t *)pages[page] == 0);
    CHECK(munmap(pages, count / 2 * PAGE) == 0);
}

static void every_other_page_is_discarded(void) {
    page_t *pages = map_filled(16);
    for (size_t page = 0; page < all_pages(); page += 2) CHECK(madvise(pages[page], PAGE, MADV_DONTNEED) == 0);
    for (size_t page = 0; page < all_pages(); page++) check_page(pages[page], page % 2 ? mix(16 + page) : 0);
    CHECK(munmap(pages, all_pages() * PAGE) == 0);
}

static void *wait_on_first_word(void *pages) {
    while (*(volatile int *)pages == 0) syscall(SYS_futex, pages, FUTEX_WAIT, 0, NULL);
    return NULL;
}

/* A JVM places its heap in this way. */
static void mapping_at_a_chosen_address_is_paged(void) {
    int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED_NOREPLACE, ends[2];
    page_t *pages = mmap((void *)0x80000000, (1 + all_pages()) * PAGE, WRITABLE, flags, -1, 0);
    pthread_t waiter;
    CHECK(pages == (void *)0x80000000 && pthread_create(&waiter, NULL, wait_on_first_word, pages) == 0);
    inherited = pages + 1;
    fill_all(inherited, all_pages(), 2);
    CHECK(pipe(ends) == 0 && write(ends[1], inherited[100], PAGE) == PAGE && read(ends[0], pages, PAGE) == PAGE);
    check_page(*pages, mix(2 + 100));
    fill_and_check();
    CHECK(syscall(SYS_futex, pages, FUTEX_WAKE, 1) >= 0 && pthread_join(waiter, NULL) == 0);
    CHECK(wait_for_child(start_child(check_and_overwrite_inherited)) == 0);
    check_and_unmap(inherited, 2);
    CHECK(munmap(pages, PAGE) == 0 && close(ends[0]) == 0 && close(ends[1]) == 0);
}

static pthread_mutex_t *lock;

static void *take_lock(void *) {
    CHECK(pthread_mutex_lock(lock) == 0 && pthread_mutex_unlock(lock) == 0);
    return NULL;
}

static void hand_over_a_lock_with_inheritance(void) {
    pthread_mutexattr_t attributes;
    pthread_t waiter;
    lock = (pthread_mutex_t *)map_pages(1);
    pthread_mutexattr_init(&attributes);
    pthread_mutexattr_setprotocol(&attributes, PTHREAD_PRIO_INHERIT);
    CHECK(pthread_mutex_init(lock, &attributes) == 0 && pthread_mutex_lock(lock) == 0);
    CHECK(pthread_create(&waiter, NULL, take_lock, NULL) == 0);
    fill_and_check();
    CHECK(pthread_mutex_unlock(lock) == 0 && pthread_join(waiter, NULL) == 0);
}

static void *fill_and_die(void *) {
    fill_and_check();
    kill(getpid(), SIGKILL);
    return NULL;
}

static void die_with_a_robust_lock(void) {
    pthread_t killer;
    CHECK(pthread_mutex_lock(lock) == 0 && pthread_create(&killer, NULL, fill_and_die, NULL) == 0);
    pause();
}

static void kernel_finds_the_words_of_locks(void) {
    CHECK(wait_for_child(start_child(hand_over_a_lock_with_inheritance)) == 0);
    pthread_mutexattr_t attributes;
    lock = mmap(NULL, PAGE, WRITABLE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    pthread_mutexattr_init(&attributes);
    pthread_mutexattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED);
    pthread_mutexattr_setrobust(&attributes, PTHREAD_MUTEX_ROBUST);
    CHECK(pthread_mutex_init(lock, &attributes) == 0);
    CHECK(wait_for_child(start_child(die_with_a_robust_lock)) == SIGKILL);
    CHECK(pthread_mutex_trylock(lock) == EOWNERDEAD);
}

static void enter_a_namespace(void) {
    page_t *pages = map_filled(8);
    CHECK(unshare(CLONE_NEWUSER) == 0);
    check_and_unmap(pages, 8);
}

static void process_still_has_a_single_thread(void) { CHECK(wait_for_child(start_child(enter_a_namespace)) == 0); }

static void *check_from_another_rank(void *pages) {
    await_departure();
    check_and_unmap(pages, 9);
    return NULL;
}

/* This is for `--distribute always`, as the child of a script. */
static void threads_spread_afterwards(void) {
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, check_from_another_rank, map_filled(9)) == 0);
    CHECK(pthread_join(thread, NULL) == 0);
}

static atomic_bool has_left, is_told;

static void *compute_until_one_has_left(void *) {
    for (pid_t home = getpid(); !has_left; compute_briefly()) {
        if (local_pid() != home) has_left = true;
    }
    return NULL;
}

static void *keep_counting(void *counter) {
    long count = 0;
    for (; !is_told; usleep(1000)) CHECK((*(volatile long *)counter)++ == count++);
    return NULL;
}

/* The threads make the memory shared, and the main thread then outgrows its node until the test has seen the
 * notice. The initialized array is a changed copy of a file. */
static void spread_memory_becomes_private_again(void) {
    static long initialized[2 * WORDS] = {1, 2};
    pthread_t threads[THREADS];
    for (int i = 0; i < THREADS; i++) CHECK(pthread_create(&threads[i], NULL, compute_until_one_has_left, NULL) == 0);
    for (int i = 0; i < THREADS; i++) CHECK(pthread_join(threads[i], NULL) == 0);

    page_t *guarded = map_pages(2), *pages = map_pages(all_pages());
    fill_all(guarded, 2, 13);
    initialized[0] = 3;
    CHECK(mprotect(guarded, PAGE, PROT_NONE) == 0 && madvise(guarded[1], PAGE, MADV_WIPEONFORK) == 0);
    CHECK(pthread_create(&threads[0], NULL, keep_counting, &initialized[WORDS]) == 0);
    CHECK(pthread_create(&threads[1], NULL, keep_counting, map_pages(1)) == 0);
    CHECK(fcntl(0, F_SETFL, O_NONBLOCK) == 0);
    char byte;
    for (uint64_t seed = 0; read(0, &byte, 1) < 0; seed++) {
        fill_all(pages, all_pages(), seed);
        check_all(pages, all_pages(), seed);
    }
    is_told = true;
    CHECK(pthread_join(threads[0], NULL) == 0 && pthread_join(threads[1], NULL) == 0);

    CHECK(initialized[0] == 3 && initialized[1] == 2 && munmap(pages, all_pages() * PAGE) == 0);
    CHECK(access((char *)guarded, F_OK) == -1 && errno == EFAULT && mprotect(guarded, PAGE, PROT_READ) == 0);
    check_all(guarded, 2, 13);
    pid_t child = fork();
    if (child == 0) _exit(guarded[1][0] != 0);
    CHECK(wait_for_child(child) == 0);
}

/* The memory is shared and twice the size of the control group, so a child cannot get a copy. This is for
 * `--distribute always`. */
static void spread_memory_is_too_large_to_copy(void) {
    inherited = map_filled(2);
    CHECK(wait_for_child(start_child(check_and_overwrite_inherited)) == 0);
    check_and_unmap(inherited, 2);
}

static void *do_nothing(void *) { return NULL; }

static void fork_in_full_host(void) {
    /* The first thread makes a part of the runtime's own memory shared, which each child gets a copy of. */
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, do_nothing, NULL) == 0 && pthread_join(thread, NULL) == 0);
    page_t *pages = map_filled(17);
    /* Nothing can page this out, and it takes a part of the host's reserve. */
    size_t bytes = setting("BALLAST_MIB", 0) * MIB;
    char *ballast = mmap(NULL, bytes, WRITABLE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    CHECK(ballast != MAP_FAILED);
    for (size_t offset = 0; offset < bytes; offset += PAGE) {
        ballast[offset] = 1;
        if (offset % (MIB / 4) == 0) usleep(5000);
    }
    CHECK(wait_for_child(start_child(compute_briefly)) == 0 && munmap(ballast, bytes) == 0);
    check_and_unmap(pages, 17);
}

static void *fault_at_once(void *) {
    static atomic_long threads;
    random_state = threads++;
    for (int step = 0; step < 10; step++) {
        size_t page = below(all_pages());
        check_page(inherited[page], mix(14 + page));
    }
    return NULL;
}

/* Each thread pins a page at the end of its stack, and together they want more units than fit. */
static void many_threads_make_progress(void) {
    pthread_t threads[200];
    inherited = map_filled(14);
    for (size_t i = 0; i < COUNT(threads); i++) CHECK(pthread_create(&threads[i], NULL, fault_at_once, NULL) == 0);
    for (size_t i = 0; i < COUNT(threads); i++) CHECK(pthread_join(threads[i], NULL) == 0);
    check_and_unmap(inherited, 14);
}

static void failed_mapping_leaves_no_units_behind(void) {
    page_t *pages = map_filled(15);
    size_t kept = all_pages() - 256;
    int file = open("/proc/version", O_RDONLY);
    CHECK(mmap(pages[kept], 256 * PAGE, PROT_READ, MAP_PRIVATE | MAP_FIXED, file, 0) == MAP_FAILED);
    fill_and_check();
    check_all(pages, kept, 15);
    CHECK(munmap(pages, all_pages() * PAGE) == 0 && close(file) == 0);
}

/* The test changes the cluster in the pause. */
static void pause_with_far_memory(void) {
    page_t *pages = map_filled(10);
    puts("filled");
    fflush(stdout);
    getchar();
    check_all(pages, all_pages(), 10);
    fill_all(pages, all_pages(), 11);
    check_and_unmap(pages, 11);
}

static void thrash_until_told(void) {
    page_t *pages = map_filled(12);
    CHECK(fcntl(0, F_SETFL, O_NONBLOCK) == 0);
    for (char byte; read(0, &byte, 1) < 0;) {
        for (int step = 0; step < 100; step++) pages[below(all_pages())][0]++;
    }
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(fill_and_check),
        SCENARIO(spread_memory_becomes_private_again),
        SCENARIO(spread_memory_is_too_large_to_copy),
        SCENARIO(fork_in_full_host),
        SCENARIO(threads_fork_and_remap),
        SCENARIO(many_threads_make_progress),
        SCENARIO(failed_mapping_leaves_no_units_behind),
        SCENARIO(children_inherit_far_memory),
        SCENARIO(child_outlives_the_owner_of_its_memory),
        SCENARIO(sleeping_parent_makes_room_for_a_command),
        SCENARIO(one_call_transfers_all_of_the_memory),
        SCENARIO(scattered_touches_and_zeros_take_little),
        SCENARIO(every_other_page_is_discarded),
        SCENARIO(mapping_at_a_chosen_address_is_paged),
        SCENARIO(kernel_finds_the_words_of_locks),
        SCENARIO(process_still_has_a_single_thread),
        SCENARIO(threads_spread_afterwards),
        SCENARIO(pause_with_far_memory),
        SCENARIO(thrash_until_told),
    };
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_main_thread);
}
