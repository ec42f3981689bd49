/* How much private memory malloc takes. Each scenario needs a process of its own. */
#include "scenario.h"

#include <alloca.h>
#include <sys/resource.h>

/* The metadata, the isolated objects and the free chunks that may add to a peak. */
enum { OVERHEAD_MIB = 12 };

static long initial_mib;

static struct rusage usage(void) {
    struct rusage usage;
    CHECK(getrusage(RUSAGE_SELF, &usage) == 0);
    return usage;
}

static long peak_mib(void) { return usage().ru_maxrss / 1024 - initial_mib; }

static char *filled(size_t size) {
    char *object = malloc(size);
    CHECK(object != NULL);
    return memset(object, 7, size);
}

static void fill_and_free(size_t count, size_t size) {
    char **objects = malloc(count * sizeof *objects);
    for (size_t i = 0; i < count; i++) objects[i] = filled(size);
    for (size_t i = 0; i < count; i++) free(objects[i]);
    free(objects);
}

static void freed_objects_make_room_for_other_sizes(void) {
    fill_and_free(64 * 1024, 1024);
    fill_and_free(8, 8 * MIB);
    fill_and_free(1, 64 * MIB);
    fill_and_free(64, MIB);
    fill_and_free(4, 16 * MIB);
    CHECK(peak_mib() < 64 + OVERHEAD_MIB);
}

/* Python reads a file into a buffer, frees that, and then maps memory for the objects that it parses. */
static void freed_buffers_make_room_for_mappings(void) {
    fill_and_free(1, 30 * MIB);
    for (int round = 0; round < 2; round++) fill_and_free(1, 40 * MIB);
    memset(sbrk(40 * MIB), 7, 40 * MIB);
    CHECK(peak_mib() < 40 + OVERHEAD_MIB);
}

static void realloc_needs_no_room_for_two_copies(void) {
    char *buffer = filled(48 * MIB);
    char *obstacle = malloc(4 * MIB);
    char *moved = realloc(buffer, 64 * MIB);
    CHECK(moved[0] == 7 && moved[48 * MIB - 1] == 7);
    CHECK(peak_mib() < 48 + OVERHEAD_MIB);
    free(obstacle);
}

static void last_buffer_grows_in_place(void) {
    char *buffer = filled(8 * MIB);
    const size_t address = (size_t)buffer;
    for (size_t mib = 8; mib < 64; mib++) {
        buffer = realloc(buffer, (mib + 1) * MIB);
        CHECK((size_t)buffer == address || is_native());
        memset(buffer + mib * MIB, 7, MIB);
    }
    memset(malloc(8 * MIB), 9, 8 * MIB);
    CHECK(memchr(buffer, 9, 64 * MIB) == NULL);
}

static void calloc_does_not_touch_a_large_array(void) {
    for (int round = 0; round < 2; round++) fill_and_free(1, 8 * MIB);
    char *array = calloc(128, MIB);
    CHECK(memchr(array, 7, 16 * MIB) == NULL);
    CHECK(peak_mib() < 8 + OVERHEAD_MIB);
}

/* The depth of the stack tells sites apart. */
__attribute__((noipa)) static void allocate_at_depth(size_t bytes) {
    memset(alloca(bytes), 0, bytes);
    for (int i = 0; i < 32; i++) filled(16);
}

static void thousands_of_sites_cost_little(void) {
    for (size_t site = 1; site <= 2000; site++) allocate_at_depth(16 * site);
    CHECK(peak_mib() < OVERHEAD_MIB);
}

static void loop_stops_faulting_its_arrays_in(void) {
    long faults = 0;
    for (int step = 0; step < 40; step++) {
        faults = usage().ru_minflt;
        fill_and_free(16, MIB / 2);
        fill_and_free(3, 5 * MIB);
        fill_and_free(1, 12 * MIB);
    }
    CHECK(usage().ru_minflt - faults < 100 || is_native());
}

static void measured(void (*function)(void)) {
    stay_on_rank_0();
    initial_mib = peak_mib();
    function();
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(freed_objects_make_room_for_other_sizes), SCENARIO(freed_buffers_make_room_for_mappings),
        SCENARIO(realloc_needs_no_room_for_two_copies),    SCENARIO(last_buffer_grows_in_place),
        SCENARIO(calloc_does_not_touch_a_large_array),     SCENARIO(thousands_of_sites_cost_little),
        SCENARIO(loop_stops_faulting_its_arrays_in),
    };
    if (argv[1] != NULL) return run_scenarios(argv, scenarios, COUNT(scenarios), measured);
    for (size_t i = 0; i < COUNT(scenarios); i++) {
        pid_t child = fork();
        if (child == 0) CHECK(execlp(argv[0], argv[0], scenarios[i].name, NULL) == 0);
        CHECK(wait_for_child(child) == 0);
    }
}
