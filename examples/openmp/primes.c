/* Counts the primes below a limit. It is an ordinary OpenMP program, and knows nothing of SciFS.
 *
 *     gcc -O2 -fopenmp primes.c -o primes
 *     scifs spread --nodes 2 --threads 1 --profile -- ./primes 20000000
 *
 * It gains from more machines because its threads write nothing that they share until the reduction. */
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>

static bool is_prime(long number) {
    for (long divisor = 2; divisor * divisor <= number; divisor++)
        if (number % divisor == 0) return false;
    return true;
}

int main(int argc, char **argv) {
    long limit = argc > 1 ? atol(argv[1]) : 20000000;
    long count = 0;
    /* Larger numbers take longer. Interleaved chunks balance the load without any communication. */
#pragma omp parallel for schedule(static, 10000) reduction(+ : count)
    for (long number = 2; number < limit; number++) count += is_prime(number);
    printf("%ld primes below %ld\n", count, limit);
}
