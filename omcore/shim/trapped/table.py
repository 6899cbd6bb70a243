"""The system calls of x86-64, and what becomes of each in a worker.  Pure.

A call in `NAMES` is local unless `TRAPPED` has it.  For any other call the worker returns to its job's node.

CRIU makes calls inside the process that it saves, while nobody traces that for us.  None of those may be trapped.
"""

from __future__ import annotations

import os

NAMES = {
    0: """
        read write open close stat fstat lstat poll lseek mmap mprotect munmap brk rt_sigaction rt_sigprocmask
        rt_sigreturn ioctl pread64 pwrite64 readv writev access pipe select sched_yield mremap msync mincore madvise
        shmget shmat shmctl dup dup2 pause nanosleep getitimer alarm setitimer getpid sendfile socket connect accept
        sendto recvfrom sendmsg recvmsg shutdown bind listen getsockname getpeername socketpair setsockopt getsockopt
        clone fork vfork execve exit wait4 kill uname semget semop semctl shmdt msgget msgsnd msgrcv msgctl fcntl flock
        fsync fdatasync truncate ftruncate getdents getcwd chdir fchdir rename mkdir rmdir creat link unlink symlink
        readlink chmod fchmod chown fchown lchown umask gettimeofday getrlimit getrusage sysinfo times ptrace getuid
        syslog getgid setuid setgid geteuid getegid setpgid getppid getpgrp setsid setreuid setregid getgroups setgroups
        setresuid getresuid setresgid getresgid getpgid setfsuid setfsgid getsid capget capset rt_sigpending
        rt_sigtimedwait rt_sigqueueinfo rt_sigsuspend sigaltstack utime mknod uselib personality ustat statfs fstatfs
        sysfs getpriority setpriority sched_setparam sched_getparam sched_setscheduler sched_getscheduler
        sched_get_priority_max sched_get_priority_min sched_rr_get_interval mlock munlock mlockall munlockall vhangup
        modify_ldt pivot_root _sysctl prctl arch_prctl adjtimex setrlimit chroot sync acct settimeofday mount umount2
        swapon swapoff reboot sethostname setdomainname iopl ioperm create_module init_module delete_module
        get_kernel_syms query_module quotactl nfsservctl getpmsg putpmsg afs_syscall tuxcall security gettid readahead
        setxattr lsetxattr fsetxattr getxattr lgetxattr fgetxattr listxattr llistxattr flistxattr removexattr
        lremovexattr fremovexattr tkill time futex sched_setaffinity sched_getaffinity set_thread_area io_setup
        io_destroy io_getevents io_submit io_cancel get_thread_area lookup_dcookie epoll_create epoll_ctl_old
        epoll_wait_old remap_file_pages getdents64 set_tid_address restart_syscall semtimedop fadvise64 timer_create
        timer_settime timer_gettime timer_getoverrun timer_delete clock_settime clock_gettime clock_getres
        clock_nanosleep exit_group epoll_wait epoll_ctl tgkill utimes vserver mbind set_mempolicy get_mempolicy mq_open
        mq_unlink mq_timedsend mq_timedreceive mq_notify mq_getsetattr kexec_load waitid add_key request_key keyctl
        ioprio_set ioprio_get inotify_init inotify_add_watch inotify_rm_watch migrate_pages openat mkdirat mknodat
        fchownat futimesat newfstatat unlinkat renameat linkat symlinkat readlinkat fchmodat faccessat pselect6 ppoll
        unshare set_robust_list get_robust_list splice tee sync_file_range vmsplice move_pages utimensat epoll_pwait
        signalfd timerfd_create eventfd fallocate timerfd_settime timerfd_gettime accept4 signalfd4 eventfd2
        epoll_create1 dup3 pipe2 inotify_init1 preadv pwritev rt_tgsigqueueinfo perf_event_open recvmmsg fanotify_init
        fanotify_mark prlimit64 name_to_handle_at open_by_handle_at clock_adjtime syncfs sendmmsg setns getcpu
        process_vm_readv process_vm_writev kcmp finit_module sched_setattr sched_getattr renameat2 seccomp getrandom
        memfd_create kexec_file_load bpf execveat userfaultfd membarrier mlock2 copy_file_range preadv2 pwritev2
        pkey_mprotect pkey_alloc pkey_free statx io_pgetevents rseq uretprobe uprobe
    """,
    424: """
        pidfd_send_signal io_uring_setup io_uring_enter io_uring_register open_tree move_mount fsopen fsconfig fsmount
        fspick pidfd_open clone3 close_range openat2 pidfd_getfd faccessat2 process_madvise epoll_pwait2 mount_setattr
        quotactl_fd landlock_create_ruleset landlock_add_rule landlock_restrict_self memfd_secret process_mrelease
        futex_waitv set_mempolicy_home_node cachestat fchmodat2 map_shadow_stack futex_wake futex_wait futex_requeue
        statmount listmount lsm_get_self_attr lsm_set_self_attr lsm_list_modules mseal setxattrat getxattrat listxattrat
        removexattrat open_tree_attr file_getattr file_setattr listns rseq_slice_yield
    """,
}
"""Runs of consecutive calls, by the number of the first."""

