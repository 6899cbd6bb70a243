/* Tells a signal for the deputy alone from one for its process group; deputy.c includes it.

Linux does not say which it was.  So the deputy has a child in the same group, the witness, which only sleeps with all
signals blocked.  A signal that is pending there too was for the group.  A new witness then takes its place.

A deputy has one only from its part's first child on: when a deputy is killed, the job's first process inherits the
witness, as it would inherit that child.  The shim tells the two kinds of SIGSTOP apart by the witness's state.  */

enum { ALONE = 0x80, DEATH_SIGNAL = 1, SET_NAME = 15 };

static L witness;
static U for_group;  /* signals that a witness has seen, and the deputy not yet */
static char *first_word;

static void call_witness(void) {
    L deputy = call(GETPID, 0, 0, 0, 0, 0);
    if ((witness = call(CLONE, SIGCHLD_, 0, 0, 0, 0))) return;
    call(PRCTL, DEATH_SIGNAL, SIGKILL_, 0, 0, 0);
    call(PRCTL, SET_NAME, (L) "omview-witness", 0, 0, 0);
    memcpy(first_word, "omview-group ", 13);  /* as long as "omview-deputy", by which engines know a deputy */
    call(CLOSE_RANGE, 0, 0xffffffff, 0, 0, 0);
    while (call(GETPPID, 0, 0, 0, 0, 0) == deputy) call(POLL, 0, 0, 0, 0, 0);
    for (;;) call(EXIT, 0, 0, 0, 0, 0);
}

static void call_witness_late(void) {  /* nobody knows whom the pending signals were for */
    if (witness > 0) return;
    call_witness();
    call(PENDING, (L)&for_group, 8, 0, 0, 0);
}

static void dismiss(L pid) {  /* SIGCHLD is ignored, so the wait ends when nothing is left of it */
    if (pid > 0 && !call(WAIT, pid, 0, 1, 0, 0) && !call(KILL, pid, SIGKILL_, 0, 0, 0)) call(WAIT, pid, 0, 0, 0, 0);
}

static void dismiss_witness(void) { dismiss(witness); }

static U pending_for(L pid) {  /* all, if it has gone */
    static B status[4096];
    B path[40], *at = number(text(path, "/proc"), pid);
    path[5] = '/';
    *text(at - 1, "/status") = 0;
    L file = call(WAIT, pid, 0, 1, 0, 0) ? -1 : call(OPEN, -100, (L)path, 0, 0, 0), size = call(READ, file, (L)status, 4096, 0, 0);
    call(CLOSE, file, 0, 0, 0, 0);
    for (L i = 0; i + 24 < size; i++)
        if (status[i] == 'S' && status[i + 1] == 'h' && status[i + 2] == 'd' && status[i + 6] == ':') {
            U mask = 0;
            for (at = status + i + 8; at < status + i + 24; at++) mask = mask << 4 | (U)(*at > '9' ? *at - 'a' + 10 : *at - '0');
            return mask;
        }
    return ~0UL;
}

static B is_alone(int signal) {
    U bit = 1UL << (signal - 1);
    L old = witness;
    if (old <= 0) return 0;
    /* This waits for the kernel's list of processes, and so until a kill() has gone through all of the group. */
    call(SET_GROUP, old, call(GET_GROUP, 0, 0, 0, 0, 0), 0, 0, 0);
    U seen = pending_for(old);
    if (seen) {
        call_witness();
        for_group |= seen == ~0UL ? bit : pending_for(old);
        dismiss(old);
    }
    seen = for_group & bit;
    for_group &= ~bit;
    return !seen;
}
