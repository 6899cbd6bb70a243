/* The deputy of a part of a job, or of an adopted program: what stands where a process was that goes on elsewhere.

It has that one's PID, parent, process group and descriptors 0, 1, 2.  What the part prints goes out at 1 and 2, what
comes in at 0 goes to it, signals are passed on, and it ends as the part ends.  It speaks the frames of
omcore/adoption/deputy_frames.py.  That of a part moves with its job, and dials again there.  What is different for an
adopted program is in adopted.c.

Without a C library it is some KiB, of which a waiting one touches a few pages.  `make deputy` builds it.
Words: its name, the part, the streams that are a terminal and those that are pipes or files, as in "12", and whether
the input is its "own" or "shared"; "+witness" behind that asks for witness.c.  Of a shared input it reads only what the
part waits for.  The deputy of a worker has a sixth word, the descriptors on which it makes calls for it: see calls.c.  */

/* Only constants and types come from these. */
#include <asm/errno.h>
#include <asm/ioctls.h>
#include <asm/poll.h>
#include <asm/resource.h>
#include <asm/signal.h>
#include <asm/termbits.h>
#include <linux/fcntl.h>
#include <linux/fs.h>
#include <linux/futex.h>
#include <linux/limits.h>
#include <linux/mman.h>
#include <linux/prctl.h>
#include <linux/sched.h>
#include <linux/stat.h>
#include <linux/time.h>
#include <linux/wait.h>
#include <stdint.h>

#include "bare.h"

enum { AF_UNIX = 1, SOCK_STREAM = 1 }; /* the kernel's headers do not export these */

enum { HELLO = 32, TYPED = 33, TYPED_EOF = 34, WROTE = 35, SIGNALLED = 36, WINDOW = 37, BROKEN = 38, PIECE = 39 };
enum {
    ATTACHED = 48,
    PRINTED = 49,
    REWOUND = 50,
    INPUT = 51,
    STOPPED = 52,
    NOTICE = 53,
    ENDED = 54,
    SIGNAL_TAKEN = 55,
    WANTED = 56,
    CLOSED = 57,
    OWN_STOP = 62,
    FAMILY = 63
};
enum { GONE = POLLERR | POLLHUP, FRAME = 65536, LINE_MS = 50, FULL_MS = 1000, PAUSE_MS = 50, MOST_PAUSE_MS = 500 };
enum { END_KEY = 4 };
enum { MORE, END, LOST, KEYS = 1, MOST_DATA = 240 << 10 }; /* of omcore/protocol/pieces.py */
#define FILE_CALL 0xffffffff
enum { ROOM = 5 * FRAME }; /* all that home sends ahead: a full pipe must not hold up what else it has to say */

struct poll {
    int fd;
    short wanted, came;
};
struct stream {
    int fd;
    uint8_t used, file, broken, closes;
    uint64_t received, later, last;
    volatile uint64_t written;
    long size;
    uint8_t data[ROOM + FRAME];
};

static struct stream out[3]; /* out, err, terminal: as numbered in frames */
static uint8_t frame[FRAME + 64], kept[FRAME]; /* kept: read at 0, and not yet taken by the part for good */
static uint8_t piece[MOST_DATA];
static uint64_t kept_at, wanted_at, read_at, pause = PAUSE_MS;
static struct __attribute__((packed)) {
    uint64_t number;
    uint8_t signal;
} passing; /* signal 0: home has taken the last one */
static long kept_size, sent, wanted, line = -1, input = -1, signals;
static uint8_t ever, numbered, at_end, told_to_stop, shared, typed_in, goes_on, over, adopted, has_terminal_input;
static const char *job, *door_path = "/run/omview-deputies";
static char *usage; /* the first word of our environment, if there is any: see capture/kinds/proc_view/deputy_looks.py */

void *memmove(void *to, const void *from, uint64_t size) {
    uint8_t *a = to;
    const uint8_t *b = from;
    if (a < b)
        for (uint64_t i = 0; i < size; i++) {
            a[i] = b[i];
            __asm__ volatile("");
        }
    else
        while (size--) {
            a[size] = b[size];
            __asm__ volatile("");
        }
    return to;
}
void *memcpy(void *to, const void *from, uint64_t size) { return memmove(to, from, size); }
void *memset(void *to, int value, uint64_t size) {
    for (uint64_t i = 0; i < size; i++) {
        ((uint8_t *)to)[i] = (uint8_t)value;
        __asm__ volatile("");
    }
    return to;
}

