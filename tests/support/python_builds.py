"""Which names of the standard library depend on how Python was built.

CPython leaves out what the headers of its build machine lack.  conda-forge builds on glibc 2.17 with the headers of
Linux 3.10 and Red Hat's additions to both, and uv's python-build-standalone on glibc 2.19 without such additions.
"""

SOME_LACK = {
    "os": "pidfd_open memfd_create MFD_CLOEXEC MFD_ALLOW_SEALING MFD_HUGETLB",
    "signal": "pidfd_send_signal",
    "fcntl": "F_OFD_GETLK F_OFD_SETLK F_OFD_SETLKW F_ADD_SEALS F_GET_SEALS F_SEAL_SEAL F_SEAL_GROW",
}
"""`omcore/common/missing_calls.py` must add these."""

ALL_HAVE = {
    "errno": """
        ECONNRESET EFAULT EINPROGRESS EISDIR EMSGSIZE ENOLCK ENOTCONN ENOTDIR ERANGE EROFS EWOULDBLOCK errorcode
        E2BIG EACCES EADDRINUSE EADDRNOTAVAIL EAFNOSUPPORT EAGAIN EBADF EBUSY ECONNREFUSED EDEADLK EDQUOT EEXIST
        EHOSTUNREACH EINTR EINVAL EIO EISCONN EMFILE ENAMETOOLONG ENETUNREACH ENFILE ENOBUFS ENODATA ENODEV ENOENT
        ENOEXEC ENOMEM ENOPROTOOPT ENOSPC ENOSYS ENOTEMPTY ENOTTY ENXIO EOPNOTSUPP EPERM EPIPE EPROTOTYPE ESRCH ESTALE
        EKEYEXPIRED EKEYREJECTED EKEYREVOKED EFBIG ELOOP ENOKEY ESPIPE ETIMEDOUT EXDEV EBADE EREMOTE ERESTART
    """,
    "fcntl": """
        F_DUPFD F_DUPFD_CLOEXEC F_GETFL F_GETLEASE F_GETLK F_GETOWN F_GETPIPE_SZ F_RDLCK FD_CLOEXEC F_SETFD
        F_SETFL F_SETLEASE F_SETLK F_SETLKW F_SETPIPE_SZ F_SETSIG
        F_UNLCK F_WRLCK LOCK_EX LOCK_NB LOCK_SH LOCK_UN fcntl flock ioctl
    """,
    "mmap": """
        MADV_HUGEPAGE MAP_ANONYMOUS MAP_PRIVATE PROT_READ mmap
    """,
    "os": """
        O_DSYNC sync EFD_CLOEXEC EFD_NONBLOCK eventfd eventfd_read eventfd_write
        CLD_CONTINUED CLD_DUMPED CLD_EXITED CLD_KILLED CLD_STOPPED DirEntry F_OK O_ACCMODE O_APPEND O_ASYNC O_CLOEXEC
        O_CREAT O_DIRECT O_DIRECTORY O_EXCL O_NOATIME O_NOCTTY O_NOFOLLOW O_NONBLOCK O_PATH O_RDONLY O_RDWR O_SYNC
        O_TMPFILE O_TRUNC O_WRONLY POSIX_SPAWN_DUP2 PRIO_PROCESS P_PID R_OK SCHED_RESET_ON_FORK SEEK_CUR SEEK_DATA
        SEEK_END SEEK_HOLE SEEK_SET SPLICE_F_NONBLOCK ST_RDONLY WCONTINUED WCOREDUMP WEXITED WEXITSTATUS WIFCONTINUED
        WIFEXITED WIFSIGNALED WIFSTOPPED WNOHANG WNOWAIT WSTOPPED WSTOPSIG WTERMSIG WUNTRACED W_OK X_OK _exit access
        chdir chmod chown close closerange F_TEST F_TLOCK PathLike lockf
        confstr cpu_count defpath devnull dup dup2 environ execv execve execvp execvpe fchdir
        fchmod fchown fdatasync fdopen fork fsdecode fsencode fspath fstat fstatvfs fsync ftruncate get_blocking
        get_exec_path get_inheritable get_terminal_size getcwd getegid geteuid getgid getgrouplist getgroups getpgid
        getpgrp getpid getppid getpriority getsid getuid getxattr isatty kill killpg lchown link listdir listxattr lseek
        lstat major makedev makedirs minor mkdir mkfifo mknod nice open openpty path pathsep pipe pipe2 posix_fallocate
        posix_spawn pread preadv pwrite read readlink readv removedirs removexattr rename replace rmdir scandir
        sched_getaffinity sched_getparam sched_getscheduler sched_param sched_setaffinity sched_setscheduler sendfile
        set_blocking set_inheritable seteuid setgroups setpgid setpriority setresgid setresuid setsid setxattr splice
        stat stat_result statvfs strerror symlink sysconf tcgetpgrp tcsetpgrp truncate ttyname umask uname unlink
        urandom utime wait wait4 waitid waitpid waitstatus_to_exitcode walk write writev
    """,
    "resource": """
        RLIMIT_MEMLOCK RLIMIT_NPROC RLIMIT_SIGPENDING RUSAGE_CHILDREN getrusage struct_rusage
        RLIMIT_AS RLIMIT_CORE RLIMIT_CPU RLIMIT_DATA RLIMIT_NOFILE RLIM_INFINITY getrlimit prlimit setrlimit
    """,
    "select": """
        EPOLLET EPOLLIN EPOLLOUT EPOLLRDHUP
        POLLERR POLLHUP POLLIN POLLOUT POLLPRI POLLRDHUP epoll poll select
    """,
    "signal": """
        NSIG SIGALRM SIGBUS SIGCHLD SIGCONT SIGHUP SIGINT SIGIO SIGKILL SIGPIPE SIGQUIT SIGRTMAX SIGRTMIN SIGSEGV
        SIGSTOP SIGTERM
        SIGTSTP SIGTTOU SIGURG SIGUSR1 SIGUSR2 SIGWINCH SIGXFSZ SIG_BLOCK SIG_DFL SIG_IGN SIG_SETMASK SIG_UNBLOCK
        Signals default_int_handler getsignal pthread_kill pthread_sigmask raise_signal set_wakeup_fd signal
        alarm sigtimedwait sigwait sigwaitinfo strsignal valid_signals
    """,
    "socket": """
        AF_INET AF_INET6 AF_NETLINK AF_PACKET AF_UNIX CMSG_SPACE IPPROTO_IP IPPROTO_IPV6 IPPROTO_TCP IPPROTO_UDP
        IPV6_V6ONLY MSG_CMSG_CLOEXEC MSG_CTRUNC MSG_DONTWAIT MSG_NOSIGNAL MSG_PEEK MSG_WAITALL NETLINK_ROUTE NI_NAMEREQD
        SCM_CREDENTIALS SCM_RIGHTS SHUT_RD SHUT_RDWR SHUT_WR SOCK_CLOEXEC SOCK_DGRAM SOCK_NONBLOCK SOCK_RAW
        SOCK_SEQPACKET SOCK_STREAM SOL_SOCKET SOMAXCONN SO_ACCEPTCONN SO_BINDTODEVICE SO_BROADCAST SO_DOMAIN
        SO_KEEPALIVE SO_LINGER SO_OOBINLINE SO_PASSCRED SO_PEERCRED SO_PRIORITY SO_PROTOCOL SO_RCVBUF SO_RCVTIMEO
        SO_REUSEADDR SO_REUSEPORT SO_SNDBUF SO_SNDTIMEO SO_TYPE TCP_INFO TCP_KEEPIDLE TCP_KEEPINTVL TCP_NODELAY
        TCP_QUICKACK TCP_USER_TIMEOUT create_connection create_server getaddrinfo gethostname htons if_indextoname
        if_nameindex inet_aton inet_ntop inet_pton recv_fds send_fds sethostname socket socketpair
    """,
    "termios": """
        BRKINT ECHO ECHOE ECHONL FIONREAD ICANON ICRNL IEXTEN IGNBRK IGNCR INLCR ISIG ISTRIP IXON ONLCR OPOST PARMRK
        TCOOFF TCOON TCSADRAIN TCSAFLUSH TCSANOW TIOCGWINSZ TIOCOUTQ TIOCPKT TIOCSCTTY TIOCSWINSZ VEOF VERASE VKILL VMIN
        VTIME VDISCARD VINTR VLNEXT VQUIT VSUSP error tcflow tcgetattr tcgetwinsize tcsetattr
    """,
    "time": """
        CLOCK_BOOTTIME CLOCK_MONOTONIC clock_gettime clock_gettime_ns localtime monotonic monotonic_ns process_time
        mktime sleep strftime strptime thread_time time time_ns
    """,
}
"""Add a name only if conda-forge's Python has it, and glibc 2.19 and Linux 3.16 have what it stands for.

`os.closerange` is left out on purpose: without glibc 2.34 it makes a call for each number.  Use `syscalls.close_range`.
"""

