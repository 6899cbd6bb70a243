/* The half of a deputy that makes calls for its part; deputy.c includes it.  x86-64 only.

One thread reads the calls that omcore/forwarding/call_connection.py sends.  Each has a slot, and one that has to wait is made by
the slot's own thread.  A slot keeps its last answer, so a call that comes again after a broken line is not made again.
All of this is ordinary memory, and moves with the job.  */

enum { MMAP = 9, SLEEP = 35, FCNTL = 72, UMASK = 95, FUTEX = 202, SIGNAL_THREAD = 234, PREADV2 = 327, PWRITEV2 = 328 };
enum { SEM_TRY = 1000, SEM_POST, SEM_VALUE, SEM_WAIT, WRITTEN, USAGE, OUTLIVE };  /* numbers of calls that are not the kernel's */
enum { AT_ONCE, MAY_BLOCK, CANCEL };
enum { SLOTS = 256, FIRST_KEPT = 16, MOST_KEPT = 256, BUFFER = 136 << 10, STACK = 64 << 10, GIGA = 1000000000 };
enum { USAGE_BYTES = 127, END_THREAD = 60 };
enum { CANCEL_SIGNAL = 33 };  /* the C library keeps it for itself, so no program sends it to us */
enum { EBADF_ = 9, ENOSYS_ = 38, EOVERFLOW_ = 75, ETIMEDOUT_ = 110 };
enum { WAKE = 1, WAIT_UNTIL = 9, PRIVATE = 128, ANY = -1, NOWAIT = 8 };

/* What a part may ask for: calls on descriptors and paths, then those on its relatives.  None concerns our memory. */
static const short allowed[] = {0, 1, 3, 7, 8, 17, 18, 48, 72, 73, 74, 76, 77, 137, 188, 191, 194, 197, 217, 257, 258,
                                259, 260, 262, 263, 265, 266, 267, 268, 269, 280, 285, 316,
                                62, 109, 110, 121, 124, 129, 140, 141, 200};

struct ask { U server, serial; L arguments[6]; unsigned slot, number, size; int back; B pointers, kind, unused[6]; };
struct answer { U serial; L result; unsigned slot, size; };
struct slot { struct ask ask; struct answer answer; B *buffer; int thread; volatile int busy, cancelled; };

static struct slot slots[SLOTS];
static U *semaphores[MOST_KEPT];
static L calls_line = -1;
static int sending;
static struct slot *volatile leaving;  /* has the call OUTLIVE, which the first thread makes */

