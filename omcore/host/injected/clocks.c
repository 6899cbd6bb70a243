/* Adds the CPU time that a process has used on earlier nodes to what the kernel tells it.  x86-64, no C library.
 *
 * `patch.py` puts this into one page, and `earlier_times.py` describes the table in the pages that follow.  The shim replaces
 * the table at each restore, at whichever instruction a thread stands, and counts `moves` up.
 * `make deputy` builds it.
 */

#include <sys/syscall.h>

enum { OWN, THREAD, REAPED, CHILD, ENDED, REPORTED, KINDS = 8 }; /* a row's key is KINDS * ID + its kind */
enum { PROCESS_CLOCK = 2, THREAD_CLOCK = 3, EXACT = 2, OF_A_THREAD = 4, NO_CHILD = -10, BY_PID = 1 };
#define ONLY_LOOK 0x41000005 /* __WALL | WNOWAIT | WEXITED | WNOHANG */
#define SECOND 1000000000L
#define TICK (SECOND / 100)
#define MICROSECOND 1000

struct times { long user, system, exact, peak, least_user, least_system; };
struct row { long key, spare; struct times times; };
struct table { long moves, owner, count, spare[5]; struct row own, reaped, rows[]; };
struct usage { long user[2], system[2], peak; };
typedef volatile struct table Table;

/* The two entries in place of `syscall; cmp $-4096,%rax` keep the registers that those keep, and return to %rcx. */
__asm__(".pushsection .entries, \"ax\"\n"
        "page:  .ascii \"omview\\0\\3\"\n"
        "vdso:  .quad 0\n"
        "       lea read_clock(%rip), %r11; jmp enter\n" /* 16: makes the call whose number is in %rax */
        "       .balign 16\n"
        "       lea waited(%rip), %r11; jmp enter\n" /* 32: corrects a wait4() whose result is in %rax */
        "       .balign 16\n"
        "       lea -2(%rdi), %eax\n" /* 48: in place of the vDSO's clock_gettime() */
        "       cmp $1, %eax; jbe 1f\n"
        "       test %edi, %edi; js 1f\n"
        "       jmp *vdso(%rip)\n"
        "1:     mov $228, %edx; lea page+4096(%rip), %r8; jmp read_clock\n"
        "enter: lea -128(%rsp), %rsp\n" /* the red zone */
        "       push %rcx; push %rdi; push %rsi; push %rdx; push %r8; push %r9; push %r10\n"
        "       mov %rax, %rdx; mov %r10, %rcx; lea page+4096(%rip), %r8\n"
        "       call *%r11\n"
        "       pop %r10; pop %r9; pop %r8; pop %rdx; pop %rsi; pop %rdi; pop %rcx\n"
        "       lea 128(%rsp), %rsp\n"
        "       cmp $-4096, %rax\n"
        "       jmp *%rcx\n"
        ".popsection\n");