static uint64_t now(void) {
    long t[2];
    call(SYS_clock_gettime, CLOCK_MONOTONIC, (long)t, 0, 0, 0);
    return (uint64_t)t[0] * 1000 + (uint64_t)t[1] / 1000000;
}

/* ---- the engine */

static void hang_up(void) {
    if (line >= 0) call(SYS_close, line, 0, 0, 0, 0);
    line = -1;
    wanted = 0;
}

static int get(void *to, long size) {
    while (size > 0 && line >= 0) {
        long n = call(SYS_read, line, (long)to, size, 0, 0);
        if (n == -EINTR) continue;
        if (n <= 0) {
            hang_up();
            break;
        }
        to = (uint8_t *)to + n;
        size -= n;
    }
    return size == 0;
}

static void put(const void *from, long size) {
    while (size > 0 && line >= 0) {
        long n = call(SYS_write, line, (long)from, size, 0, 0);
        if (n == -EINTR) continue;
        if (n <= 0) {
            hang_up();
            break;
        }
        from = (const uint8_t *)from + n;
        size -= n;
    }
}

static void say(uint8_t kind, const void *first, long size, const void *then, long more) {
    uint8_t head[5 + 16];
    unsigned length = (unsigned)(size + more);
    memcpy(head, &length, 4);
    head[4] = kind;
    memcpy(head + 5, first, (uint64_t)size);
    put(head, 5 + size);
    put(then, more);
}

static void say_piece(uint32_t number, uint64_t offset, uint8_t flag, const void *data, long size) {
    uint8_t head[13] = {[12] = flag};
    memcpy(head, &number, 4);
    memcpy(head + 4, &offset, 8);
    say(PIECE, head, sizeof head, data, size);
}

static uint8_t *text(uint8_t *at, const char *word) {
    while (*word) *at++ = (uint8_t)*word++;
    return at;
}

static uint8_t *number(uint8_t *at, long value) { /* as `pack` of frames.py writes it */
    uint8_t digits[24];
    int n = 0;
    *at++ = 'i';
    if (value < 0) {
        *at++ = '-';
        value = -value;
    }
    do digits[n++] = (uint8_t)('0' + value % 10);
    while (value /= 10);
    while (n) *at++ = digits[--n];
    *at++ = ';';
    return at;
}

static void dial(void) {
    struct {
        short family;
        char path[108];
    } door = {AF_UNIX, ""};
    uint8_t *at = frame;
    for (unsigned i = 0; i < sizeof door.path && door_path[i]; i++) door.path[i] = door_path[i];
    line = call(SYS_socket, AF_UNIX, SOCK_STREAM | O_CLOEXEC, 0, 0, 0);
    if (line < 0 || call(SYS_connect, line, (long)&door, sizeof door, 0, 0) < 0) {
        hang_up();
        return;
    }
    at = text(text(text(at, "d2;s3;jobs32;"), job), "s7;offsetsl3;");
    for (int i = 0; i < 3; i++) at = number(at, out[i].used ? (long)out[i].received : -1);
    say(HELLO, 0, 0, frame, at - frame);
    if (passing.signal) say(SIGNALLED, &passing, 9, 0, 0);
}

static int own(int fd, int flags) { /* through a description of our own, which never makes us wait */
    uint8_t path[40];
    number(text(path, "/proc/self/fd"), fd)[-1] = 0;
    path[13] = '/';
    long mine = call(SYS_openat, AT_FDCWD, (long)path, flags | O_CLOEXEC | O_NONBLOCK | O_NOCTTY, 0, 0);
    return mine < 0 ? fd : (int)mine;
}

#include "keyboard.c"
#include "pipes.c"

/* ---- output */

static void wrote(int i) {
    uint8_t where[9] = {(uint8_t)i};
    uint64_t offset = out[i].received - (uint64_t)out[i].size;
    out[i].written = offset;
    memcpy(where + 1, &offset, 8);
    say(WROTE, where, 9, 0, 0);
}

