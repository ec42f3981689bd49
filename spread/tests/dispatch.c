/* Uses glibc, OpenBLAS and x264, which choose their code by CPUID. It prints their choices, and checks or prints
 * their results. The command x264 would also load all of FFmpeg, which takes minutes in an emulator. */
#include "scenario.h"

#include <math.h>
#include <stdint.h>
#include <sys/platform/x86.h>
#include <x264.h>

enum { SIZE = 128, ROW_MAJOR = 101, NOT_TRANSPOSED = 111 };

/* These are from the build with indices of 64 bits. */
void cblas_dgemm(int order, int first_form, int second_form, long rows, long columns, long terms, double factor,
                 const double *first, long first_stride, const double *second, long second_stride,
                 double kept, double *product, long product_stride);
const char *openblas_get_corename(void);

static double first[SIZE][SIZE], second[SIZE][SIZE], product[SIZE][SIZE];

/* All sums are integers, and so exact. */
static void multiply(void) {
    for (int row = 0; row < SIZE; row++) {
        for (int column = 0; column < SIZE; column++) {
            first[row][column] = (row * 7 + column) % 19;
            second[row][column] = (row + column * 5) % 23;
        }
    }
    cblas_dgemm(ROW_MAJOR, NOT_TRANSPOSED, NOT_TRANSPOSED, SIZE, SIZE, SIZE, 1, *first, SIZE, *second, SIZE, 0,
                *product, SIZE);
    for (int row = 0; row < SIZE; row++) {
        for (int column = 0; column < SIZE; column++) {
            long sum = 0;
            for (int term = 0; term < SIZE; term++) sum += (row * 7 + term) % 19 * ((term + column * 5) % 23);
            CHECK(product[row][column] == sum);
        }
    }
    printf("OpenBLAS for %s\n", openblas_get_corename());
}

static void encode(void) {
    enum { SIDE = 64, FRAMES = 6 };
    x264_param_t settings;
    x264_param_default(&settings);
    settings.i_width = settings.i_height = SIDE;
    settings.i_threads = 2;
    settings.i_log_level = X264_LOG_ERROR;
    x264_t *encoder = x264_encoder_open(&settings);
    x264_picture_t picture, coded;
    CHECK(encoder && x264_picture_alloc(&picture, X264_CSP_I420, SIDE, SIDE) == 0);
    unsigned long hash = 0;
    for (int frame = 0; frame < FRAMES || x264_encoder_delayed_frames(encoder) > 0; frame++) {
        for (int i = 0; i < SIDE * SIDE * 3 / 2; i++) picture.img.plane[0][i] = (i + frame) * (i / SIDE) % 251;
        picture.i_pts = frame;
        x264_nal_t *units;
        int count;
        const int bytes = x264_encoder_encode(encoder, &units, &count, frame < FRAMES ? &picture : NULL, &coded);
        CHECK(bytes >= 0);
        for (int i = 0; i < bytes; i++) hash = hash * 31 + units->p_payload[i];
    }
    x264_encoder_close(encoder);
    printf("x264 %s AVX2: %lx\n", settings.cpu & X264_CPU_AVX2 ? "with" : "without", hash);
}

/* Each first call goes through lazy binding, which saves the argument with XSAVE. */
static void use_glibc(void) {
    static char text[3 * PAGE];
    double sum = 0;
    for (size_t length = 1; length < sizeof text; length += 97) {
        CHECK(strlen(memset(text, 'a', length)) == length);
        sum += sin(length) + exp(1.0 / length) + log(length);
    }
    printf("glibc %s AVX2, %s ADX: %a\n", CPU_FEATURE_ACTIVE(AVX2) ? "with" : "without",
           CPU_FEATURE_ACTIVE(ADX) ? "with" : "without", sum);
}

int main(void) {
    use_glibc();
    multiply();
    encode();
}
