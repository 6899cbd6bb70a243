/* Stops the deputy when its part has stopped without it, so that the parent sees the stop; deputy.c includes it.

Home repeats the request while the stop lasts, so one that comes at a bad time is dropped.  SIGCHLD, which a deputy
ignores, is unblocked during such a stop and at no other time.  By that the shim tells it from a stop that the job has
ordered, also after a move.  If the part resumes or ends without its deputy, the shim wakes the deputy by tgkill().  */

enum { BY_TGKILL = -6, CODE_AT = 8 };

static int is_wake_up(const uint8_t *info) { /* passed on, it could end the part's next stop */
    struct {
        int code, sender;
    } from;
    memcpy(&from, info + CODE_AT, sizeof from);
    return info[0] == SIGCONT && from.code == BY_TGKILL && from.sender == 1;
}

static int is_continued(void) {
    uint64_t pending = 0;
    call(SYS_rt_sigpending, (long)&pending, 8, 0, 0, 0);
    return pending >> (SIGCONT - 1) & 1;
}

static void stop_like_part(void) {
    uint64_t printed[3];
    int signal = frame[sizeof printed];
    memcpy(printed, frame, sizeof printed);
    if (passing.signal || signal < SIGSTOP || signal > SIGTTOU) return;
    for (int i = 0; i < 3; i++) /* the parent may read all of that before it resumes its child */
        if (out[i].used && !out[i].broken && (out[i].size || out[i].received < printed[i])) return;
    uint64_t mask = ~(1UL << (SIGCHLD - 1) | 1UL << (signal - 1));
    long me = call(SYS_getpid, 0, 0, 0, 0, 0);
    usual(signal, 1);
    call(SYS_rt_sigprocmask, SIG_SETMASK, (long)&mask, 0, 8, 0);
    if (!is_continued()) call(SYS_kill, me, signal, 0, 0, 0); /* a stop would discard that SIGCONT */
    usual(signal, 1);
    if (signal != SIGSTOP && !is_continued())
        call(SYS_kill, me, SIGCONT, 0, 0, 0); /* an orphaned group does not stop */
}
