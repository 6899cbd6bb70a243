/* Programs that a change of processor hurts.  Each waits for its move at the worst moment.  usage: victim MODE */
#define _GNU_SOURCE
#include <math.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/random.h>
#include <time.h>
#include <ucontext.h>
#include <unistd.h>

#include "waits.h"

enum { ROOMY = 1 << 16 };
static long in[8] = {1, 2, 3, 4, 5, 6, 7, 8}, out[8];
static ucontext_t in_handler, elsewhere;

static void waiting(int number) { waits(); }
static void quiet(int number) {}
static void slow(int number) { usleep(15000); }
static void switching(int number) { swapcontext(&in_handler, &elsewhere); }
static void telling(int number) { puts("own handler"), _exit(0); }

static void handle(int number, void (*handler)(int), size_t stack, int flags) {
    if (stack && sigaltstack(&(stack_t){malloc(stack), 0, stack}, 0)) abort();
    sigaction(number, &(struct sigaction){.sa_handler = handler, .sa_flags = SA_ONSTACK | flags}, 0);
}

/* Binds a new symbol after each of two moves. */
static void lazy(void) {
    static char from[ROOMY], to[ROOMY];
    static double x = 2;
    for (int hop = 0; hop < 3; hop++) {
        if (hop) waits();
        memset(from, hop + 1, sizeof from), memcpy(to, from, sizeof to - hop);
        const char *stack = GUARDED(x = hop == 0 ? sin(x) : hop == 1 ? exp(x) : log(x));
        printf("%.9f %d %s\n", x, to[999], stack);
    }
}

static void interrupt_avx(void) {
    long number = SYS_kill;
    asm volatile("vmovdqu (%1),%%ymm3; syscall; vmovdqu %%ymm3,(%2)"
                 : "+a"(number) : "b"(in), "d"(out), "D"(getpid()), "S"(SIGUSR2) : "rcx", "r11", "xmm3", "memory");
    printf("ymm3 = %ld %ld %ld %ld\n", out[0], out[1], out[2], out[3]);
}

static void frame(void) { handle(SIGUSR2, waiting, ROOMY, 0), interrupt_avx(); }
static void nodefer(void) { handle(SIGUSR2, waiting, 0, SA_NODEFER), interrupt_avx(); }

/* Neither the stack pointer nor the signal mask shows that a handler has yet to return. */
static void switched(void) {
    getcontext(&elsewhere);
    elsewhere.uc_stack = (stack_t){malloc(ROOMY), 0, ROOMY}, elsewhere.uc_link = &in_handler;
    makecontext(&elsewhere, waits, 0);
    handle(SIGUSR2, switching, 0, 0), interrupt_avx();
}

static void load_zmm(void) { asm volatile("vmovdqu64 (%0),%%zmm17" ::"r"(in) : "memory"); }

/* Clears the register, which would be a reason of its own to refuse a move. */
static void print_zmm(void) {
    asm volatile("vmovdqu64 %%zmm17,(%0); vpxorq %%zmm17,%%zmm17,%%zmm17" ::"r"(out) : "memory");
    printf("zmm17 = %ld .. %ld\n", out[0], out[7]);
}

static void live(void) { load_zmm(), waits(), print_zmm(); }
static void wide(void) { handle(SIGUSR2, waiting, 0, 0), load_zmm(), raise(SIGUSR2), print_zmm(); }
static void native(void) { handle(SIGILL, telling, 0, 0), waits(), load_zmm(), print_zmm(), waits(); }

/* SSE4a, which no Intel processor has. */
static void amd(void) {
    handle(SIGILL, telling, 0, 0), waits();
    asm volatile("movq %1,%%xmm0; movntsd %%xmm0,%0" : "=m"(out[0]) : "r"(in[6]) : "xmm0");
    printf("movntsd = %ld\n", out[0]), waits();
}

static void ud2(void) {
    handle(SIGILL, telling, 0, 0), waits();
    asm volatile("ud2");
}

/* FMA4, which only some of AMD's older processors have. */
static void fma4(void) {
    handle(SIGILL, telling, 0, 0), waits();
    asm volatile("vfmaddps %xmm0,%xmm0,%xmm0,%xmm0");
}

/* Sums in AVX2 registers until there is input, but is inside a handler most of the time. */
static void storm(void) {
    long wrong = 0;
    handle(SIGALRM, slow, ROOMY, 0), puts("waits"), ualarm(20000, 20000);
    while (poll(&(struct pollfd){0, POLLIN}, 1, 0) < 1) {
        long n = 1000000;
        asm volatile("vmovdqu (%1),%%ymm1; vpxor %%ymm0,%%ymm0,%%ymm0;"
                     "1: vpaddq %%ymm1,%%ymm0,%%ymm0; dec %0; jnz 1b; vmovdqu %%ymm0,(%2)"
                     : "+r"(n) : "r"(in), "r"(out) : "xmm0", "xmm1", "memory");
        wrong += out[0] != 1000000 || out[3] != 4000000;
    }
    ualarm(0, 0), printf("%ld wrong sums\n", wrong);
}

static void lzcnt(void) {
    waits();
    asm volatile("lzcnt %1,%0" : "=r"(out[0]) : "r"(in[0]));
    printf("lzcnt(1) = %ld\n", out[0]);
}

/* Its signal stack has room for a frame with AVX, but not for one with AVX-512. */
static void stack(void) { handle(SIGUSR2, quiet, 2560, 0), raise(SIGUSR2), waits(), raise(SIGUSR2), puts("handled"); }

static void keys(void) {
    char *page = mmap(0, 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    int key = pkey_alloc(0, PKEY_DISABLE_WRITE);
    if (key < 0 || pkey_mprotect(page, 4096, PROT_READ | PROT_WRITE, key)) abort();
    handle(SIGSEGV, telling, 0, 0), waits();
    *page = 1, puts("not protected");
}

/* Is inside the vDSO most of the time, which differs between the kernels of x and the guests. */
static void clocks(void) {
    long wrong = 0;
    struct timespec first, now;
    clock_gettime(CLOCK_REALTIME, &first), puts("waits");
    while (poll(&(struct pollfd){0, POLLIN}, 1, 0) < 1)
        for (int n = 0; n < 10000; n++)
            wrong += clock_gettime(CLOCK_REALTIME, &now) || labs(now.tv_sec - first.tv_sec) > 3600;
    printf("%ld wrong times\n", wrong);
}

/* Functions of the vDSO that CRIU does not lead to the new kernel's. */
static void vdso(void) {
    struct timespec step;
    getrandom(out, 8, 0), waits();
    clock_getres(CLOCK_MONOTONIC, &step), getrandom(out + 1, 8, 0), getrandom(out + 2, 8, 0);
    printf("resolution %s, random %d\n", step.tv_nsec ? "known" : "0", out[0] != out[1] && out[1] != out[2]);
}

#define MODE(name) if (!strcmp(argv[1], #name)) return name(), 0;

int main(int argc, char **argv) {
    setvbuf(stdout, 0, _IONBF, 0);
    MODE(lazy) MODE(frame) MODE(nodefer) MODE(switched) MODE(live) MODE(wide) MODE(native) MODE(amd)
    MODE(ud2) MODE(fma4) MODE(storm) MODE(lzcnt) MODE(stack) MODE(keys) MODE(clocks) MODE(vdso)
    return 2;
}
