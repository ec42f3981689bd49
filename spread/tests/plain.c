/* A program without OpenMP, which can be linked in any way. It checks how it was loaded, and then loads and
 * runs each library that its arguments name. With ADDRESSES in the environment, it prints its layout. */
#define _GNU_SOURCE
#include <assert.h>
#include <dlfcn.h>
#include <elf.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <unistd.h>

extern const Elf64_Ehdr __ehdr_start;

static __thread int own = 5;
static volatile char zeros[3 * 4096];

static void *work(void *result) {
    *(int *)result = ++own;
    return NULL;
}

int main(int count, char **arguments) {
    int result = 0;
    pthread_t thread;
    assert(getauxval(AT_PHDR) == (unsigned long)&__ehdr_start + __ehdr_start.e_phoff);
    assert(getenv("LD_PRELOAD") == NULL);
    for (size_t i = 0; i < sizeof zeros; i++) assert(zeros[i] == 0);
    assert(pthread_create(&thread, NULL, work, &result) == 0 && pthread_join(thread, NULL) == 0);
    assert(result == 6 && own == 5);
    printf("%s has %d arguments\n", arguments[0], count - 1);
    if (getenv("ADDRESSES")) {
        void *shared = mmap(NULL, 1, PROT_READ, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
        printf("%p\n%p\n%p\n%p\n", (void *)&result, (void *)main, sbrk(0), shared);
    }
#ifdef LOADS_MODULES
    for (int i = 1; i < count; i++) {
        void *module = dlopen(arguments[i], RTLD_LAZY);
        assert(module != NULL);
        ((void (*)(void))dlsym(module, "run"))();
    }
#endif
}
