/* The half of a deputy that makes calls for its part; deputy.c includes it.  x86-64 only.

One thread reads the calls that omcore/forwarding/call_connection.py sends.  Each has a slot, and one that has to wait is made by
the slot's own thread.  A slot keeps its last answer, so a call that comes again after a broken line is not made again.
All of this is ordinary memory, and moves with the job.  */

/* Numbers of calls that are not the kernel's. */
enum { SEM_TRY = 1000, SEM_POST, SEM_VALUE, SEM_WAIT, WRITTEN, USAGE, OUTLIVE };
enum { AT_ONCE, MAY_BLOCK, CANCEL };
enum { SLOTS = 256, FIRST_KEPT = 16, MOST_KEPT = 256, BUFFER = 136 << 10, STACK = 64 << 10, GIGA = 1000000000 };
enum { USAGE_BYTES = 127 };
enum { CANCEL_SIGNAL = 33 }; /* the C library keeps it for itself, so no program sends it to us */

/* What a part may ask for: calls on descriptors and paths, then those on its relatives.  None concerns our memory. */
static const short allowed[] = {
    SYS_read,        SYS_write,       SYS_close,     SYS_poll,       SYS_lseek,     SYS_pread64,
    SYS_pwrite64,    SYS_shutdown,    SYS_fcntl,     SYS_flock,      SYS_fsync,     SYS_truncate,
    SYS_ftruncate,   SYS_statfs,      SYS_setxattr,  SYS_getxattr,   SYS_listxattr, SYS_removexattr,
    SYS_getdents64,  SYS_openat,      SYS_mkdirat,   SYS_mknodat,    SYS_fchownat,  SYS_newfstatat,
    SYS_unlinkat,    SYS_linkat,      SYS_symlinkat, SYS_readlinkat, SYS_fchmodat,  SYS_faccessat,
    SYS_utimensat,   SYS_fallocate,   SYS_renameat2,

    SYS_kill,        SYS_setpgid,     SYS_getppid,   SYS_getpgid,    SYS_getsid,    SYS_rt_sigqueueinfo,
    SYS_getpriority, SYS_setpriority, SYS_tkill,
};

struct ask {
    uint64_t server, serial;
    long arguments[6];
    unsigned slot, number, size;
    int back;
    uint8_t pointers, kind, unused[6];
};
struct answer {
    uint64_t serial;
    long result;
    unsigned slot, size;
};
struct slot {
    struct ask ask;
    struct answer answer;
    uint8_t *buffer;
    int thread;
    volatile int busy, cancelled;
};

static struct slot slots[SLOTS];
static uint64_t *semaphores[MOST_KEPT];
static long calls_line = -1;
static int sending;
static struct slot *volatile leaving; /* has the call OUTLIVE, which the first thread makes */

