/* With IS_LIBRARY, this is a library that relies on malloc in unusual places. Without, it is a program that
 * links to one copy, and loads another from ./late.so. */
#include "scenario.h"

#include <dlfcn.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/wait.h>

#ifdef IS_LIBRARY
static __thread char buffer[MIB];

void *own_buffer(void *) { return buffer; }

static void allocate_in_child(void) {
    alarm(30);
    for (size_t bytes = 100; bytes < 8 * MIB; bytes *= 3) {
        void *volatile object = malloc(bytes);
        free(object);
    }
}

__attribute__((constructor)) static void on_load(void) { pthread_atfork(NULL, NULL, allocate_in_child); }
#else
static atomic_bool is_over;

static void *keep_allocating(void *) {
    void *objects[16] = {0};
    for (unsigned seed = gettid(); !is_over;) {
        size_t index = rand_r(&seed) % COUNT(objects);
        free(objects[index]);
        objects[index] = malloc(70000 + rand_r(&seed) % (4 * MIB));
    }
    return NULL;
}

/* The threads that the child lacks often hold the heap's lock. */
static void fork_handler_can_allocate(void) {
    pthread_t threads[2];
    for (size_t i = 0; i < COUNT(threads); i++) {
        CHECK(pthread_create(&threads[i], NULL, keep_allocating, NULL) == 0);
    }
    for (int round = 0, status; round < 16; round++) {
        pid_t child = fork();
        if (child == 0) _exit(0);
        CHECK(waitpid(child, &status, 0) == child && status == 0);
    }
    is_over = true;
    for (size_t i = 0; i < COUNT(threads); i++) pthread_join(threads[i], NULL);
}

/* glibc frees these variables within the pthread_create that reuses the stack. */
static void variables_of_ended_threads_are_freed(void) {
    void *(*own_buffer)(void *) = dlsym(dlopen("./late.so", RTLD_NOW), "own_buffer");
    void *buffers[32];
    size_t repeats = 0;
    for (size_t i = 0; i < COUNT(buffers); i++) {
        pthread_t thread;
        CHECK(pthread_create(&thread, NULL, own_buffer, NULL) == 0 && pthread_join(thread, &buffers[i]) == 0);
        for (size_t earlier = 0; earlier < i; earlier++) repeats += buffers[earlier] == buffers[i];
    }
    CHECK(repeats > 0);
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(variables_of_ended_threads_are_freed), SCENARIO(fork_handler_can_allocate),
    };
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_main_thread);
}
#endif
