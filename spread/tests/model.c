/* A ring of processes that take random steps while `--distribute random` moves them. Each changes and remaps
 * its memory, forks and calls exec, and compares every byte of its regions with a model after each step.
 *
 * A token goes round the ring as the value of a signal. It lists the sizes of some files, which its holder
 * looks up and then changes. The ring ends when each member has taken every kind of step, and has seen as
 * many moves as the variable MOVES says. The variable SEED chooses the steps. */
#include "scenario.h"

#include <fcntl.h>
#include <signal.h>
#include <stdint.h>
#include <sys/mman.h>
#include <sys/stat.h>

enum { MEMBERS = 3, REGIONS = 4, MAX_PAGES = 24, WORDS = PAGE / sizeof(uint64_t), FILES = 7, LAPS = 10 };
enum { WRITABLE = PROT_READ | PROT_WRITE };

union token {
    struct {
        /* A size of 0 means that the file does not exist. */
        uint8_t sizes[FILES];
        /* This counts the consecutive holders that have done enough, and then those that have left. */
        uint8_t finished;
    };
    union sigval value;
};

/* A member keeps this across exec, in the file `journal`. */
static struct {
    uint64_t random;
    long steps, moves, laps;
    unsigned kinds_taken;
    pid_t leader, next;
    int journal, pattern;
    volatile sig_atomic_t has_token;
    volatile union token token;
} self;

/* The tag of a page determines its content. Tag 0 stands for zeros, and page N of `pattern` has tag N + 1. */
static struct region {
    uint64_t (*pages)[WORDS];
    size_t count;
    bool is_file;
    uint64_t tags[MAX_PAGES];
} regions[REGIONS];

static uint64_t mix(uint64_t value) {
    value = (value ^ value >> 30) * 0xbf58476d1ce4e5b9;
    value = (value ^ value >> 27) * 0x94d049bb133111eb;
    return value ^ value >> 31;
}

static uint64_t random_word(void) { return mix(self.random += 0x9e3779b97f4a7c15); }

static size_t below(size_t limit) { return random_word() % limit; }

static uint64_t word_of(uint64_t tag, size_t index) { return tag == 0 ? 0 : mix(tag * WORDS + index); }

static void fill(uint64_t *page, uint64_t tag) {
    for (size_t index = 0; index < WORDS; index++) page[index] = word_of(tag, index);
}

static void check_page(const uint64_t *page, uint64_t tag) {
    for (size_t index = 0; index < WORDS; index++) {
        if (page[index] == word_of(tag, index)) continue;
        fprintf(stderr, "after step %ld and move %ld, %p has %#lx instead of %#lx\n", self.steps, self.moves,
                page + index, page[index], word_of(tag, index));
        CHECK(false);
    }
}

static void check_memory(void) {
    for (const struct region *region = regions; region < regions + REGIONS; region++) {
        for (size_t page = 0; page < region->count; page++) {
            check_page(region->pages[page], region->tags[page]);
        }
    }
}

static void reset_tags(struct region *region, size_t start, size_t end) {
    for (size_t page = start; page < end; page++) region->tags[page] = region->is_file ? page + 1 : 0;
}

static void map_anew(struct region *region) {
    CHECK(region->count == 0 || munmap(region->pages, region->count * PAGE) == 0);
    region->count = 1 + below(MAX_PAGES);
    region->is_file = below(2);
    int flags = region->is_file ? MAP_PRIVATE : MAP_PRIVATE | MAP_ANONYMOUS;
    region->pages = mmap(NULL, region->count * PAGE, WRITABLE, flags, region->is_file ? self.pattern : -1, 0);
    CHECK(region->pages != MAP_FAILED);
    reset_tags(region, 0, region->count);
}

static void write_pages(struct region *region) {
    for (size_t left = 1 + below(region->count); left > 0; left--) {
        size_t page = below(region->count);
        region->tags[page] = below(8) == 0 ? 0 : random_word();
        fill(region->pages[page], region->tags[page]);
    }
}

