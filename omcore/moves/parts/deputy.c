/* The deputy of a part of a job: what stands where a process was that goes on elsewhere.

It has that one's PID, parent, process group and descriptors 0, 1, 2.  What the part prints goes out at 1 and 2, what
comes in at 0 goes to it, signals are passed on, and it ends as the part ends.  It speaks the frames of
omcore/adoption/deputy_frames.py, as deputy.py does for adopted programs.  It moves with its job, and dials again there.

Without a C library it is some KiB, of which a waiting one touches a few pages.  `make deputy` builds it.
Words: its name, the part, the streams that are a terminal and those that are pipes or files, as in "12", and whether
the input is its "own" or "shared"; "+witness" behind that asks for witness.c.  Of a shared input it reads only what the
part waits for.  The deputy of a worker has a sixth word, the descriptors on which it makes calls for it: see calls.c.  */

typedef long L;
typedef unsigned long U;
typedef unsigned char B;

#if defined(__x86_64__)
enum { READ = 0, WRITE = 1, CLOSE = 3, LSEEK = 8, SIGACTION = 13, SIGMASK = 14, GETPID = 39, SOCKET = 41, CONNECT = 42,
       WAIT = 61, KILL = 62, CHDIR = 80, CLOCK = 228, EXIT = 231, OPEN = 257, POLL = 271, SIGNALFD = 289, PRLIMIT = 302,
       IOCTL = 16, FSTAT = 5, CLONE = 56, SET_GROUP = 109, GET_GROUP = 121, PRCTL = 157, GETPPID = 110, DUP3 = 292,
       PENDING = 127 };