WITH_CALLS = """
import ctypes, fcntl, os, signal
def _number(result):
    if result < 0: raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
_libc = ctypes.CDLL(None, use_errno=True)
os.memfd_create = lambda name, flags=1: _number(_libc.memfd_create(name.encode(), flags))
os.pidfd_open = lambda pid, flags=0: _number(_libc.syscall(434, pid, flags))
signal.pidfd_send_signal = lambda fd, number: _number(_libc.syscall(424, fd, int(number), None, 0))
os.MFD_CLOEXEC, os.MFD_ALLOW_SEALING, os.MFD_HUGETLB = 1, 2, 4
fcntl.F_ADD_SEALS, fcntl.F_GET_SEALS, fcntl.F_SEAL_SHRINK, fcntl.F_SEAL_GROW, fcntl.F_SEAL_WRITE = 1033, 1034, 2, 4, 8
"""
"""The beginning of a test's program that uses these names, whichever Python runs it."""


def removal(*kept: str) -> str:
    """Return code that takes all of `SOME_LACK` but `kept` from the Python that runs it."""
    names = [(module, name) for module, text in SOME_LACK.items() for name in text.split() if name not in kept]
    names += [("_signal", name) for module, name in names if module == "signal"]
    return f"for module, name in {names}: vars(__import__(module)).pop(name, None)\n"