static void read_into_page(struct region *region) {
    size_t page = below(region->count), source = below(MAX_PAGES);
    CHECK(pread(self.pattern, region->pages[page], PAGE, source * PAGE) == PAGE);
    region->tags[page] = source + 1;
}

static void send_page(struct region *region) {
    uint64_t copy[WORDS];
    size_t page = below(region->count);
    int ends[2];
    CHECK(pipe(ends) == 0 && write(ends[1], region->pages[page], PAGE) == PAGE);
    CHECK(read(ends[0], copy, PAGE) == PAGE && close(ends[0]) == 0 && close(ends[1]) == 0);
    check_page(copy, region->tags[page]);
}

static void discard_pages(struct region *region) {
    size_t start = below(region->count), count = 1 + below(region->count - start);
    CHECK(madvise(region->pages[start], count * PAGE, MADV_DONTNEED) == 0);
    reset_tags(region, start, start + count);
}

static void resize(struct region *region) {
    size_t count = 1 + below(MAX_PAGES);
    region->pages = mremap(region->pages, region->count * PAGE, count * PAGE, MREMAP_MAYMOVE);
    CHECK(region->pages != MAP_FAILED);
    reset_tags(region, region->count, count);
    region->count = count;
}

static void protect_for_a_while(struct region *region) {
    CHECK(mprotect(region->pages, region->count * PAGE, below(2) ? PROT_NONE : PROT_READ) == 0);
    for (size_t left = below(20); left > 0; left--) compute_briefly();
    CHECK(mprotect(region->pages, region->count * PAGE, WRITABLE) == 0);
}

static void (*const CHANGES[])(struct region *) = {
    map_anew, write_pages, read_into_page, send_page, discard_pages, resize, protect_for_a_while,
};

enum { FORK = COUNT(CHANGES), EXEC, KINDS };

static void change_memory(void) {
    size_t kind = below(COUNT(CHANGES));
    self.kinds_taken |= 1 << kind;
    CHANGES[kind](&regions[below(REGIONS)]);
}

/* The first change comes before the first check, so that it finds pages that the child has not touched. */
static void diverge(void) {
    self.random = random_word();
    for (int step = 0; step < 4; step++) {
        change_memory();
        check_memory();
    }
}

static void fork_and_diverge(void) {
    self.kinds_taken |= 1 << FORK;
    pid_t child = start_child(diverge);
    for (int step = 0; step < 4; step++) change_memory();
    CHECK(wait_for_child(child) == 0);
}

static void mask_token(int how) {
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGRTMIN);
    CHECK(sigprocmask(how, &set, NULL) == 0);
}

static void execute_again(void) {
    char journal[16];
    self.kinds_taken |= 1 << EXEC;
    mask_token(SIG_BLOCK);
    sprintf(journal, "%d", self.journal);
    CHECK(pwrite(self.journal, &self, sizeof self, 0) == sizeof self);
    CHECK(execl("/proc/self/exe", "model", journal, NULL) == 0);
}

static void receive_token(int, siginfo_t *information, void *) {
    CHECK(!self.has_token);
    self.token.value = information->si_value;
    self.has_token = true;
}

static const char *const NAMES[] = {"ring/a", "ring/b", "ring/c", "ring/d", "ring/e", "ring/f", "ring/g"};

/* Each byte of a file equals its size. */
static void look_up_files(const union token *token) {
    for (size_t i = 0; i < FILES; i++) {
        struct stat status;
        uint8_t size = token->sizes[i], bytes[256];
        if (size == 0) {
            CHECK(stat(NAMES[i], &status) == -1 && errno == ENOENT);
            CHECK(open(NAMES[i], O_RDONLY) == -1 && errno == ENOENT);
            continue;
        }
        CHECK(stat(NAMES[i], &status) == 0 && status.st_size == size);
        int file = open(NAMES[i], O_RDONLY);
        CHECK(read(file, bytes, sizeof bytes) == size && close(file) == 0);
        CHECK(bytes[0] == size && bytes[size - 1] == size);
    }
}

