/* With LIBRARY_VERSION, this is a library. Without, it is a program whose threads each call that library. */
#include <stdio.h>

int library_version(void);

#ifdef LIBRARY_VERSION
int library_version(void) {
    return LIBRARY_VERSION;
}
#else
int main(void) {
#pragma omp parallel
    printf("version %d\n", library_version());
}
#endif
