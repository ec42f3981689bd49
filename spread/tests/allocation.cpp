/* Where malloc puts small objects. */
#include "scenario.h"

#include <malloc.h>
#include <set>
#include <thread>
#include <vector>

/* The compiler must neither inline nor copy these functions, because each stands for one site. */
#define SITE __attribute__((noipa))

static size_t page_of(const void *object) { return (size_t)object / PAGE; }

SITE static long *make_counter() { return new long(); }

SITE static size_t pages_for(size_t count) {
    std::vector<long *> counters;
    std::set<size_t> pages;
    for (size_t i = 0; i < count; i++) counters.push_back(make_counter());
    for (long *counter : counters) {
        CHECK(*counter == 0);
        *counter = 1;
        pages.insert(page_of(counter));
        delete counter;
    }
    return pages.size();
}

static void each_batch_gets_its_own_pages() {
    for (int batch = 0; batch < 6; batch++) {
        CHECK(pages_for(16) == 16 || is_native());
        std::thread([] {}).join();
    }
}

static void many_objects_are_packed() { CHECK(pages_for(10000) < 100); }

static void isolated_objects_are_ordinary() {
    for (size_t alignment = 8; alignment <= PAGE; alignment *= 2) {
        char *object = (char *)aligned_alloc(alignment, 24);
        size_t room = malloc_usable_size(object);
        CHECK((size_t)object % alignment == 0 && room >= 24);
        memset(object, 7, room);
        object = (char *)realloc(object, room + 1);
        CHECK(object[0] == 7 && object[room - 1] == 7);
#pragma omp parallel
        if (is_last_thread()) free(object);
    }
}

/* A hole would cost round trips. The contents show that none was punched. */
static void freed_array_stays_in_shared_memory() {
    on_remote_thread([] {
        for (char round = 0; round < 2; round++) {
            volatile char *volatile array = (char *)malloc(8 * MIB);
            CHECK(round == 0 || array[0] == 7 || is_native());
            array[0] = 7;
            free((void *)array);
        }
    });
}

static void contended_object() {
    long *counter = make_counter();
    for (int round = 0; round < 300; round++) {
#pragma omp parallel
#pragma omp atomic
        ++*counter;
    }
}

static void statistics() { CHECK(mallinfo2().uordblks <= SIZE_MAX / 2); }

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(each_batch_gets_its_own_pages), SCENARIO(many_objects_are_packed),
        SCENARIO(isolated_objects_are_ordinary), SCENARIO(freed_array_stays_in_shared_memory),
        SCENARIO(contended_object), SCENARIO(statistics),
    };
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_main_thread);
}