static void change_a_file(union token *token) {
    size_t chosen = below(FILES), other = (chosen + 1 + below(FILES - 1)) % FILES;
    uint8_t *size = &token->sizes[chosen], bytes[256];
    if (*size == 0 || below(3) == 0) {
        *size = 1 + below(255);
        int file = open(NAMES[chosen], O_WRONLY | O_CREAT | O_TRUNC, 0600);
        CHECK(write(file, memset(bytes, *size, *size), *size) == *size && close(file) == 0);
    } else if (below(2) == 0) {
        CHECK(rename(NAMES[chosen], NAMES[other]) == 0);
        token->sizes[other] = *size;
        *size = 0;
    } else {
        CHECK(unlink(NAMES[chosen]) == 0);
        *size = 0;
    }
}

static bool has_done_enough(void) {
    long wanted_moves = is_native() ? 0 : atol(getenv("MOVES") ?: "0");
    return self.moves >= wanted_moves && self.laps >= LAPS && self.kinds_taken == (1 << KINDS) - 1;
}

/* Returns whether the member stays in the ring. */
static bool use_token(void) {
    union token token = {.value = self.token.value};
    bool stays = token.finished < MEMBERS;
    look_up_files(&token);
    for (int change = 0; change < 3; change++) change_a_file(&token);
    self.laps++;
    token.finished = has_done_enough() ? token.finished + 1 : 0;
    self.has_token = false;
    CHECK(token.finished == 2 * MEMBERS || sigqueue(self.next, SIGRTMIN, token.value) == 0);
    return stays;
}

/* Without this, a member that fails would leave the others waiting for the token. */
static void check_other_members(void) {
    int status;
    if (getpid() == self.leader) CHECK(waitpid(-1, &status, WNOHANG) <= 0 || status == 0);
    else CHECK(getppid() == self.leader);
}

static void take_steps(void) {
    struct sigaction action = {.sa_sigaction = receive_token, .sa_flags = SA_SIGINFO | SA_RESTART};
    CHECK(sigaction(SIGRTMIN, &action, NULL) == 0);
    mask_token(SIG_UNBLOCK);
    for (int i = 0; i < REGIONS; i++) map_anew(&regions[i]);
    for (long previous = local_pid(); !self.has_token || use_token();) {
        size_t choice = below(100);
        if (choice < 2) execute_again();
        else if (choice < 7) fork_and_diverge();
        else change_memory();
        check_memory();
        /* The kernel counts too, because an old copy of all memory would agree with its own model. */
        CHECK(lseek(self.journal, 1, SEEK_CUR) == ++self.steps);
        check_other_members();
        long current = local_pid();
        self.moves += current != previous;
        previous = current;
    }
}

/* This returns in each member. */
static void create_ring(void) {
    uint64_t page[WORDS], seed = atol(getenv("SEED") ?: "0");
    CHECK(mkdir("ring", 0700) == 0);
    self.pattern = fileno(tmpfile());
    for (uint64_t tag = 1; tag <= MAX_PAGES; tag++) {
        fill(page, tag);
        CHECK(write(self.pattern, page, PAGE) == PAGE);
    }
    mask_token(SIG_BLOCK);
    self.leader = self.next = getpid();
    int member = 1;
    for (; member < MEMBERS; member++) {
        pid_t child = fork();
        CHECK(child >= 0);
        if (child == 0) break;
        self.next = child;
    }
    self.has_token = getpid() == self.leader;
    self.random = mix(seed * MEMBERS + member);
    self.journal = memfd_create("journal", 0);
}

int main(int, char **argv) {
    if (argv[1]) CHECK(pread(atoi(argv[1]), &self, sizeof self, 0) == sizeof self);
    else create_ring();
    take_steps();
    if (getpid() != self.leader) return 0;
    for (int status; wait(&status) > 0;) CHECK(status == 0);
    for (size_t i = 0; i < FILES; i++) unlink(NAMES[i]);
    CHECK(rmdir("ring") == 0);
    puts("ok");
}
