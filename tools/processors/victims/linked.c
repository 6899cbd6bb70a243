/* Programs for which the loader saves registers.  usage: linked binding|tlsdesc */
#include <dlfcn.h>
#include <stdio.h>
#include <string.h>

#include "waits.h"

double bound_slowly(double);

int main(int argc, char **argv) {
    if (!strcmp(argv[1], "binding")) {
        printf("twice 21 = %g\n", bound_slowly(21));
    } else {
        const char *(*touch)(void) = dlsym(dlopen("liblate.so", RTLD_NOW), "touch_own");
        printf("%s\n", "loaded"), fflush(stdout);
        waits();
        printf("%s\n", touch());
    }
}