static void print(int i) { /* others write between two of our writes, so each is whole lines, and atomic in a pipe */
    struct stream *s = &out[i];
    long done = 0;
    s->later = 0;
    while (done < s->size) {
        long left = s->size - done, most = s->file || left < PIPE_BUF ? left : PIPE_BUF, whole = most;
        while (whole && s->data[done + whole - 1] != '\n') whole--;
        if (!whole && most == left && (done || (line < 0 && !over))) {
            s->later = now() + LINE_MS;
            break;
        }
        long n = call(SYS_write, s->fd, (long)(s->data + done), whole ? whole : most, 0, 0);
        if (n == -EAGAIN || n == -EINTR) break;
        if (n == -ENOSPC || n == -EDQUOT) {
            s->later = now() + FULL_MS;
            break;
        }
        if (n < 0) {
            uint8_t which = (uint8_t)i;
            s->broken = 1;
            if (i < 2) say(BROKEN, &which, 1, 0, 0);
        }
        done += n < 0 ? left : n;
    }
    s->size -= done;
    memmove(s->data, s->data + done, (uint64_t)s->size);
    if (done) wrote(i);
}

static void printed(long size) {
    uint8_t where[9];
    uint64_t offset;
    if (size < 9 || size - 9 > FRAME || !get(where, 9) || where[0] > 2) {
        hang_up();
        return;
    }
    struct stream *s = &out[where[0]];
    size -= 9;
    memcpy(&offset, where + 1, 8);
    if (!get(frame, size) || !s->used) return;
    if (offset > s->received) s->received = offset;
    long known = (long)(s->received - offset);
    if (known < size) {
        size -= known;
        s->received += (uint64_t)size;
        if (where[0] == 2) size = without_returns(frame + known, size);
        if (!s->broken) {
            memcpy(s->data + s->size, frame + known, (uint64_t)size);
            s->size += size;
            s->later = 0;
        }
    }
    if (!s->size) wrote(where[0]);
}

/* ---- input */

static void push(void) {
    if (line < 0 || !numbered) return;
    uint64_t at = kept_at + (uint64_t)sent;
    if (sent < kept_size) say(TYPED, &at, 8, kept + sent, kept_size - sent);
    sent = kept_size;
    at = kept_at + (uint64_t)sent;
    if (at_end) say(TYPED_EOF, &at, 8, 0, 0);
}

static long to_read(void) {
    long room = FRAME - kept_size;
    if (!ever || at_end || input < 0 || (shared && wanted_at != kept_at + (uint64_t)kept_size)) return 0;
    return shared && wanted < room && !(typed_in && wanted) ? wanted : room; /* a terminal gives one line */
}

static void read_input(void) {
    long n = to_read() ? call(SYS_read, input, (long)(kept + kept_size), to_read(), 0, 0) : -EAGAIN;
    if (n == -EAGAIN || n == -EINTR) return;
    if (typed_in && n == -EIO) {
        read_at = now() + MOST_PAUSE_MS;
        return;
    } /* in the background */
    if (typed_in && n == 0) kept[kept_size + n++] = END_KEY;
    if (n <= 0) at_end = 1;
    else kept_size += n;
    push();
}

static void from_here(long typed) {
    if (typed < 0) return;
    numbered = 1;
    kept_at = (uint64_t)typed;
    sent = 0;
    push();
}

static void taken(void) {
    struct __attribute__((packed)) {
        uint64_t taken;
        long typed;
        uint8_t again;
    } state;
    if (!get(&state, 17)) return;
    if (!numbered) {
        from_here(state.typed);
        return;
    }
    long done = (long)(state.taken - kept_at);
    if (done > kept_size) done = kept_size;
    if (done > 0) {
        kept_size -= done;
        memmove(kept, kept + done, (uint64_t)kept_size);
        kept_at += (uint64_t)done;
        sent = sent > done ? sent - done : 0;
    }
    if (state.typed > (long)kept_at + kept_size) { /* another terminal typed, too */
        kept_at = (uint64_t)state.typed;
        kept_size = sent = 0;
    }
    if (state.again && state.typed >= (long)kept_at) {
        sent = state.typed - (long)kept_at;
        push();
    }
}

/* ---- streams that the part has closed */

static void close_pipe(int own) { /* with those of 0, 1, 2 that are the same pipe; their numbers stay taken */
    long pipe[18], other[18], null = call(SYS_openat, AT_FDCWD, (long)"/dev/null", O_RDWR, 0, 0);
    if (null < 0 || call(SYS_fstat, own, (long)pipe, 0, 0, 0) < 0) return;
    for (int fd = 0; fd < 3; fd++)
        if (!call(SYS_fstat, fd, (long)other, 0, 0, 0) && other[0] == pipe[0] && other[1] == pipe[1])
            call(SYS_dup3, null, fd, 0, 0, 0);
    call(SYS_dup3, null, own, 0, 0, 0);
    call(SYS_close, null, 0, 0, 0, 0);
}