static L call6(L n, L a, L b, L c, L d, L e, L f) {
    register L r10 __asm__("r10") = d;
    register L r8 __asm__("r8") = e;
    register L r9 __asm__("r9") = f;
    __asm__ volatile("syscall" : "+a"(n) : "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9) : "rcx", "r11", "memory");
    return n;
}

L start_thread(void (*run)(struct slot *), struct slot *argument, B *stack);
void after_signal(void);
__asm__("start_thread: sub $16,%rdx\n mov %rdi,(%rdx)\n mov %rsi,8(%rdx)\n mov %rdx,%rsi\n mov $0x50f00,%edi\n"
        " mov $56,%eax\n syscall\n test %rax,%rax\n jz 1f\n ret\n1: pop %rax\n pop %rdi\n call *%rax\n"
        "after_signal: mov $15,%eax\n syscall\n");

static B *memory(L size) {
    L at = call6(MMAP, 0, size, 3, 0x22, -1, 0);
    if (at < 0) end(-SIGKILL_);
    return (B *)at;
}

static void rest(L ms) {
    L time[2] = {0, ms * 1000000};
    call(SLEEP, (L)time, 0, 0, 0, 0);
}

static void lock(void) {  /* 1: held, 2: held and wanted */
    if (!__sync_val_compare_and_swap(&sending, 0, 1)) return;
    while (__atomic_exchange_n(&sending, 2, __ATOMIC_SEQ_CST)) call(FUTEX, (L)&sending, PRIVATE, 2, 0, 0);
}

static void unlock(void) {
    if (__atomic_exchange_n(&sending, 0, __ATOMIC_SEQ_CST) == 2) call(FUTEX, (L)&sending, WAKE | PRIVATE, 1, 0, 0);
}

static int transfer(L direction, void *at, L size) {
    while (size > 0) {
        L n = call(direction, calls_line, (L)at, size, 0, 0);
        if (n == -EINTR_) continue;
        if (n <= 0) return 0;
        at = (B *)at + n;
        size -= n;
    }
    return 1;
}

static void answer(struct slot *s) {  /* with the lock held; there is room for the head in front of the buffer */
    memcpy(s->buffer - sizeof s->answer, &s->answer, sizeof s->answer);
    transfer(WRITE, s->buffer - sizeof s->answer, (L)(sizeof s->answer + s->answer.size));
}

/* ---- semaphores, as glibc has had them since 2.21: the value in the low half of a word, the waiters in the high one */

static int take(U *semaphore, U waiter) {
    for (U seen; (unsigned)(seen = __atomic_load_n(semaphore, __ATOMIC_SEQ_CST));)
        if (__sync_bool_compare_and_swap(semaphore, seen, seen - 1 - waiter)) return 1;
    return 0;
}

static L post(U *semaphore) {
    U seen;
    do if ((unsigned)(seen = __atomic_load_n(semaphore, __ATOMIC_SEQ_CST)) == 0x7fffffff) return -EOVERFLOW_;
    while (!__sync_bool_compare_and_swap(semaphore, seen, seen + 1));
    if (seen >> 32) call(FUTEX, (L)semaphore, WAKE, 1, 0, 0);
    return 0;
}

static L await(struct slot *s, U *semaphore, L ns) {  /* `ns` below 0: without a limit */
    const U waiter = 1UL << 32;
    L until[2], result = 0;
    call(CLOCK, 1, (L)until, 0, 0, 0);
    until[0] += (until[1] + ns) / GIGA;
    until[1] = (until[1] + ns) % GIGA;
    __sync_fetch_and_add(semaphore, waiter);
    while (!take(semaphore, waiter)) {
        if (result == -ETIMEDOUT_ || s->cancelled) {
            __sync_fetch_and_sub(semaphore, waiter);
            return result == -ETIMEDOUT_ ? result : -EINTR_;
        }
        result = call6(FUTEX, (L)semaphore, WAIT_UNTIL, 0, ns < 0 ? 0 : (L)until, 0, ANY);
    }
    return 0;
}

static L on_semaphore(struct slot *s) {
    U index = (U)s->ask.arguments[0] - FIRST_KEPT;
    if (index >= MOST_KEPT) return -EBADF_;
    if (!semaphores[index]) {
        L at = call6(MMAP, 0, 32, 3, 1, s->ask.arguments[0], 0);
        if (at < 0) return at;
        semaphores[index] = (U *)at;
    }
    U *semaphore = semaphores[index];
    if (s->ask.number == SEM_TRY) return take(semaphore, 0) ? 0 : -EAGAIN_;
    if (s->ask.number == SEM_POST) return post(semaphore);
    if (s->ask.number == SEM_VALUE) return (unsigned)__atomic_load_n(semaphore, __ATOMIC_SEQ_CST);
    return await(s, semaphore, s->ask.arguments[1]);
}

/* ---- calls */

static L await_output(struct slot *s) {
    for (int i = 0; i < 3; i++)
        for (L ms = 1; out[i].used && !out[i].broken && out[i].written < (U)s->ask.arguments[i]; ms += ms < 50) {
            if (s->cancelled) return -EINTR_;
            rest(ms);
        }
    return 0;
}

static L note_usage(struct slot *s) {
    if (usage && *usage != 'i') memcpy(usage, s->buffer, USAGE_BYTES);
    return 0;
}

static L make(struct slot *s) {
    L a[6], result = -ENOSYS_;
    if (s->ask.number == WRITTEN) return await_output(s);
    if (s->ask.number == USAGE) return note_usage(s);
    if (s->ask.number >= SEM_TRY) return on_semaphore(s);
    for (int i = 0; i < 6; i++) a[i] = s->ask.arguments[i] + (s->ask.pointers >> i & 1 ? (L)s->buffer : 0);
    for (U i = 0; i < sizeof allowed / sizeof *allowed; i++)
        if ((unsigned)allowed[i] == s->ask.number)
            do result = call6(s->ask.number, a[0], a[1], a[2], a[3], a[4], a[5]);
            while (result == -EINTR_ && !s->cancelled);
    return result;
}

/* Most reads and writes need not wait, and waking a thread costs more than they do.  0: it was not made. */
static L without_waiting(struct slot *s) {
    if ((s->ask.number != READ && s->ask.number != WRITE) || s->ask.pointers != 2) return 0;
    L *a = s->ask.arguments, piece[2] = {(L)s->buffer + a[1], a[2]};
    if (s->ask.number == WRITE && a[2] > 4096) return 0;  /* a pipe takes so much whole or not at all */
    L result = call6(s->ask.number == READ ? PREADV2 : PWRITEV2, a[0], (L)piece, 1, -1, 0, NOWAIT);
    /* Any other error stands, because a socket reports a reset only once.  EPERM can be that of a seccomp filter. */
    enum { EPERM_ = 1, EINVAL_ = 22, ENOSYS_ = 38, EOPNOTSUPP_ = 95 };
    switch (-result) {
    case EAGAIN_: case EINTR_: case EPERM_: case EINVAL_: case ENOSYS_: case EOPNOTSUPP_: return 0;
    default: return result;
    }
}

static void conclude(struct slot *s, L result) {
    L size = result < 0 ? 0 : s->ask.back < 0 ? result : s->ask.back;
    lock();
    s->answer = (struct answer){s->ask.serial, result, s->ask.slot, (unsigned)(size > BUFFER ? BUFFER : size)};
    s->busy = 0;
    answer(s);
    unlock();
}

static void serve_slot(struct slot *s) {
    U mask = ~(1UL << (CANCEL_SIGNAL - 1));
    call(SIGMASK, 2, (L)&mask, 0, 8, 0);
    for (;;)
        if (s->busy) conclude(s, make(s));
        else call(FUTEX, (L)&s->busy, PRIVATE, 0, 0, 0);
}

static void cancel(struct slot *s) {
    s->cancelled = 1;
    call(SIGNAL_THREAD, call(GETPID, 0, 0, 0, 0, 0), s->thread, CANCEL_SIGNAL, 0, 0);
}

static void begin_to_outlive(struct slot *s) {
    L me = call(GETPID, 0, 0, 0, 0, 0);
    for (int i = 0; i < SLOTS; i++)
        while (slots[i].busy) { cancel(&slots[i]); rest(1); }
    leaving = s;
    call(SIGNAL_THREAD, me, me, SIGPIPE_, 0, 0);  /* after a move, its signalfd lacks the C library's signals */
    call(END_THREAD, 0, 0, 0, 0, 0);
}

static int take_call(void) {  /* 0: the line is broken */
    static B again[BUFFER];
    struct ask ask;
    if (!transfer(READ, &ask, sizeof ask) || ask.slot >= SLOTS || ask.size > BUFFER) return 0;
    struct slot *s = &slots[ask.slot];
    int known = s->ask.server == ask.server && s->ask.serial == ask.serial;
    if (ask.kind == CANCEL) {
        if (known && s->busy) cancel(s);
        return 1;
    }
    while (!known && s->busy) { cancel(s); rest(1); }  /* of a copy of the part that was given up */
    if (!s->buffer) s->buffer = memory(STACK + sizeof s->answer + BUFFER) + STACK + sizeof s->answer;
    lock();  /* until then the slot's last answer may be on its way out */
    if (known && !s->busy) answer(s);
    unlock();
    if (!transfer(READ, known ? again : s->buffer, ask.size)) return 0;
    if (known) return 1;
    s->ask = ask;
    s->cancelled = 0;
    if (ask.number == OUTLIVE && usage) begin_to_outlive(s);
    L result = ask.kind == AT_ONCE ? make(s) : without_waiting(s);
    if (ask.kind == AT_ONCE || result) { conclude(s, result); return 1; }
    __atomic_store_n(&s->busy, 1, __ATOMIC_SEQ_CST);
    if (!s->thread && (s->thread = (int)start_thread(serve_slot, s, s->buffer - sizeof s->answer)) < 0) end(-SIGKILL_);
    call(FUTEX, (L)&s->busy, WAKE | PRIVATE, 1, 0, 0);
    return 1;
}

static void serve_line(__attribute__((unused)) struct slot *none) {
    static const struct { short family; char path[32]; } door = {1, "/run/omview-calls"};
    for (L pause = 10;; pause = pause < 200 ? pause + 10 : pause) {
        lock();
        if (calls_line >= 0) call(CLOSE, calls_line, 0, 0, 0, 0);
        calls_line = call(SOCKET, 1, 02000001, 0, 0, 0);
        int up = call(CONNECT, calls_line, (L)&door, sizeof door, 0, 0) >= 0 && transfer(WRITE, (void *)job, 32);
        unlock();
        while (up && take_call()) pause = 0;
        rest(pause);
    }
}

/* The part's first process has ended, and others run on.  We end as it did, and a fork of ours stands for the rest.
The shim knows that one by our PID in the place of its usage.  */
static int outlives(int signal) {
    struct slot *s = leaving;
    if (!s || signal != SIGPIPE_) return 0;
    lock();
    dismiss_witness();
    witness = 0;
    leaving = 0;
    number((B *)usage, call(GETPID, 0, 0, 0, 0, 0));
    if (call(CLONE, SIGCHLD_, 0, 0, 0, 0)) end(s->ask.arguments[0]);
    sending = 0;
    for (int i = 0; i < SLOTS; i++) slots[i].thread = 0;
    conclude(s, 0);
    if (start_thread(serve_line, 0, memory(STACK) + STACK) < 0) end(-SIGKILL_);
    return 1;
}

static void nothing(void) {}

/* Give the descriptors of a list such as "7,8,9" the numbers from FIRST_KEPT on, and close all others above 2. */
static void keep(const char *list) {
    L high[MOST_KEPT], count = 0;
    for (L fd = 0; count < MOST_KEPT && *list; fd = 0) {
        while (*list && *list++ != ',') fd = fd * 10 + list[-1] - '0';
        if ((high[count++] = call(FCNTL, fd, 0, FIRST_KEPT + MOST_KEPT, 0, 0)) < 0) end(-SIGKILL_);
    }
    call(CLOSE_RANGE, 3, FIRST_KEPT + MOST_KEPT - 1, 0, 0, 0);
    for (L i = 0; i < count; i++) call(DUP3, high[i], FIRST_KEPT + i, 0, 0, 0);
    call(CLOSE_RANGE, FIRST_KEPT + MOST_KEPT, 0xffffffff, 0, 0, 0);
}

static void begin_calls(int carries) {  /* `carries`: the pipes at 0, 1 and 2 are streams of the deputy */
    L handler[4] = {(L)nothing, 0x04000000, (L)after_signal, 0}, null = call(OPEN, -100, (L) "/dev/null", 2, 0, 0);
    for (int fd = 0; fd < 3; fd++) {  /* a pipe or socket that we kept there too would never end */
        L about[18], kind = call(FSTAT, fd, (L)about, 0, 0, 0) < 0 ? 0 : about[3] & 0170000;
        if (!kind || (kind == 0010000 && !carries) || kind == 0140000) call(DUP3, null, fd, 0, 0, 0);
    }
    if (null > 2) call(CLOSE, null, 0, 0, 0, 0);
    call(UMASK, 0, 0, 0, 0, 0);  /* the part's kernel has applied its own */
    call(SIGACTION, CANCEL_SIGNAL, (L)handler, 0, 8, 0);
    if (start_thread(serve_line, 0, memory(STACK) + STACK) < 0) end(-SIGKILL_);
}
