/* Takes the steps that its arguments name, and becomes a task.  `launcher.py` writes them, and explains the whole.

Its first argument is a descriptor, to which it writes a byte if a step fails.  Each step is a letter and its arguments.
It has no C library, so no variable of the task can affect it.  `make deputy` builds it.  */

#include <asm/errno.h>
#include <linux/capability.h>
#include <linux/fcntl.h>
#include <linux/prctl.h>
#include <linux/resource.h>

#include "../../host/linux/bare.h"

enum { SIGNALS = 64, SIG_SETMASK = 2, IOPRIO_WHO_PROCESS = 1, MOST_CPUS = 8192 };

static char **word;

static long next_number(void) {
    const char *at = *word++;
    int negative = *at == '-';
    unsigned long value = 0;
    for (at += negative; *at; at++) value = 10 * value + (unsigned long)(*at - '0');
    return (long)(negative ? -value : value);
}

/* Like `_limit` of exec.py. */
static long set_limit(void) {
    long which = next_number(), wanted[2], own[2];
    wanted[0] = next_number();
    wanted[1] = next_number();
    if (!call(SYS_prlimit64, 0, which, (long)wanted, 0, 0)) return 0;
    if (call(SYS_prlimit64, 0, which, 0, (long)own, 0)) return -1;
    if (own[1] != -1) wanted[1] = own[1];
    if (wanted[0] < 0 || wanted[0] >= wanted[1]) wanted[0] = wanted[1];
    return call(SYS_prlimit64, 0, which, (long)wanted, 0, 0);
}

static long set_cpus(void) {
    static unsigned long mask[MOST_CPUS / 64];
    long words = next_number();
    if (words > MOST_CPUS / 64) return -1;
    for (long i = 0; i < words; i++) mask[i] = (unsigned long)next_number();
    call(SYS_sched_setaffinity, 0, sizeof mask, (long)mask, 0, 0);
    return 0;
}

static void set_scheduler(void) {
    long policy = next_number();
    int priority = (int)next_number();
    long nice = next_number();
    if (!call(SYS_sched_setscheduler, 0, policy, (long)&priority, 0, 0)) call(SYS_setpriority, PRIO_PROCESS, 0, nice, 0, 0);
}

static void write_file(void) {
    long fd = call(SYS_openat, AT_FDCWD, (long)*word++, O_WRONLY | O_CLOEXEC, 0, 0), size = 0;
    const char *text = *word++;
    while (text[size]) size++;
    if (fd < 0) return;
    call(SYS_write, fd, (long)text, size, 0, 0);
    call(SYS_close, fd, 0, 0, 0, 0);
}

/* Like `give_up_privileges` of syscalls.py. */
static long give_up_privileges(void) {
    struct __user_cap_header_struct header = {_LINUX_CAPABILITY_VERSION_3, 0};
    struct __user_cap_data_struct sets[2];
    long result, capability = 0;
    if (call(SYS_prctl, PR_CAP_AMBIENT, PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0)) return -1;
    while (!(result = call(SYS_prctl, PR_CAPBSET_DROP, capability, 0, 0, 0))) capability++;
    if (result != -EINVAL || !capability) return -1; /* only the end of the list may stop it */
    if (call(SYS_capget, (long)&header, (long)sets, 0, 0, 0)) return -1;
    sets[0].inheritable = sets[1].inheritable = 0;
    if (call(SYS_capset, (long)&header, (long)sets, 0, 0, 0)) return -1;
    return call(SYS_prctl, PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
}

static long reset_signals(void) {
    unsigned long ignored = (unsigned long)next_number(), blocked = (unsigned long)next_number();
    for (long number = 1; number <= SIGNALS; number++) {
        unsigned long action[4] = {ignored >> (number - 1) & 1, 0, 0, 0}; /* SIG_IGN is 1, and SIG_DFL 0 */
        call(SYS_rt_sigaction, number, (long)action, 0, sizeof blocked, 0);
    }
    return call(SYS_rt_sigprocmask, SIG_SETMASK, (long)&blocked, 0, sizeof blocked, 0);
}

/* Returns 0 if the next step may follow.  Priorities are taken as far as this node allows them. */
static long take_step(char **environment) {
    switch (**word++) {
    case 'l': return set_limit();
    case 'c': return set_cpus();
    case 'i': call(SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, next_number(), 0, 0); return 0;
    case 'n': set_scheduler(); return 0;
    case 'w': write_file(); return 0;
    case 'p': call(SYS_personality, next_number(), 0, 0, 0, 0); return 0;
    case 'd': return call(SYS_chdir, (long)*word++, 0, 0, 0, 0);
    case 'u': call(SYS_umask, next_number(), 0, 0, 0, 0); return 0;
    case 'r': return call(SYS_prctl, PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0);
    case 'g': return give_up_privileges();
    case 's': return reset_signals();
    case 'x': return call(SYS_execve, (long)word[0], (long)(word + 1), (long)environment, 0, 0);
    default: return -1;
    }
}

__attribute__((used, noreturn)) void begin(long *stack) {
    char **arguments = (char **)(stack + 1);
    word = arguments + 1;
    long report = next_number(), failed = call(SYS_fcntl, report, F_SETFD, FD_CLOEXEC, 0, 0);
    while (!failed && *word) failed = take_step(arguments + stack[0] + 1);
    call(SYS_write, report, (long)"!", 1, 0, 0);
    for (;;) call(SYS_exit_group, 127, 0, 0, 0, 0);
}
