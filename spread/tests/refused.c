/* A program that must not reach main. The compiler's options choose the reason. */
#include <stdio.h>

#ifdef OTHER_RUNTIME
void __kmpc_fork_call(void) {}
#endif

int main(void) {
    puts("main has started");
    fflush(stdout);
    int threads = 0;
#ifdef OFFLOAD
#pragma omp target map(tofrom : threads)
#endif
#pragma omp parallel reduction(+ : threads)
    threads++;
    return threads == 0;
}
