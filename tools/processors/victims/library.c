/* The library of linked.c. */
#include "waits.h"

static double twice(double x) { return 2 * x; }
static double (*resolve(void))(double) {
    waits();
    return twice;
}
double bound_slowly(double) __attribute__((ifunc("resolve")));

static __thread volatile char own[1 << 16]; /* too large for the room that the loader keeps in reserve */
const char *touch_own(void) { return GUARDED(own[9] = 1); }