static L call(L n, L a, L b, L c, L d, L e) {
    register L r10 __asm__("r10") = d;
    register L r8 __asm__("r8") = e;
    L r;
    __asm__ volatile("syscall" : "=a"(r) : "a"(n), "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8) : "rcx", "r11", "memory");
    return r;
}
__asm__(".globl _start\n_start: mov %rsp,%rdi\n and $-16,%rsp\n call begin\n");
#elif defined(__aarch64__)
enum { READ = 63, WRITE = 64, CLOSE = 57, LSEEK = 62, SIGACTION = 134, SIGMASK = 135, GETPID = 172, SOCKET = 198,
       CONNECT = 203, WAIT = 260, KILL = 129, CHDIR = 49, CLOCK = 113, EXIT = 94, OPEN = 56, POLL = 73, SIGNALFD = 74,
       PRLIMIT = 261, IOCTL = 29, FSTAT = 80, CLONE = 220, SET_GROUP = 154, GET_GROUP = 155, PRCTL = 167, GETPPID = 173,
       DUP3 = 24, PENDING = 136 };
static L call(L n, L a, L b, L c, L d, L e) {
    register L x8 __asm__("x8") = n;
    register L x0 __asm__("x0") = a;
    register L x1 __asm__("x1") = b;
    register L x2 __asm__("x2") = c;
    register L x3 __asm__("x3") = d;
    register L x4 __asm__("x4") = e;
    __asm__ volatile("svc 0" : "+r"(x0) : "r"(x8), "r"(x1), "r"(x2), "r"(x3), "r"(x4) : "memory");
    return x0;
}
__asm__(".globl _start\n_start: mov x0,sp\n and sp,x0,#-16\n bl begin\n");
#endif
enum { CLOSE_RANGE = 436 };
enum { HELLO = 32, TYPED = 33, TYPED_EOF = 34, WROTE = 35, SIGNALLED = 36, WINDOW = 37, BROKEN = 38 };
enum { ATTACHED = 48, PRINTED = 49, REWOUND = 50, INPUT = 51, STOPPED = 52, ENDED = 54, SIGNAL_TAKEN = 55, WANTED = 56,
       CLOSED = 57, OWN_STOP = 62, FAMILY = 63 };
enum { SIGKILL_ = 9, SIGPIPE_ = 13, SIGCHLD_ = 17, SIGCONT_ = 18, SIGSTOP_ = 19, SIGTSTP_ = 20, SIGWINCH_ = 28 };
enum { EAGAIN_ = 11, EINTR_ = 4, EIO_ = 5, ENOSPC_ = 28, EDQUOT_ = 122 };
enum { IN = 1, OUT = 4, GONE = 8 | 16, FRAME = 65536, LINE_MS = 50, FULL_MS = 1000, PAUSE_MS = 50, MOST_PAUSE_MS = 500 };
enum { PIPE_BUF_ = 4096, TIOCGWINSZ_ = 0x5413, END_KEY = 4 };
enum { ROOM = 5 * FRAME };  /* all that home sends ahead: a full pipe must not hold up what else it has to say */

struct poll { int fd; short wanted, came; };
struct stream { int fd; B used, file, broken, closes; U received, later, last; volatile U written; L size; B data[ROOM + FRAME]; };

static struct stream out[3];              /* out, err, terminal: as numbered in frames */
static B frame[FRAME + 64], kept[FRAME];  /* kept: read at 0, and not yet taken by the part for good */
static U kept_at, wanted_at, read_at, pause = PAUSE_MS;
static struct __attribute__((packed)) { U number; B signal; } passing;  /* signal 0: home has taken the last one */
static L kept_size, sent, wanted, line = -1, input = -1, signals;
static B ever, numbered, at_end, told_to_stop, shared, typed_in, goes_on, over;
static const char *job;
static char *usage;  /* the first word of our environment, if there is any: see capture/kinds/proc_view/deputy_looks.py */

void *memmove(void *to, const void *from, U size) {
    B *a = to; const B *b = from;
    if (a < b) for (U i = 0; i < size; i++) { a[i] = b[i]; __asm__ volatile(""); }
    else while (size--) { a[size] = b[size]; __asm__ volatile(""); }
    return to;
}
void *memcpy(void *to, const void *from, U size) { return memmove(to, from, size); }
void *memset(void *to, int value, U size) {
    for (U i = 0; i < size; i++) { ((B *)to)[i] = (B)value; __asm__ volatile(""); }
    return to;
}

static U now(void) {
    L t[2];
    call(CLOCK, 1, (L)t, 0, 0, 0);
    return (U)t[0] * 1000 + (U)t[1] / 1000000;
}

/* ---- the engine */

static void hang_up(void) {
    if (line >= 0) call(CLOSE, line, 0, 0, 0, 0);
    line = -1;
    wanted = 0;
}

static int get(void *to, L size) {
    while (size > 0 && line >= 0) {
        L n = call(READ, line, (L)to, size, 0, 0);
        if (n == -EINTR_) continue;
        if (n <= 0) { hang_up(); break; }
        to = (B *)to + n;
        size -= n;
    }
    return size == 0;
}

static void put(const void *from, L size) {
    while (size > 0 && line >= 0) {
        L n = call(WRITE, line, (L)from, size, 0, 0);
        if (n == -EINTR_) continue;
        if (n <= 0) { hang_up(); break; }
        from = (const B *)from + n;
        size -= n;
    }
}

static void say(B kind, const void *first, L size, const void *then, L more) {
    B head[5 + 16];
    unsigned length = (unsigned)(size + more);
    memcpy(head, &length, 4);
    head[4] = kind;
    memcpy(head + 5, first, (U)size);
    put(head, 5 + size);
    put(then, more);
}

static B *text(B *at, const char *word) { while (*word) *at++ = (B)*word++; return at; }

static B *number(B *at, L value) {  /* as `pack` of frames.py writes it */
    B digits[24]; int n = 0;
    *at++ = 'i';
    if (value < 0) { *at++ = '-'; value = -value; }
    do digits[n++] = (B)('0' + value % 10); while (value /= 10);
    while (n) *at++ = digits[--n];
    *at++ = ';';
    return at;
}

static void dial(void) {
    static const struct { short family; char path[32]; } door = {1, "/run/omview-deputies"};
    B *at = frame;
    line = call(SOCKET, 1, 02000001, 0, 0, 0);
    if (line < 0 || call(CONNECT, line, (L)&door, sizeof door, 0, 0) < 0) { hang_up(); return; }
    at = text(text(text(at, "d2;s3;jobs32;"), job), "s7;offsetsl3;");
    for (int i = 0; i < 3; i++) at = number(at, out[i].used ? (L)out[i].received : -1);
    say(HELLO, 0, 0, frame, at - frame);
    if (passing.signal) say(SIGNALLED, &passing, 9, 0, 0);
}

/* ---- output */

static void wrote(int i) {
    B where[9] = {(B)i};
    U offset = out[i].received - (U)out[i].size;
    out[i].written = offset;
    memcpy(where + 1, &offset, 8);
    say(WROTE, where, 9, 0, 0);
}

static void print(int i) {  /* others write between two of our writes, so each is whole lines, and atomic in a pipe */
    struct stream *s = &out[i];
    L done = 0;
    s->later = 0;
    while (done < s->size) {
        L left = s->size - done, most = s->file || left < PIPE_BUF_ ? left : PIPE_BUF_, whole = most;
        while (whole && s->data[done + whole - 1] != '\n') whole--;
        if (!whole && most == left && (done || (line < 0 && !over))) { s->later = now() + LINE_MS; break; }
        L n = call(WRITE, s->fd, (L)(s->data + done), whole ? whole : most, 0, 0);
        if (n == -EAGAIN_ || n == -EINTR_) break;
        if (n == -ENOSPC_ || n == -EDQUOT_) { s->later = now() + FULL_MS; break; }
        if (n < 0) {
            B which = (B)i;
            s->broken = 1;
            if (i < 2) say(BROKEN, &which, 1, 0, 0);
        }
        done += n < 0 ? left : n;
    }
    s->size -= done;
    memmove(s->data, s->data + done, (U)s->size);
    if (done) wrote(i);
}

static void printed(L size) {
    B where[9];
    U offset;
    if (size < 9 || size - 9 > FRAME || !get(where, 9) || where[0] > 2) { hang_up(); return; }
    struct stream *s = &out[where[0]];
    size -= 9;
    memcpy(&offset, where + 1, 8);
    if (!get(frame, size) || !s->used) return;
    if (offset > s->received) s->received = offset;
    L known = (L)(s->received - offset);
    if (known < size) {
        size -= known;
        s->received += (U)size;
        if (!s->broken) {
            memcpy(s->data + s->size, frame + known, (U)size);
            s->size += size;
            s->later = 0;
        }
    }
    if (!s->size) wrote(where[0]);
}

/* ---- input */

static void push(void) {
    if (line < 0 || !numbered) return;
    U at = kept_at + (U)sent;
    if (sent < kept_size) say(TYPED, &at, 8, kept + sent, kept_size - sent);
    sent = kept_size;
    at = kept_at + (U)sent;
    if (at_end) say(TYPED_EOF, &at, 8, 0, 0);
}

static L to_read(void) {
    L room = FRAME - kept_size;
    if (!ever || at_end || (shared && wanted_at != kept_at + (U)kept_size)) return 0;
    return shared && wanted < room && !(typed_in && wanted) ? wanted : room;  /* a terminal gives one line */
}

static void read_input(void) {
    L n = to_read() ? call(READ, input, (L)(kept + kept_size), to_read(), 0, 0) : -EAGAIN_;
    if (n == -EAGAIN_ || n == -EINTR_) return;
    if (typed_in && n == -EIO_) { read_at = now() + MOST_PAUSE_MS; return; }  /* in the background */
    if (typed_in && n == 0) kept[kept_size + n++] = END_KEY;
    if (n <= 0) at_end = 1;
    else kept_size += n;
    push();
}

static void from_here(L typed) {
    if (typed < 0) return;
    numbered = 1;
    kept_at = (U)typed;
    sent = 0;
    push();
}

static void taken(void) {
    struct __attribute__((packed)) { U taken; L typed; B again; } state;
    if (!get(&state, 17)) return;
    if (!numbered) { from_here(state.typed); return; }
    L done = (L)(state.taken - kept_at);
    if (done > kept_size) done = kept_size;
    if (done > 0) {
        kept_size -= done;
        memmove(kept, kept + done, (U)kept_size);
        kept_at += (U)done;
        sent = sent > done ? sent - done : 0;
    }
    if (state.typed > (L)kept_at + kept_size) {  /* another terminal typed, too */
        kept_at = (U)state.typed;
        kept_size = sent = 0;
    }
    if (state.again && state.typed >= (L)kept_at) { sent = state.typed - (L)kept_at; push(); }
}

/* ---- streams that the part has closed */

static void close_pipe(int own) {  /* with those of 0, 1, 2 that are the same pipe; their numbers stay taken */
    L pipe[18], other[18], null = call(OPEN, -100, (L) "/dev/null", 2, 0, 0);
    if (null < 0 || call(FSTAT, own, (L)pipe, 0, 0, 0) < 0) return;
    for (int fd = 0; fd < 3; fd++)
        if (!call(FSTAT, fd, (L)other, 0, 0, 0) && other[0] == pipe[0] && other[1] == pipe[1]) call(DUP3, null, fd, 0, 0, 0);
    call(DUP3, null, own, 0, 0, 0);
    call(CLOSE, null, 0, 0, 0, 0);
}

static void closed(void) {
    L ends[3];
    memcpy(ends, frame, sizeof ends);
    if (ends[0] >= 0 && input >= 0 && !typed_in) {
        close_pipe((int)input);
        input = -1;
        at_end = 1;
    }
    for (int i = 0; i < 2; i++)
        if (ends[i + 1] >= 0 && out[i].used && !out[i].file && !out[i].closes) {
            out[i].closes = 1;
            out[i].last = (U)ends[i + 1];
        }
}

static void close_when_written(struct stream *s) {
    if (s->closes != 1 || s->size || s->received < s->last) return;
    close_pipe(s->fd);
    s->closes = 2;
}

/* ---- signals, and the end */

#include "witness.c"

static void usual(int signal, int blocked) {  /* with its usual effect from now on */
    L action[4] = {0};
    U mask = blocked ? ~0UL : ~(1UL << (signal - 1));
    call(SIGACTION, signal, (L)action, 0, 8, 0);
    call(SIGMASK, 2, (L)&mask, 0, 8, 0);
}

static void stop(int signal) {
    if (goes_on || (!out[2].used && !told_to_stop)) return;
    told_to_stop = 0;
    usual(signal, 0);
    call(KILL, call(GETPID, 0, 0, 0, 0, 0), signal, 0, 0, 0);
    usual(signal, 1);
    call(KILL, call(GETPID, 0, 0, 0, 0, 0), SIGCONT_, 0, 0, 0);  /* passed on, also where the kernel did not stop us */
    goes_on = 1;
}

#include "own_stop.c"

static int outlives(int signal);

static void signalled(void) {
    B what[128];
    if (call(READ, signals, (L)what, 128, 0, 0) != 128 || is_wake_up(what) || outlives(what[0])) return;
    B n = what[0], alone = is_alone(n);
    if (n == SIGWINCH_ && out[2].used && !call(IOCTL, out[2].fd, TIOCGWINSZ_, (L)what, 0, 0)) say(WINDOW, what, 4, 0, 0);
    if (n == SIGPIPE_ || n == SIGCHLD_ || n == SIGWINCH_ || n == 21 || n == 22) return;
    told_to_stop = n == SIGTSTP_ || (told_to_stop && n != SIGCONT_);
    goes_on |= n == SIGCONT_;
    passing.number++;
    passing.signal = alone && n != SIGCONT_ ? n | ALONE : n;  /* an older engine or pod has stopped all of the part */
    say(SIGNALLED, &passing, 9, 0, 0);
}

static void family(L size) {  /* it comes again on each new line, so the signals are counted */
    static U passed;
    U count;
    memcpy(&count, frame, 8);
    if (frame[8]) call_witness_late();
    for (L at = 9; at < size; at++)
        if (count >= passed + (U)(size - at)) call(KILL, call(GETPPID, 0, 0, 0, 0, 0), frame[at], 0, 0, 0);
    if (count > passed) passed = count;
}

static L value(L size, const char *word, int *none) {  /* what `pack` wrote behind this key */
    for (L at = 0; at + 1 < size; at++) {
        L i = 0;
        while (word[i] && at + i < size && frame[at + i] == (B)word[i]) i++;
        if (word[i] || at + i >= size) continue;
        L sign = 1, found = 0;
        *none = frame[at + i++] != 'i';
        if (i + at < size && frame[at + i] == '-') { sign = -1; i++; }
        while (at + i < size && frame[at + i] >= '0' && frame[at + i] <= '9') found = found * 10 + frame[at + i++] - '0';
        return sign * found;
    }
    *none = 1;
    return 0;
}

static __attribute__((noreturn)) void end(L status) {
    dismiss_witness();
    if (status < 0) {
        U none[2] = {0, 0};
        L me = call(GETPID, 0, 0, 0, 0, 0);
        call(PRLIMIT, 0, 4, (L)none, 0, 0);  /* it leaves no core */
        if (-status != SIGKILL_ && -status != SIGSTOP_) usual((int)-status, 0);
        call(KILL, me, -status, 0, 0, 0);
        status = 128 - status;
    }
    for (;;) call(EXIT, status, 0, 0, 0, 0);
}

static void finish(L size) {
    int none;
    L status = value(size, "s6;status", &none);
    over = 1;
    hang_up();
    for (int i = 0; i < 3; i++)
        while (out[i].size && !out[i].broken) {
            struct poll p = {out[i].fd, OUT, 0};
            L wait = (L)(out[i].later - now()), rest[2] = {0, 1000000L * (wait > 999 ? 999 : wait)};
            if (out[i].later && wait > 0) call(POLL, 0, 0, (L)rest, 0, 0);
            else if (out[i].file || call(POLL, (L)&p, 1, 0, 0, 0) == 1) print(i);
        }
    end(none ? -SIGKILL_ : status);  /* none: it was lost with its node */
}

static void hear(void) {
    B head[5], which;
    unsigned size;
    int none;
    if (!get(head, 5)) return;
    memcpy(&size, head, 4);
    if (size > FRAME + 9) { hang_up(); return; }
    if (head[4] == PRINTED) { printed(size); return; }
    if (head[4] == INPUT && size == 17) { taken(); return; }
    if (!get(frame, size)) return;
    if (head[4] == ATTACHED) {
        L typed = value(size, "s5;typed", &none);
        if (none) typed = -1;
        ever = 1;
        pause = PAUSE_MS;
        if (!numbered) from_here(typed);
        else {
            sent = typed < (L)kept_at ? 0 : typed - (L)kept_at > kept_size ? kept_size : typed - (L)kept_at;
            push();
        }
        for (which = 0; which < 2; which++) if (out[which].broken) say(BROKEN, &which, 1, 0, 0);
    } else if (head[4] == REWOUND && size == 9 && frame[0] < 3) {
        U offset;
        memcpy(&offset, frame + 1, 8);
        if (offset < out[frame[0]].received) out[frame[0]].received = offset;
        out[frame[0]].size = 0;
    } else if (head[4] == WANTED && size == 12) {
        memcpy(&wanted_at, frame, 8);
        memcpy(&size, frame + 8, 4);
        wanted = size;
    } else if (head[4] == CLOSED && size == 24) closed();
    else if (head[4] == FAMILY && size >= 9) family(size);
    else if (head[4] == SIGNAL_TAKEN) passing.signal = goes_on = 0;
    else if (head[4] == STOPPED && size == 1) stop(frame[0]);
    else if (head[4] == OWN_STOP && size == 25) stop_like_part();
    else if (head[4] == ENDED) finish(size);
}

#if defined(__x86_64__)
#include "calls.c"
#else
static void keep(const char *list) { (void)list; }
static void begin_calls(int carries) { (void)carries; }
static int outlives(int signal) { (void)signal; return 0; }
#endif

/* ---- its life */

static int own(int fd, int flags) {  /* through a description of our own, which never makes us wait */
    char path[] = "/proc/self/fd/0";
    path[14] = (char)('0' + fd);
    L mine = call(OPEN, -100, (L)path, flags | 02004400, 0, 0);
    return mine < 0 ? fd : (int)mine;
}

static void begin_stream(int i, int fd) {
    out[i].used = 1;
    out[i].file = call(LSEEK, fd, 0, 1, 0, 0) >= 0;  /* a file only as it was inherited: its position is shared */
    out[i].fd = out[i].file || i == 2 ? fd : own(fd, 1);  /* CRIU would give a terminal's O_NONBLOCK to the whole job */
}

__attribute__((noreturn, used)) void begin(L *stack) {
    char **words = (char **)(stack + 1);
    U all = ~0UL, dial_at = 0;
    L ignore[4] = {1, 0, 0, 0};
    call(SIGMASK, 2, (L)&all, 0, 8, 0);
    call(SIGACTION, SIGCHLD_, (L)ignore, 0, 8, 0);
    while (call(WAIT, -1, 0, 1, 0, 0) > 0) {}  /* the rest of the tree */
    if (stack[0] > 5) keep(words[5]);
    else call(CLOSE_RANGE, 3, 0xffffffff, 0, 0, 0);
    call(CHDIR, (L) "/", 0, 0, 0, 0);
    if (stack[0] < 5) end(255);
    job = words[1];
    usage = words[stack[0] + 1];
    first_word = words[0];
    for (const char *c = words[4]; *c; c++) if (*c == '+') call_witness();
    int carries = 0;
    for (const char *c = words[3]; *c; c++) carries |= call(LSEEK, *c - '0', 0, 1, 0, 0) < 0;
    if (stack[0] > 5) begin_calls(carries);
    signals = call(SIGNALFD, -1, (L)&all, 8, 02004000, 0);
    for (const char *c = words[3]; *c; c++) {
        if (*c == '0') input = own(0, 0);
        else begin_stream(*c - '1', *c - '0');
    }
    for (const char *c = words[2]; *c; c++) begin_stream(2, *c - '0');
    typed_in = *words[2] == '0';
    if (typed_in) input = 0;
    shared = *words[4] == 's';
    at_end = input < 0;
    for (;;) {
        struct poll p[6] = {{(int)signals, IN, 0}};
        L n = 1, wait = -1, from[6];
        int room = 1;
        U t = now();
        if (line < 0 && t >= dial_at) {
            dial();
            dial_at = t + pause;
            pause = pause * 2 > MOST_PAUSE_MS ? MOST_PAUSE_MS : pause * 2;
        }
        if (line < 0) wait = (L)(dial_at - t);
        else if (read_at > t) wait = (L)(read_at - t);
        if (passing.signal) p[0].fd = -1;  /* the kernel keeps the next ones */
        for (int i = 0; i < 3; i++) {
            close_when_written(&out[i]);
            if (out[i].size > ROOM) room = 0;
            if (!out[i].size) continue;
            if (out[i].later > t) { if (wait < 0 || (L)(out[i].later - t) < wait) wait = (L)(out[i].later - t); }
            else { from[n] = i; p[n++] = (struct poll){out[i].fd, OUT, 0}; }
        }
        L outputs = n;
        if (to_read() && read_at <= t) p[n++] = (struct poll){(int)input, IN, 0};
        L inputs = n;
        if (line >= 0) p[n++] = (struct poll){(int)line, room ? IN : 0, 0};
        L time[2] = {wait / 1000, wait % 1000 * 1000000 + 1000};
        if (call(POLL, (L)p, n, wait < 0 ? 0 : (L)time, 0, 0) <= 0) continue;
        if (p[0].came) signalled();
        for (L i = 1; i < outputs; i++) if (p[i].came) print((int)from[i]);
        if (inputs > outputs && p[outputs].came) read_input();
        if (n > inputs && p[inputs].came && line >= 0) { if (room) hear(); else if (p[inputs].came & GONE) hang_up(); }
    }
}
