"""The helper of root's engine for all users: run as root by `python -I -S`, it forks a child for each action.

The child takes on the groups, gid and uid of one user, for good, and only then acts.  So the kernel decides whether the
action is allowed, and no code here does.  Only to kill a pod, which no user asks for, it takes just the effective uid.

On descriptor 0 each message is one byte with a descriptor: a socket to the engine, for one action.  There a length (4
bytes, big endian) with descriptors and a packed `{"as": [uid, gid, groups] or None, "deed", ...}` follow, answered by
a packed dictionary.  The end of descriptor 0 ends the helper.

With "whole" (and without -S) it loads as much of the engine as it takes to examine programs, to save them, and
to keep files for them: 20 MiB.
"""

from __future__ import annotations

import os
import sys


def main() -> None:
    """Serve; "whole" with the real package, else with the standard library alone."""
    above = os.path.abspath(f"{__file__}/../../..")
    if "whole" in sys.argv:
        sys.path.insert(0, os.path.dirname(above))
        helper = __import__("omcore.host.users.helper_main", fromlist=["serve"])
        helper.ACTIONS.update(__import__("omcore.host.users.run_as", fromlist=["handlers"]).handlers(helper.become))
        helper.serve()
    package = type(sys)("omcore")
    package.__path__ = [above]
    sys.modules["omcore"] = package
    __import__("omcore.host.users.helper_main", fromlist=["serve"]).serve()


if __name__ == "__main__":
    main()