static void closed(void) {
    long ends[3];
    memcpy(ends, frame, sizeof ends);
    if (ends[0] >= 0 && input >= 0 && !typed_in) {
        close_pipe((int)input);
        input = -1;
        at_end = 1;
    }
    for (int i = 0; i < 2; i++)
        if (ends[i + 1] >= 0 && out[i].used && !out[i].file && !out[i].closes) {
            out[i].closes = 1;
            out[i].last = (uint64_t)ends[i + 1];
        }
}

static void close_when_written(struct stream *s) {
    if (s->closes != 1 || s->size || s->received < s->last) return;
    close_pipe(s->fd);
    s->closes = 2;
}

/* ---- signals, and the end */

#include "witness.c"
#include "adopted.c"

static void usual(int signal, int blocked) { /* with its usual effect from now on */
    long action[4] = {0};
    uint64_t mask = blocked ? ~0UL : ~(1UL << (signal - 1));
    call(SYS_rt_sigaction, signal, (long)action, 0, 8, 0);
    call(SYS_rt_sigprocmask, SIG_SETMASK, (long)&mask, 0, 8, 0);
}

static int is_continued(void);

static void stop(int signal) {
    if (goes_on || (adopted && is_continued()) || (!out[2].used && !told_to_stop)) return;
    int with_group = adopted && !told_to_stop && signal != SIGSTOP; /* the job has read ^Z as a key */
    told_to_stop = 0;
    if (adopted && out[2].size) print(2);
    if (signal == SIGSTOP) signal = SIGTSTP;
    usual(signal, 0);
    call(SYS_kill, with_group ? 0 : call(SYS_getpid, 0, 0, 0, 0, 0), signal, 0, 0, 0);
    usual(signal, 1);
    call(SYS_kill, call(SYS_getpid, 0, 0, 0, 0, 0), SIGCONT, 0, 0,
         0); /* passed on, also where the kernel did not stop us */
    goes_on = 1;
}

#include "own_stop.c"

static int outlives(int signal);

static void signalled(void) {
    uint8_t what[128];
    if (call(SYS_read, signals, (long)what, 128, 0, 0) != 128 || is_wake_up(what) || outlives(what[0])) return;
    uint8_t n = what[0], alone = is_alone(n);
    if (n == SIGWINCH || (adopted && n == SIGCONT)) tell_size();
    if (n == SIGCONT) terminal_regained();
    if (adopted && is_own_limit(what)) return;
    if (n == SIGPIPE || n == SIGCHLD || n == SIGWINCH || n == SIGTTIN || n == SIGTTOU) return;
    told_to_stop = n == SIGTSTP || (told_to_stop && n != SIGCONT);
    goes_on |= n == SIGCONT;
    passing.number++;
    passing.signal = alone && n != SIGCONT ? n | ALONE : n; /* our own SIGCONT in stop() is for all of the part */
    say(SIGNALLED, &passing, 9, 0, 0);
}

static void family(long size) { /* it comes again on each new line, so the signals are counted */
    static uint64_t passed;
    uint64_t count;
    memcpy(&count, frame, 8);
    if (frame[8]) call_witness_late();
    for (long at = 9; at < size; at++)
        if (count >= passed + (uint64_t)(size - at))
            call(SYS_kill, call(SYS_getppid, 0, 0, 0, 0, 0), frame[at], 0, 0, 0);
    if (count > passed) passed = count;
}

static const uint8_t *behind_value; /* where the text begins, if that was the length of one */

static long value(long size, const char *word, int *none) { /* what `pack` wrote behind this key */
    for (long at = 0; at + 1 < size; at++) {
        long i = 0;
        while (word[i] && at + i < size && frame[at + i] == (uint8_t)word[i]) i++;
        if (word[i] || at + i >= size) continue;
        long sign = 1, found = 0;
        *none = frame[at + i++] != 'i';
        if (i + at < size && frame[at + i] == '-') {
            sign = -1;
            i++;
        }
        while (at + i < size && frame[at + i] >= '0' && frame[at + i] <= '9')
            found = found * 10 + frame[at + i++] - '0';
        behind_value = frame + at + i + 1;
        return sign * found;
    }
    *none = 1;
    return 0;
}

