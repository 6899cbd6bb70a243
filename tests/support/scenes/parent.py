"""A parent for a program that must not be the first process of a job or of a session."""

PARENT = """
import fcntl, os, signal, sys, termios
leads, terminal = sys.argv[1] == "leads", [fd for fd in (0, 1, 2) if os.isatty(fd)][:1]
if leads and terminal:
    fcntl.ioctl(terminal[0], termios.TIOCSCTTY, 0)
if not (child := os.fork()):
    if leads:
        os.setpgid(0, 0)
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)
        [os.tcsetpgrp(fd, os.getpid()) for fd in terminal]
    [signal.signal(number, signal.SIG_DFL) for number in (signal.SIGTTOU, signal.SIGPIPE, signal.SIGXFSZ)]
    os.execvp(sys.argv[2], sys.argv[2:])
os.closerange(0, 1024 * leads)
status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
os._exit(status) if status >= 0 else os.kill(os.getpid(), -status)
"""
"""The parent of a program that leaves as a part, or is adopted; there it `leads` the session, as a shell does."""
