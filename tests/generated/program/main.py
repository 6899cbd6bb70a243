"""The interpreter: main.py WORK TMP INHERITED [ARGUMENT].  INHERITED is 1 if the caller gives descriptor 3."""

import os
import signal
import sys


def main():
    sys.path[0] = os.path.abspath(os.path.join(__file__, "../../../.."))
    from tests.generated.program import descriptors, paths, processes, signals

    work, tmp, inherited, argument = [*sys.argv[1:], ""][:4]
    given = inherited == "1" and os.path.exists(f"/proc/self/fd/{descriptors.INHERITED}")
    paths.roots.update(work=work, tmp=tmp, inherited=given, argument=argument)
    os.mkdir(tmp)
    signal.signal(signal.SIGTTOU, signal.SIG_IGN)
    for number in (signal.SIGIO, signal.SIGURG):
        signal.signal(number, signals.count)
    processes.serve()


if __name__ == "__main__":
    main()