/* The pod serves this file.  Before it does, it gives our ancestors the CPU time that the part has used. */
static void hand_in_usage(void) {
    if (!usage || (*usage != '0' && *usage != '1')) return;
    *usage = '2';
    call(SYS_close, call(SYS_openat, AT_FDCWD, (long)"/proc/self/stat", O_RDONLY, 0, 0), 0, 0, 0, 0);
}

static __attribute__((noreturn)) void end(long status) {
    hand_in_usage();
    dismiss_witness();
    if (status < 0) {
        uint64_t none[2] = {0, 0};
        long me = call(SYS_getpid, 0, 0, 0, 0, 0);
        call(SYS_prlimit64, 0, RLIMIT_CORE, (long)none, 0, 0); /* it leaves no core */
        if (-status != SIGKILL && -status != SIGSTOP) usual((int)-status, 0);
        call(SYS_kill, me, -status, 0, 0, 0);
        status = 128 - status;
    }
    for (;;) call(SYS_exit_group, status, 0, 0, 0, 0);
}

static void finish(long size) {
    int none;
    long length = value(size, "s4;text", &none);
    const uint8_t *words = behind_value;
    long status = value(size, "s6;status", &none);
    over = 1;
    hang_up();
    for (int i = 0; i < 3; i++)
        while (out[i].size && !out[i].broken) {
            struct poll p = {out[i].fd, POLLOUT, 0};
            long wait = (long)(out[i].later - now()), rest[2] = {0, 1000000L * (wait > 999 ? 999 : wait)};
            if (out[i].later && wait > 0) call(SYS_ppoll, 0, 0, (long)rest, 0, 0);
            else if (out[i].file || call(SYS_ppoll, (long)&p, 1, 0, 0, 0) == 1) print(i);
        }
    if (none || length) restore_line_mode();
    if (adopted && length && length <= frame + size - words) tell_user(words, length);
    end(!none ? status : adopted ? 255 : -SIGKILL); /* none: it was lost with its node */
}

