/* What a worker calls in place of the C library's sem_*(): a page of code, and behind it a page with `table`.

omcore/forwarding/semaphores.py puts both into the process.  A semaphore that is not in the table goes to the library.
For one that is, the call becomes a getxattr() on a file of the pod's server: that needs no descriptor, takes no lock in
the kernel, and is never cached.  x86-64 only.  */

#include <asm/errno.h>
#include <asm/signal.h>
#include <linux/mman.h>
#include <sys/syscall.h>

enum { GIGA = 1000000000 };
enum { TRYWAIT, POST, GETVALUE, WAIT, TIMEDWAIT, CLOCKWAIT, CLOSE, FUNCTIONS }; /* as `FUNCTIONS` in semaphores.py */

struct time {
    long s, ns;
};
extern struct {
    int (*real[FUNCTIONS])(void *, long, long);
    int *(*errno_location)(void);
    long count;
    struct {
        void *address;
        long descriptor;
    } far[];
} table __attribute__((visibility("hidden")));

__asm__(".section .entries,\"ax\"\n"
        "base: .irp function,0,1,2,3,4,5,6\n .balign 16\n mov $\\function,%ecx\n jmp enter\n .endr\n"
        ".set table, base + 4096\n .text");

static long call(long number, long a, long b, long c, long d) {
    register long r10 __asm__("r10") = d;
    __asm__ volatile("syscall" : "+a"(number) : "D"(a), "S"(b), "d"(c), "r"(r10) : "rcx", "r11", "memory");
    return number;
}

static long now(long clock) {
    struct time time = {0, 0};
    call(SYS_clock_gettime, clock, (long)&time, 0, 0);
    return time.s * GIGA + time.ns;
}

static int fail(int number) {
    *table.errno_location() = number;
    return -1;
}

static __attribute__((noinline)) int forward(long descriptor, long function, long a, long b) {
    long words[] = {function, descriptor, 0};
    if (function == TIMEDWAIT || function == CLOCKWAIT) { /* the deadline, by this node's wall clock */
        struct time *until = (struct time *)(function == TIMEDWAIT ? a : b);
        if ((unsigned long)until->ns >= GIGA || (function == CLOCKWAIT && (unsigned)a > 1)) return fail(EINVAL);
        words[0] = TIMEDWAIT;
        words[2] = (until->s < 0 ? 0 : until->s > 1L << 32 ? 1L << 32 : until->s) * GIGA + until->ns;
        if (function == CLOCKWAIT) words[2] += now(0) - now((int)a);
    }
    char name[5 + 48 + 1];
    for (int i = 0; i < 5; i++) name[i] = "user."[i];
    for (int i = 0; i < 48; i++) name[5 + i] = "0123456789abcdef"[words[i / 16] >> (60 - i % 16 * 4) & 15];
    name[5 + 48] = 0;
    int value = 0, error = (int)-call(SYS_getxattr, (long)"/run/omview/shared/semaphores", (long)name, (long)&value, 4);
    if (error == EINTR || error == EAGAIN || error == ETIMEDOUT || error == EOVERFLOW) return fail(error);
    if (error > 0)
        call(SYS_kill, call(SYS_getpid, 0, 0, 0, 0), SIGKILL, 0, 0); /* no answer that we could give would be true */
    if (function == GETVALUE) *(int *)a = value;
    return 0;
}

__attribute__((used)) static int enter(void *semaphore, long a, long b, long function) {
    for (long i = 0; i < table.count; i++)
        if (table.far[i].address == semaphore && function != CLOSE)
            return forward(table.far[i].descriptor, function, a, b);
    int result = table.real[function](semaphore, a, b);
    for (long i = 0; function == CLOSE && i < table.count; i++) /* sem_open() counts; the last close frees the address */
        if (table.far[i].address == semaphore && call(SYS_msync, (long)semaphore, 1, MS_ASYNC, 0) < 0)
            table.far[i].address = 0;
    return result;
}
