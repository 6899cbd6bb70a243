/* The terminal of an adopted program; deputy.c includes it.  omcore/shim/keyboard.py is the other side.

The terminal stays as it would be without a move: it edits lines, echoes and sends signals.  So the deputy repeats there
what the job changes in its own terminal's mode, and reads only what the job waits for.  What is typed ahead stays for
the shell.  */

enum { MOST_TYPED = 4096, FOREGROUND_MS = 200, READS = 2 };

static struct __attribute__((packed)) {
    uint32_t serial;
    uint8_t waits;
    struct termios first, mode; /* of the job's terminal: at the adoption, and now */
} job_keys;
static struct termios repeated; /* the job's mode, as far as the terminal has got it */
static uint8_t typed[4 + MOST_TYPED]; /* a serial, and what the job has not confirmed */
static uint64_t typed_at;
static long terminal = -1, typed_size;
static uint8_t knows_mode, owns_mode, was_stopped, has_hung_up;

static int in_foreground(void) { /* also if it has hung up, so that the job reads its end */
    int group;
    return call(SYS_ioctl, terminal, TIOCGPGRP, (long)&group, 0, 0) || group == call(SYS_getpgid, 0, 0, 0, 0, 0);
}

static int get_mode(struct termios *mode) { return !call(SYS_ioctl, terminal, TCGETS, (long)mode, 0, 0); }

static void set_mode(const struct termios *mode) { call(SYS_ioctl, terminal, TCSETS, (long)mode, 0, 0); }

static int differ(const void *one, const void *other, uint64_t size) {
    while (size--)
        if (((const uint8_t *)one)[size] != ((const uint8_t *)other)[size]) return 1;
    return 0;
}

static tcflag_t with_change(tcflag_t flags, tcflag_t from, tcflag_t to) { return flags ^ ((flags ^ to) & (from ^ to)); }

static void repeat_mode(void) { /* only the changes: a pager behind the program has a mode of its own */
    struct termios now, to = job_keys.mode;
    if (get_mode(&now)) {
        now.c_iflag = with_change(now.c_iflag, repeated.c_iflag, to.c_iflag);
        now.c_oflag = with_change(now.c_oflag, repeated.c_oflag, to.c_oflag);
        now.c_lflag = with_change(now.c_lflag, repeated.c_lflag, to.c_lflag);
        for (int i = 0; i < NCCS; i++)
            if (repeated.c_cc[i] != to.c_cc[i]) now.c_cc[i] = to.c_cc[i];
        set_mode(&now);
    }
    repeated = to;
}

static void restore_line_mode(void) { /* for the shell, where the job cannot do that */
    struct termios mode;
    if (terminal < 0 || !owns_mode || !in_foreground() || !get_mode(&mode)) return;
    if (mode.c_lflag & ICANON) return;
    mode.c_iflag |= ICRNL | IXON;
    mode.c_oflag |= OPOST | ONLCR;
    mode.c_lflag |= ICANON | ECHO | ISIG | IEXTEN;
    set_mode(&mode);
}

static void terminal_regained(void) { /* after a stop, in which the shell has set its own mode */
    was_stopped = owns_mode;
}

static void send_typed(void) {
    memcpy(typed, &job_keys, 4);
    say_piece(KEYS, typed_at, has_hung_up ? LOST : MORE, typed, 4 + typed_size);
}

static int wants_keys(void) { /* a program that takes single keys may ask for them without ever waiting */
    return knows_mode && !typed_size && (job_keys.waits || (owns_mode && !(job_keys.mode.c_lflag & ICANON)));
}

static int tend_terminal(void) { /* false if that must wait for the foreground, of which no signal tells */
    struct termios mode = job_keys.mode;
    int changed = knows_mode && (was_stopped || differ(&repeated, &mode, sizeof mode));
    if (!changed && !wants_keys()) return 1;
    if (!in_foreground()) return 0;
    if (was_stopped && (~mode.c_lflag & (ICANON | ECHO))) get_mode(&repeated);
    was_stopped = 0;
    if (changed) repeat_mode();
    return 1;
}

static void read_keys(void) {
    struct termios mode;
    long n = call(SYS_read, terminal, (long)(typed + 4), MOST_TYPED, 0, 0);
    if (n == -EAGAIN || n == -EINTR || (n < 0 && !in_foreground())) return;
    if (n <= 0 && !(job_keys.mode.c_lflag & ICANON)) { /* there is no key for the end */
        if (!get_mode(&mode)) knows_mode = 0;
        return;
    }
    has_hung_up = n < 0 || (!n && !get_mode(&mode));
    if (n <= 0) typed[4] = job_keys.mode.c_cc[VEOF];
    typed_size = n > 0 ? n : 1;
    job_keys.waits = 0;
    send_typed();
}

static void stop_for_input(void) { /* as a read in the background stops its process group */
    long action[4];
    uint64_t bit = 1UL << (SIGTTIN - 1);
    if (call(SYS_rt_sigaction, SIGTTIN, 0, (long)action, 8, 0) || action[0] || passing.signal) return; /* ignored */
    call(SYS_rt_sigprocmask, SIG_UNBLOCK, (long)&bit, 0, 8, 0);
    call(SYS_kill, 0, SIGTTIN, 0, 0, 0);
    call(SYS_rt_sigprocmask, SIG_BLOCK, (long)&bit, 0, 8, 0);
}

static void keys_piece(uint64_t offset, const uint8_t *data, long size) {
    if (size != sizeof job_keys || terminal < 0) return;
    int is_new = differ(&job_keys, data, 4);
    memcpy(&job_keys, data, sizeof job_keys);
    struct termios first = job_keys.first, mode = job_keys.mode;
    if (!knows_mode) repeated = first;
    knows_mode = 1;
    owns_mode |= job_keys.waits || differ(&first, &mode, sizeof mode);
    uint64_t done = offset - typed_at < (uint64_t)typed_size ? offset - typed_at : (uint64_t)typed_size;
    typed_size -= (long)done;
    memmove(typed + 4, typed + 4 + done, (uint64_t)typed_size);
    typed_at = offset;
    tend_terminal(); /* before the output that follows, and before the job's end */
    send_typed();
    if (is_new && job_keys.waits == READS && !typed_size && !in_foreground()) stop_for_input();
}

static long without_returns(uint8_t *data, long size) { /* those that the terminal will add again */
    struct termios mode;
    long kept = 0;
    if (terminal < 0 || !get_mode(&mode) || (~mode.c_oflag & (OPOST | ONLCR))) return size;
    for (long at = 0; at < size; at++)
        if (data[at] != '\r' || at + 1 == size || data[at + 1] != '\n') data[kept++] = data[at];
    return kept;
}