static long call6(long n, long a, long b, long c, long d, long e, long f) {
    register long r10 __asm__("r10") = d;
    register long r8 __asm__("r8") = e;
    register long r9 __asm__("r9") = f;
    __asm__ volatile("syscall" : "+a"(n) : "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9) : "rcx", "r11", "memory");
    return n;
}

#define AS_THREAD (CLONE_VM | CLONE_FS | CLONE_FILES | CLONE_SIGHAND | CLONE_THREAD | CLONE_SYSVSEM)
#define QUOTED(text) #text
#define NUMBER(name) QUOTED(name)

long start_thread(void (*run)(struct slot *), struct slot *argument, uint8_t *stack);
void after_signal(void);
__asm__("start_thread: sub $16,%rdx\n mov %rdi,(%rdx)\n mov %rsi,8(%rdx)\n mov %rdx,%rsi\n"
        " mov $" NUMBER(AS_THREAD) ",%edi\n mov $" NUMBER(SYS_clone) ",%eax\n syscall\n"
        " test %rax,%rax\n jz 1f\n ret\n1: pop %rax\n pop %rdi\n call *%rax\n"
        "after_signal: mov $" NUMBER(SYS_rt_sigreturn) ",%eax\n syscall\n");

static uint8_t *memory(long size) {
    long at = call6(SYS_mmap, 0, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (at < 0) end(-SIGKILL);
    return (uint8_t *)at;
}

static void rest(long ms) {
    long time[2] = {0, ms * 1000000};
    call(SYS_nanosleep, (long)time, 0, 0, 0, 0);
}

static void lock(void) { /* 1: held, 2: held and wanted */
    if (!__sync_val_compare_and_swap(&sending, 0, 1)) return;
    while (__atomic_exchange_n(&sending, 2, __ATOMIC_SEQ_CST))
        call(SYS_futex, (long)&sending, FUTEX_WAIT_PRIVATE, 2, 0, 0);
}

static void unlock(void) {
    if (__atomic_exchange_n(&sending, 0, __ATOMIC_SEQ_CST) == 2)
        call(SYS_futex, (long)&sending, FUTEX_WAKE_PRIVATE, 1, 0, 0);
}

static int transfer(long direction, void *at, long size) {
    while (size > 0) {
        long n = call(direction, calls_line, (long)at, size, 0, 0);
        if (n == -EINTR) continue;
        if (n <= 0) return 0;
        at = (uint8_t *)at + n;
        size -= n;
    }
    return 1;
}

static void answer(struct slot *s) { /* with the lock held; there is room for the head in front of the buffer */
    memcpy(s->buffer - sizeof s->answer, &s->answer, sizeof s->answer);
    transfer(SYS_write, s->buffer - sizeof s->answer, (long)(sizeof s->answer + s->answer.size));
}

/* ---- semaphores, as glibc has had them since 2.21: the value in the low half of a word, the waiters in the high one */

static int take(uint64_t *semaphore, uint64_t waiter) {
    for (uint64_t seen; (unsigned)(seen = __atomic_load_n(semaphore, __ATOMIC_SEQ_CST));)
        if (__sync_bool_compare_and_swap(semaphore, seen, seen - 1 - waiter)) return 1;
    return 0;
}

static long post(uint64_t *semaphore) {
    uint64_t seen;
    do
        if ((unsigned)(seen = __atomic_load_n(semaphore, __ATOMIC_SEQ_CST)) == 0x7fffffff) return -EOVERFLOW;
    while (!__sync_bool_compare_and_swap(semaphore, seen, seen + 1));
    if (seen >> 32) call(SYS_futex, (long)semaphore, FUTEX_WAKE, 1, 0, 0);
    return 0;
}

static long await(struct slot *s, uint64_t *semaphore, long ns) { /* `ns` below 0: without a limit */
    const uint64_t waiter = 1UL << 32;
    long until[2], result = 0;
    call(SYS_clock_gettime, CLOCK_MONOTONIC, (long)until, 0, 0, 0);
    until[0] += (until[1] + ns) / GIGA;
    until[1] = (until[1] + ns) % GIGA;
    __sync_fetch_and_add(semaphore, waiter);
    while (!take(semaphore, waiter)) {
        if (result == -ETIMEDOUT || s->cancelled) {
            __sync_fetch_and_sub(semaphore, waiter);
            return result == -ETIMEDOUT ? result : -EINTR;
        }
        result = call6(SYS_futex, (long)semaphore, FUTEX_WAIT_BITSET, 0, ns < 0 ? 0 : (long)until, 0,
                       (int)FUTEX_BITSET_MATCH_ANY);
    }
    return 0;
}

static long on_semaphore(struct slot *s) {
    uint64_t index = (uint64_t)s->ask.arguments[0] - FIRST_KEPT;
    if (index >= MOST_KEPT) return -EBADF;
    if (!semaphores[index]) {
        long at = call6(SYS_mmap, 0, 32, PROT_READ | PROT_WRITE, MAP_SHARED, s->ask.arguments[0], 0);
        if (at < 0) return at;
        semaphores[index] = (uint64_t *)at;
    }
    uint64_t *semaphore = semaphores[index];
    if (s->ask.number == SEM_TRY) return take(semaphore, 0) ? 0 : -EAGAIN;
    if (s->ask.number == SEM_POST) return post(semaphore);
    if (s->ask.number == SEM_VALUE) return (unsigned)__atomic_load_n(semaphore, __ATOMIC_SEQ_CST);
    return await(s, semaphore, s->ask.arguments[1]);
}

/* ---- calls */

static long await_output(struct slot *s) {
    for (int i = 0; i < 3; i++)
        for (long ms = 1; out[i].used && !out[i].broken && out[i].written < (uint64_t)s->ask.arguments[i];
             ms += ms < 50) {
            if (s->cancelled) return -EINTR;
            rest(ms);
        }
    return 0;
}

static long note_usage(struct slot *s) {
    if (usage && (*usage == 'i') == (*s->buffer == 'i')) memcpy(usage, s->buffer, USAGE_BYTES);
    return 0;
}

static long make(struct slot *s) {
    long a[6], result = -ENOSYS;
    if (s->ask.number == WRITTEN) return await_output(s);
    if (s->ask.number == USAGE) return note_usage(s);
    if (s->ask.number >= SEM_TRY) return on_semaphore(s);
    for (int i = 0; i < 6; i++) a[i] = s->ask.arguments[i] + (s->ask.pointers >> i & 1 ? (long)s->buffer : 0);
    for (uint64_t i = 0; i < sizeof allowed / sizeof *allowed; i++)
        if ((unsigned)allowed[i] == s->ask.number) do
                result = call6(s->ask.number, a[0], a[1], a[2], a[3], a[4], a[5]);
            while (result == -EINTR && !s->cancelled);
    return result;
}

/* Most reads and writes need not wait, and waking a thread costs more than they do.  0: it was not made. */
static long without_waiting(struct slot *s) {
    if ((s->ask.number != SYS_read && s->ask.number != SYS_write) || s->ask.pointers != 2) return 0;
    long *a = s->ask.arguments, piece[2] = {(long)s->buffer + a[1], a[2]};
    if (s->ask.number == SYS_write && a[2] > PIPE_BUF) return 0; /* a pipe takes so much whole or not at all */
    long result = call6(s->ask.number == SYS_read ? SYS_preadv2 : SYS_pwritev2, a[0], (long)piece, 1, -1, 0, RWF_NOWAIT);
    /* Any other error stands, because a socket reports a reset only once.  EPERM can be that of a seccomp filter. */
    switch (-result) {
    case EAGAIN:
    case EINTR:
    case EPERM:
    case EINVAL:
    case ENOSYS:
    case EOPNOTSUPP:
        return 0;
    default:
        return result;
    }
}

static void conclude(struct slot *s, long result) {
    long size = result < 0 ? 0 : s->ask.back < 0 ? result : s->ask.back;
    lock();
    s->answer = (struct answer){s->ask.serial, result, s->ask.slot, (unsigned)(size > BUFFER ? BUFFER : size)};
    s->busy = 0;
    answer(s);
    unlock();
}

static void serve_slot(struct slot *s) {
    uint64_t mask = ~(1UL << (CANCEL_SIGNAL - 1));
    call(SYS_rt_sigprocmask, SIG_SETMASK, (long)&mask, 0, 8, 0);
    for (;;)
        if (s->busy) conclude(s, make(s));
        else call(SYS_futex, (long)&s->busy, FUTEX_WAIT_PRIVATE, 0, 0, 0);
}

static void cancel(struct slot *s) {
    s->cancelled = 1;
    call(SYS_tgkill, call(SYS_getpid, 0, 0, 0, 0, 0), s->thread, CANCEL_SIGNAL, 0, 0);
}

static void begin_to_outlive(struct slot *s) {
    long me = call(SYS_getpid, 0, 0, 0, 0, 0);
    for (int i = 0; i < SLOTS; i++)
        while (slots[i].busy) {
            cancel(&slots[i]);
            rest(1);
        }
    leaving = s;
    call(SYS_tgkill, me, me, SIGPIPE, 0, 0); /* after a move, its signalfd lacks the C library's signals */
    call(SYS_exit, 0, 0, 0, 0, 0);
}

static int take_call(void) { /* 0: the line is broken */
    static uint8_t again[BUFFER];
    struct ask ask;
    if (!transfer(SYS_read, &ask, sizeof ask) || ask.slot >= SLOTS || ask.size > BUFFER) return 0;
    struct slot *s = &slots[ask.slot];
    int known = s->ask.server == ask.server && s->ask.serial == ask.serial;
    if (ask.kind == CANCEL) {
        if (known && s->busy) cancel(s);
        return 1;
    }
    while (!known && s->busy) {
        cancel(s);
        rest(1);
    } /* of a copy of the part that was given up */
    if (!s->buffer) s->buffer = memory(STACK + sizeof s->answer + BUFFER) + STACK + sizeof s->answer;
    lock(); /* until then the slot's last answer may be on its way out */
    if (known && !s->busy) answer(s);
    unlock();
    if (!transfer(SYS_read, known ? again : s->buffer, ask.size)) return 0;
    if (known) return 1;
    s->ask = ask;
    s->cancelled = 0;
    if (ask.number == OUTLIVE && usage) begin_to_outlive(s);
    long result = ask.kind == AT_ONCE ? make(s) : without_waiting(s);
    if (ask.kind == AT_ONCE || result) {
        conclude(s, result);
        return 1;
    }
    __atomic_store_n(&s->busy, 1, __ATOMIC_SEQ_CST);
    if (!s->thread && (s->thread = (int)start_thread(serve_slot, s, s->buffer - sizeof s->answer)) < 0) end(-SIGKILL);
    call(SYS_futex, (long)&s->busy, FUTEX_WAKE_PRIVATE, 1, 0, 0);
    return 1;
}

static void serve_line(__attribute__((unused)) struct slot *none) {
    static const struct {
        short family;
        char path[32];
    } door = {AF_UNIX, "/run/omview-calls"};
    for (long pause = 10;; pause = pause < 200 ? pause + 10 : pause) {
        lock();
        if (calls_line >= 0) call(SYS_close, calls_line, 0, 0, 0, 0);
        calls_line = call(SYS_socket, AF_UNIX, SOCK_STREAM | O_CLOEXEC, 0, 0, 0);
        int up =
            call(SYS_connect, calls_line, (long)&door, sizeof door, 0, 0) >= 0 && transfer(SYS_write, (void *)job, 32);
        unlock();
        while (up && take_call()) pause = 0;
        rest(pause);
    }
}

/* The part's first process has ended, and others run on.  We end as it did, and a fork of ours stands for the rest.
The shim knows that one by our PID in the place of its usage, which then takes only words of that kind.  */
static int outlives(int signal) {
    struct slot *s = leaving;
    if (!s || signal != SIGPIPE) return 0;
    lock();
    dismiss_witness();
    witness = 0;
    leaving = 0;
    hand_in_usage();
    number((uint8_t *)usage, call(SYS_getpid, 0, 0, 0, 0, 0));
    if (call(SYS_clone, SIGCHLD, 0, 0, 0, 0)) end(s->ask.arguments[0]);
    sending = 0;
    for (int i = 0; i < SLOTS; i++) slots[i].thread = 0;
    conclude(s, 0);
    if (start_thread(serve_line, 0, memory(STACK) + STACK) < 0) end(-SIGKILL);
    return 1;
}

static void nothing(void) {}

/* Give the descriptors of a list such as "7,8,9" the numbers from FIRST_KEPT on, and close all others above 2. */
static void keep(const char *list) {
    long high[MOST_KEPT], count = 0;
    for (long fd = 0; count < MOST_KEPT && *list; fd = 0) {
        while (*list && *list++ != ',') fd = fd * 10 + list[-1] - '0';
        if ((high[count++] = call(SYS_fcntl, fd, F_DUPFD, FIRST_KEPT + MOST_KEPT, 0, 0)) < 0) end(-SIGKILL);
    }
    call(SYS_close_range, 3, FIRST_KEPT + MOST_KEPT - 1, 0, 0, 0);
    for (long i = 0; i < count; i++) call(SYS_dup3, high[i], FIRST_KEPT + i, 0, 0, 0);
    call(SYS_close_range, FIRST_KEPT + MOST_KEPT, 0xffffffff, 0, 0, 0);
}

static void begin_calls(int carries) { /* `carries`: the pipes at 0, 1 and 2 are streams of the deputy */
    long handler[4] = {(long)nothing, SA_RESTORER, (long)after_signal, 0},
         null = call(SYS_openat, AT_FDCWD, (long)"/dev/null", O_RDWR, 0, 0);
    for (int fd = 0; fd < 3; fd++) { /* a pipe or socket that we kept there too would never end */
        long about[18], kind = call(SYS_fstat, fd, (long)about, 0, 0, 0) < 0 ? 0 : about[3] & S_IFMT;
        if (!kind || (kind == S_IFIFO && !carries) || kind == S_IFSOCK) call(SYS_dup3, null, fd, 0, 0, 0);
    }
    if (null > 2) call(SYS_close, null, 0, 0, 0, 0);
    call(SYS_umask, 0, 0, 0, 0, 0); /* the part's kernel has applied its own */
    call(SYS_rt_sigaction, CANCEL_SIGNAL, (long)handler, 0, 8, 0);
    if (start_thread(serve_line, 0, memory(STACK) + STACK) < 0) end(-SIGKILL);
}