static void hear(void) {
    uint8_t head[5], which;
    unsigned size;
    int none;
    if (!get(head, 5)) return;
    memcpy(&size, head, 4);
    if (head[4] == PIECE) {
        hear_piece(size);
        return;
    }
    if (size > FRAME + 9) {
        hang_up();
        return;
    }
    if (head[4] == PRINTED) {
        printed(size);
        return;
    }
    if (head[4] == INPUT && size == 17) {
        taken();
        return;
    }
    if (!get(frame, size)) return;
    if (head[4] == ATTACHED) {
        long typed = value(size, "s5;typed", &none);
        if (none) typed = -1;
        ever = 1;
        alone_since = told_alone = 0;
        if (adopted) tell_size();
        pause = PAUSE_MS;
        if (!numbered) from_here(typed);
        else {
            sent = typed < (long)kept_at ? 0 : typed - (long)kept_at > kept_size ? kept_size : typed - (long)kept_at;
            push();
        }
        for (which = 0; which < 2; which++)
            if (out[which].broken) say(BROKEN, &which, 1, 0, 0);
    } else if (head[4] == REWOUND && size == 9 && frame[0] < 3) {
        uint64_t offset;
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
    else if (head[4] == NOTICE && adopted) tell_user(frame, size);
    else if (head[4] == ENDED) finish(size);
}

#if defined(__x86_64__)
#include "calls.c"
#else
static void keep(const char *list) { (void)list; }
static void begin_calls(int carries) { (void)carries; }
static int outlives(int signal) {
    (void)signal;
    return 0;
}
#endif

/* ---- its life */

static void begin_stream(int i, int fd) {
    out[i].used = 1;
    out[i].file =
        call(SYS_lseek, fd, 0, SEEK_CUR, 0, 0) >= 0; /* a file only as it was inherited: its position is shared */
    out[i].fd =
        out[i].file || i == 2 ? fd : own(fd, O_WRONLY); /* CRIU would give a terminal's O_NONBLOCK to the whole job */
}

static void begin_part(char **words, long count) {
    if (count > 5) keep(words[5]);
    else call(SYS_close_range, 3, 0xffffffff, 0, 0, 0);
    call(SYS_chdir, (long)"/", 0, 0, 0, 0);
    if (count < 5) end(255);
    job = words[1];
    usage = words[count + 1];
    if (has(words[4], '+')) call_witness();
    int carries = 0;
    for (const char *c = words[3]; *c; c++) carries |= call(SYS_lseek, *c - '0', 0, SEEK_CUR, 0, 0) < 0;
    if (count > 5) begin_calls(carries);
    typed_in = *words[2] == '0';
    if (typed_in) input = 0;
}

static void begin_streams(const char *of_terminal, const char *served, const char *whose_input) {
    for (const char *c = served; *c; c++) {
        if (*c == '0') input = own(0, O_RDONLY);
        else begin_stream(*c - '1', *c - '0');
    }
    for (const char *c = of_terminal; *c; c++) begin_stream(2, terminal_at(*c));
    shared = *whose_input == 's';
    at_end = input < 0 && !has_terminal_input;
}

__attribute__((noreturn, used)) void begin(long *stack) {
    char **words = (char **)(stack + 1), **settings = words + stack[0] + 1;
    uint64_t all = ~0UL, dial_at = 0;
    long ignore[4] = {1, 0, 0, 0};
    call(SYS_rt_sigprocmask, SIG_SETMASK, (long)&all, 0, 8, 0);
    call(SYS_rt_sigaction, SIGCHLD, (long)ignore, 0, 8, 0);
    while (call(SYS_wait4, -1, 0, WNOHANG, 0, 0) > 0) {
    } /* the rest of the tree */
    first_word = words[0];
    adopted = *settings && **settings == 'O';
    if (adopted) begin_adopted(words, settings);
    else begin_part(words, stack[0]);
    signals = call(SYS_signalfd4, -1, (long)&all, 8, O_CLOEXEC | O_NONBLOCK, 0);
    if (adopted) begin_streams(settings[OF_TERMINAL], settings[OF_STREAMS], settings[OF_INPUT]);
    else begin_streams(words[2], words[3], words[4]);
    for (;;) {
        struct poll p[7 + MOST_PIPES] = {{(int)signals, POLLIN, 0}};
        long n = 1, wait = -1, from[6];
        int room = 1;
        uint64_t t = now();
        if (line < 0 && t >= dial_at) {
            dial();
            dial_at = t + pause;
            pause = pause * 2 > MOST_PAUSE_MS ? MOST_PAUSE_MS : pause * 2;
        }
        if (line < 0) wait = (long)(dial_at - t);
        else if (read_at > t) wait = (long)(read_at - t);
        if (adopted) tell_if_alone(t);
        make_file_call();
        int in_front = terminal < 0 || tend_terminal();
        if (!in_front && (wait < 0 || wait > FOREGROUND_MS)) wait = FOREGROUND_MS;
        if (passing.signal) p[0].fd = -1; /* the kernel keeps the next ones */
        for (int i = 0; i < 3; i++) {
            close_when_written(&out[i]);
            if (out[i].size > ROOM) room = 0;
            if (!out[i].size) continue;
            if (out[i].later > t) {
                if (wait < 0 || (long)(out[i].later - t) < wait) wait = (long)(out[i].later - t);
            } else {
                from[n] = i;
                p[n++] = (struct poll){out[i].fd, POLLOUT, 0};
            }
        }
        long outputs = n;
        if (to_read() && read_at <= t) p[n++] = (struct poll){(int)input, POLLIN, 0};
        long inputs = n;
        if (line >= 0) p[n++] = (struct poll){(int)line, room ? POLLIN : 0, 0};
        long keys = n;
        p[n++] = (struct poll){in_front && wants_keys() ? (int)terminal : -1, POLLIN, 0};
        for (int i = 0; i < pipe_count; i++) p[n++] = awaited_by(&pipes[i]);
        long time[2] = {wait / 1000, wait % 1000 * 1000000 + 1000};
        if (call(SYS_ppoll, (long)p, n, wait < 0 ? 0 : (long)time, 0, 0) <= 0) continue;
        if (p[0].came) signalled();
        for (long i = 1; i < outputs; i++)
            if (p[i].came) print((int)from[i]);
        if (inputs > outputs && p[outputs].came) read_input();
        if (p[keys].came && wants_keys()) read_keys();
        for (int i = 0; i < pipe_count; i++)
            if (p[keys + 1 + i].came) serve_pipe(&pipes[i]);
        if (keys > inputs && p[inputs].came && line >= 0) {
            if (room) hear();
            else if (p[inputs].came & GONE) hang_up();
        }
    }
}