ANSWERED, BY_DEPUTY, ON_OUTPUT, RETURNS, DEBUGS = "answered", "by the deputy", "on an output", "returns", "debugs"
ALL_BITS = 0xFFFFFFFF
CORRECTED = 0x6F6D7677
"""As the sixth argument of clock_gettime(): the caller adds the earlier CPU time itself."""

Test = tuple[int, int, int, int]
"""The index of an argument, a mask, and the lowest and the highest value of the masked argument."""
Condition = list[list[Test]]
"""Holds if all tests of any of its lists do."""


def within(argument: int, lowest: int, highest: int = ALL_BITS) -> Test:
    """Return the test that the low half of an argument lies in a range."""
    return argument, ALL_BITS, lowest, highest


def _bits(argument: int, wanted: int, unwanted: int = 0) -> Test:
    return argument, wanted | unwanted, wanted, wanted


def _may_share(flags: int) -> Condition:
    return [[_bits(flags, os.O_APPEND)], [_bits(flags, os.O_RDWR)]]


_ALWAYS: Condition = [[]]
_OF_ANOTHER = [[within(0, 1)]]
_CPU_CLOCK = [
    [clock, caller]
    for clock in (within(0, 2, 3), within(0, 1 << 31))
    for caller in (within(5, 0, CORRECTED - 1), within(5, CORRECTED + 1))
]
_NOT_TO_CRIU = [[within(2, 0, 52)], [within(2, 60)]]  # by the length of its socket's name
_PROT_WRITE, _MAP_SHARED, _MAP_ANONYMOUS = 2, 1, 0x20
_PROT_EXEC = 4  # CRIU maps its code shared
_F_SETFL, _RWF_APPEND, _S_IFIFO, _CLONE_UNTRACED = 4, 0x10, 0o010000, 0x800000

TRAPPED: dict[str, tuple[str, Condition]] = {
    "clock_gettime": (ANSWERED, _CPU_CLOCK),
    "getrusage": (ANSWERED, _ALWAYS),
    "times": (ANSWERED, _OF_ANOTHER),
    "getppid": (BY_DEPUTY, _ALWAYS),
    "kill": (BY_DEPUTY, _ALWAYS),
    "tkill": (BY_DEPUTY, _ALWAYS),
    "rt_sigqueueinfo": (BY_DEPUTY, _ALWAYS),
    "getpgid": (BY_DEPUTY, _OF_ANOTHER),
    "getsid": (BY_DEPUTY, _OF_ANOTHER),
    "setpgid": (BY_DEPUTY, _ALWAYS),
    "getpriority": (BY_DEPUTY, [[within(0, 0, 0), within(1, 1)]]),
    "setpriority": (BY_DEPUTY, [[within(0, 0, 0), within(1, 1)]]),
    "flock": (BY_DEPUTY, _ALWAYS),
    # These are trapped only for the descriptors of such outputs.
    "lseek": (ON_OUTPUT, []),
    "pwrite64": (ON_OUTPUT, []),
    "ftruncate": (ON_OUTPUT, []),
    "fsync": (ON_OUTPUT, []),
    "fdatasync": (ON_OUTPUT, []),
    "connect": (RETURNS, _NOT_TO_CRIU),
    "bind": (RETURNS, _ALWAYS),
    "listen": (RETURNS, _ALWAYS),
    "sendto": (RETURNS, [[within(5, 1)]]),
    "sendmmsg": (RETURNS, _ALWAYS),
    "open": (RETURNS, _may_share(1)),
    "openat": (RETURNS, _may_share(2)),
    "openat2": (RETURNS, _ALWAYS),
    "fcntl": (RETURNS, [[within(1, _F_SETFL, _F_SETFL), _bits(2, os.O_APPEND)]]),
    "pwritev2": (RETURNS, [[_bits(5, _RWF_APPEND)]]),
    "mmap": (RETURNS, [[_bits(3, _MAP_SHARED, _MAP_ANONYMOUS), _bits(2, _PROT_WRITE, _PROT_EXEC)]]),
    "mknod": (RETURNS, [[_bits(1, _S_IFIFO)]]),
    "mknodat": (RETURNS, [[_bits(2, _S_IFIFO)]]),
    "unlink": (RETURNS, _ALWAYS),
    "unlinkat": (RETURNS, [[within(2, 0, 0)]]),
    "inotify_add_watch": (RETURNS, _ALWAYS),
    "ptrace": (DEBUGS, _ALWAYS),
    "clone": (DEBUGS, [[_bits(0, _CLONE_UNTRACED)]]),
}


def numbers() -> dict[str, int]:
    """Return the number of each known call."""
    return {name: number for first, run in NAMES.items() for number, name in enumerate(run.split(), first)}
