/* Programs for the tests beside this file; the first argument chooses one.  Each waits for a line where it is moved. */
#define _GNU_SOURCE
#include <cpuid.h>
#include <pthread.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <ucontext.h>
#include <unistd.h>

static long in[8] = {1, 2, 3, 4, 5, 6, 7, 8}, out[8];
static ucontext_t in_handler, aside;
static volatile int over;
static char **words;

static long call(long number, long first, const void *second, long third) { /* libc would change vector registers */
    asm volatile("syscall" : "+a"(number) : "D"(first), "S"(second), "d"(third) : "rcx", "r11", "memory");
    return number;
}

static void ready(void) {
    char line;
    call(SYS_write, 1, "ready\n", 6);
    call(SYS_read, 0, &line, 1);
}

static void handle(int number, void *handler, int flags) {
    sigaction(number, &(struct sigaction){.sa_sigaction = handler, .sa_flags = SA_SIGINFO | flags}, 0);
}

static void own(int number) { printf("handled %d\n", number), _exit(0); }

static int has_rdrand(void) {
    unsigned a, b, c, d;
    __cpuid(1, a, b, c, d);
    return c >> 30 & 1;
}

static void lacking(void) { asm volatile("femms"); } /* 3DNow */
static void missing(void) { handle(SIGILL, own, 0), ready(), lacking(), puts("done"); }
static void trap(void) { handle(SIGILL, own, 0), ready(), __builtin_trap(); }
static void raised(void) { handle(SIGILL, own, 0), ready(), raise(SIGILL); }
static void wild(void) { handle(SIGSEGV, own, 0), ready(), *(volatile int *)(1UL << 62) = 0; }
static void sees(void) { printf("rdrand %d\n", has_rdrand()); }

static void *deaf_thread(void *number) {
    sigset_t set;
    sigfillset(&set), pthread_sigmask(SIG_BLOCK, &set, 0);
    (long)number == SIGILL ? lacking() : sees();
    pthread_sigmask(SIG_BLOCK, 0, &set);
    printf("blocked %d\n", sigismember(&set, (long)number));
    return 0;
}

static void deaf(void) {
    long number = atoi(words[2]);
    pthread_t thread;
    ready(), handle(number, own, 0);
    pthread_create(&thread, 0, deaf_thread, (void *)number), pthread_join(thread, 0);
    raise(number);
}

static void waits_in_handler(int number, siginfo_t *info, ucontext_t *context) {
    void *before = context->uc_mcontext.fpregs;
    aside.uc_link ? (void)swapcontext(&in_handler, &aside) : ready();
    memset(before, 0, 832); /* only a converted copy can bring the registers back now */
}

static void frame(void) {
    long number = SYS_kill;
    if (!strcmp(words[2], "switched")) {
        getcontext(&aside), aside.uc_stack = (stack_t){malloc(1 << 16), 0, 1 << 16}, aside.uc_link = &in_handler;
        makecontext(&aside, ready, 0);
    }
    if (!strcmp(words[2], "heap")) sigaltstack(&(stack_t){malloc(1 << 16), 0, 1 << 16}, 0);
    handle(SIGUSR1, waits_in_handler, SA_NODEFER | SA_ONSTACK | SA_RESETHAND);
    asm volatile("vmovdqu (%1),%%ymm9; syscall; vmovdqu %%ymm9,(%2)"
                 : "+a"(number) : "b"(in), "d"(out), "D"(getpid()), "S"(SIGUSR1) : "rcx", "r11", "xmm9", "memory");
    printf("%ld %ld %ld %ld\n", out[0], out[1], out[2], out[3]);
}

static void live(void) {
    asm volatile("vmovdqu (%0),%%ymm9" ::"r"(in) : "memory");
    ready();
    asm volatile("vmovdqu %%ymm9,(%0)" ::"r"(out) : "memory");
    printf("%ld %ld %ld %ld\n", out[0], out[1], out[2], out[3]);
}

static void small(void) { sigaltstack(&(stack_t){malloc(6000), 0, 6000}, 0), ready(), puts("done"); }
static void keys(void) { pkey_alloc(0, 0), ready(), puts("done"); }

static void binds(void) { /* prints how much stack the first call of a function takes */
    volatile char *top = __builtin_frame_address(0), *at;
    ready();
    for (at = top - 30000; at < top - 256; at++) *at = 0x5a;
    getppid();
    for (at = top - 30000; *at == 0x5a;) at++;
    printf("%ld\n", top - at);
}

static void pestered(void) { /* signals that it ignores must not end a wait, nor cut a write short */
    static char data[1 << 20];
    struct epoll_event event;
    struct timespec from, to;
    int ends[2], children[2], result;
    ready(), pipe(ends);
    if (!(children[0] = fork()))
        for (;;) usleep(20000), kill(getppid(), SIGWINCH);
    if (!(children[1] = fork()))
        for (;;) usleep(20000), read(ends[0], data, 1 << 16);
    for (int round = 0; round < 2; round++) {
        clock_gettime(CLOCK_MONOTONIC, &from);
        result = epoll_wait(epoll_create1(0), &event, 1, 300);
        clock_gettime(CLOCK_MONOTONIC, &to);
        printf("%d %d\n", result, (to.tv_sec - from.tv_sec) * 1000000000L + to.tv_nsec - from.tv_nsec >= 300000000);
    }
    printf("%zd\n", write(ends[1], data, sizeof data));
    for (int i = 0; i < 2; i++) kill(children[i], SIGKILL), waitpid(children[i], 0, 0); /* or the job lasts */
}

static void *reads_clock(void *unused) {
    struct timespec now;
    while (!over) clock_gettime(CLOCK_MONOTONIC, &now);
    return 0;
}

static void clocks(void) {
    pthread_t thread;
    handle(SIGTRAP, own, 0), pthread_create(&thread, 0, reads_clock, 0);
    ready(), over = 1, pthread_join(thread, 0), raise(SIGTRAP);
}

static void hides(void) { prctl(PR_SET_DUMPABLE, 0), ready(), sees(); }
static void quits(void) { exit(has_rdrand()); }
static void *asks(void *unused) { return (void *)(long)has_rdrand(); }

static void *churns(void *how) {
    long wrong = 0;
    while (!over) {
        pthread_t thread;
        void *seen;
        int child, status;
        if (how == (void *)0) wrong += has_rdrand();
        else if (how == (void *)1) pthread_create(&thread, 0, asks, 0), pthread_join(thread, &seen), wrong += !!seen;
        else {
            posix_spawn(&child, words[0], 0, 0, (char *[]){words[0], "quits", 0}, 0);
            wrong += waitpid(child, &status, 0) != child || status;
        }
    }
    return (void *)wrong;
}

static void churn(void) { /* asks CPUID all the time: in an old thread, in new ones, and in new programs */
    pthread_t threads[3];
    void *wrong;
    for (long how = 0; how < 3; how++) pthread_create(&threads[how], 0, churns, (void *)how);
    ready(), over = 1;
    for (int how = 0; how < 3; how++) pthread_join(threads[how], &wrong), printf("%ld\n", (long)wrong);
}

#define MODE(name) if (!strcmp(argv[1], #name)) return name(), 0;

int main(int argc, char **argv) {
    words = argv, setvbuf(stdout, 0, _IONBF, 0);
    MODE(missing) MODE(trap) MODE(raised) MODE(wild) MODE(sees) MODE(deaf) MODE(frame) MODE(live) MODE(small)
    MODE(keys) MODE(binds) MODE(pestered) MODE(quits) MODE(churn) MODE(clocks) MODE(hides)
    return 2;
}
