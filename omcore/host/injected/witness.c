/* Tells a signal for the deputy alone from one for its process group; deputy.c includes it.

Linux does not say which it was.  So the deputy has a child in the same group, the witness, which only sleeps with all
signals blocked.  A signal that is pending there too was for the group.  A new witness then takes its place.

The deputy of a part has one only from its part's first child on: when a deputy is killed, the job's first process inherits the
witness, as it would inherit that child.  The shim tells the two kinds of SIGSTOP apart by the witness's state.  */

enum { ALONE = 0x80 };

static long witness;
static uint64_t for_group; /* signals that a witness has seen, and the deputy not yet */
static char *first_word;
static long words_size; /* of an adopted program, which pgrep must find only once */

static void call_witness(void) {
    long deputy = call(SYS_getpid, 0, 0, 0, 0, 0);
    if ((witness = call(SYS_clone, SIGCHLD, 0, 0, 0, 0))) return;
    call(SYS_prctl, PR_SET_PDEATHSIG, SIGKILL, 0, 0, 0);
    call(SYS_prctl, PR_SET_NAME, (long)"omview-witness", 0, 0, 0);
    if (adopted) memset(first_word, 0, (uint64_t)words_size);
    else memcpy(first_word, "omview-group ", 13); /* as long as "omview-deputy", by which engines know a deputy */
    call(SYS_close_range, 0, 0xffffffff, 0, 0, 0);
    while (call(SYS_getppid, 0, 0, 0, 0, 0) == deputy) call(SYS_ppoll, 0, 0, 0, 0, 0);
    for (;;) call(SYS_exit_group, 0, 0, 0, 0, 0);
}

static void call_witness_late(void) { /* nobody knows whom the pending signals were for */
    if (witness > 0) return;
    call_witness();
    call(SYS_rt_sigpending, (long)&for_group, 8, 0, 0, 0);
}

static void dismiss(long pid) { /* SIGCHLD is ignored, so the wait ends when nothing is left of it */
    if (pid > 0 && !call(SYS_wait4, pid, 0, WNOHANG, 0, 0) && !call(SYS_kill, pid, SIGKILL, 0, 0, 0))
        call(SYS_wait4, pid, 0, 0, 0, 0);
}

static void dismiss_witness(void) { dismiss(witness); }

static uint64_t pending_for(long pid) { /* all, if it has gone */
    static uint8_t status[4096];
    uint8_t path[40], *at = number(text(path, "/proc"), pid);
    path[5] = '/';
    *text(at - 1, "/status") = 0;
    long file = call(SYS_wait4, pid, 0, WNOHANG, 0, 0) ? -1 : call(SYS_openat, AT_FDCWD, (long)path, 0, 0, 0),
         size = call(SYS_read, file, (long)status, 4096, 0, 0);
    call(SYS_close, file, 0, 0, 0, 0);
    for (long i = 0; i + 24 < size; i++)
        if (status[i] == 'S' && status[i + 1] == 'h' && status[i + 2] == 'd' && status[i + 6] == ':') {
            uint64_t mask = 0;
            for (at = status + i + 8; at < status + i + 24; at++)
                mask = mask << 4 | (uint64_t)(*at > '9' ? *at - 'a' + 10 : *at - '0');
            return mask;
        }
    return ~0UL;
}

static uint8_t is_alone(int signal) {
    uint64_t bit = 1UL << (signal - 1);
    long old = witness;
    if (old <= 0) return 0;
    /* This waits for the kernel's list of processes, and so until a kill() has gone through all of the group. */
    call(SYS_setpgid, old, call(SYS_getpgid, 0, 0, 0, 0, 0), 0, 0, 0);
    uint64_t seen = pending_for(old);
    if (seen) {
        call_witness();
        for_group |= seen == ~0UL ? bit : pending_for(old);
        dismiss(old);
    }
    seen = for_group & bit;
    for_group &= ~bit;
    return !seen;
}
