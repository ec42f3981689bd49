/* Shares an array on the main thread's stack that needs `ulimit -s unlimited`, as Fortran programs do. */
#include "scenario.h"

int main(void) {
    volatile char rows[64][MIB];
#pragma omp parallel for
    for (int i = 0; i < 64; i++) rows[i][0] = is_native() || is_remote();
    CHECK(rows[63][0]);
    puts("ok");
}