static long call(long number, long a, long b, long c, long d, long e) {
    register long r10 __asm__("r10") = d, r8 __asm__("r8") = e;
    __asm__ volatile("syscall" : "+a"(number) : "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8) : "rcx", "r11", "memory");
    return number;
}

static long ask(long number) { return call(number, 0, 0, 0, 0, 0); }
static long most(long one, long other) { return one > other ? one : other; }
static long of(const long *time, long unit) { return time[0] * SECOND + time[1] * unit; }

static void set(long *time, long nanoseconds, long unit) {
    time[0] = nanoseconds / SECOND, time[1] = nanoseconds % SECOND / unit;
}

static volatile struct row *find(Table *table, long id, long kind) {
    for (long at = 0; at < table->count; at++)
        if (table->rows[at].key == KINDS * id + kind) return &table->rows[at];
    return 0;
}

static int is_reaped(long child) { return call(SYS_waitid, BY_PID, child, 0, ONLY_LOOK, 0) == NO_CHILD; }

/* The row may be another one by now, if the process has moved. */
static void turn(volatile struct row *row, long key, long kind) {
    __sync_bool_compare_and_swap(&row->key, key, key - key % KINDS + kind);
}

/* A child's earlier time becomes its parent's when it has been waited for, by whichever call. */
static struct times of_children(Table *table) {
    struct times sum = table->reaped.times;
    for (long at = 0; at < table->count; at++) {
        volatile struct row *row = &table->rows[at];
        long key = row->key;
        if (key % KINDS < CHILD || (key % KINDS == CHILD && !is_reaped(key / KINDS))) continue;
        if (key % KINDS == CHILD) turn(row, key, ENDED); /* its PID may be given again */
        sum.user += row->times.user, sum.system += row->times.system, sum.peak = most(sum.peak, row->times.peak);
    }
    return sum;
}

static struct times of_thread(Table *table, long thread) {
    volatile struct row *row = find(table, thread ? thread : ask(SYS_gettid), THREAD);
    return row ? row->times : (struct times){0};
}

static void add_usage(struct usage *usage, struct times before) {
    set(usage->user, most(of(usage->user, MICROSECOND) + before.user, before.least_user), MICROSECOND);
    set(usage->system, most(of(usage->system, MICROSECOND) + before.system, before.least_system), MICROSECOND);
    usage->peak = most(usage->peak, before.peak);
}

static void add_ticks(long *ticks, struct times before) {
    ticks[0] = most(ticks[0] * TICK + before.user, before.least_user) / TICK;
    ticks[1] = most(ticks[1] * TICK + before.system, before.least_system) / TICK;
}

static void add_clock(long *time, int clock, Table *table) {
    long named = clock < 0 ? ~clock >> 3 : 0, before = 0;
    int kind = clock < 0 ? clock & 7 : -1;
    if (clock == THREAD_CLOCK || kind == (OF_A_THREAD | EXACT))
        before = of_thread(table, named).exact;
    else if (clock == PROCESS_CLOCK || (kind == EXACT && (!named || named == table->owner)))
        before = table->own.times.exact;
    if (before) set(time, most(of(time, 1) + before, 0), 1);
}

/* Make the call clock_gettime(), getrusage() or times().  A fork has its parent's table, and begins at 0. */
static __attribute__((used)) long read_clock(long first, long second, long number, long fourth, Table *table) {
    (void)fourth;
    for (;;) {
        long moves = table->moves, result = call(number, first, second, 0, 0, 0);
        int who = first;
        struct usage *usage = (struct usage *)second;
        if (result < 0 && result > -4096) return result;
        int is_ours = ask(SYS_getpid) == table->owner;
        if (is_ours && number == SYS_clock_gettime) add_clock((long *)second, who, table);
        if (is_ours && number == SYS_times && first)
            add_ticks((long *)first, table->own.times), add_ticks((long *)first + 2, of_children(table));
        if (is_ours && number == SYS_getrusage)
            add_usage(usage, who < 0 ? of_children(table) : who ? of_thread(table, 0) : table->own.times);
        if (moves != table->moves) continue; /* the result is of one node, and the table of the next */
        /* A child's row takes off what its restore has cost, perhaps before the kernel has added that. */
        if (is_ours && number == SYS_getrusage && who < 0) {
            table->reaped.times.least_user = of(usage->user, MICROSECOND);
            table->reaped.times.least_system = of(usage->system, MICROSECOND);
        }
        return result;
    }
}

static __attribute__((used)) long waited(long first, long second, long child, struct usage *usage, Table *table) {
    (void)first, (void)second;
    long moves = table->moves;
    volatile struct row *row = child > 0 ? find(table, child, CHILD) : 0;
    if (child > 0 && !row) row = find(table, child, ENDED);
    if (!row || ask(SYS_getpid) != table->owner) return child;
    long key = row->key;
    struct times before = row->times;
    if (moves != table->moves) return child;
    if (usage) add_usage(usage, before);
    if (is_reaped(child)) turn(row, key, REPORTED);
    return child;
}
