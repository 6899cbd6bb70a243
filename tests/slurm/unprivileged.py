"""Runs pytest with these arguments; if root calls it, as a user without privileges who has an empty home."""

import os
import sys
import tempfile
from pathlib import Path

from tests.support.userkit import as_nobody

if __name__ == "__main__":
    pytest = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *sys.argv[1:]]
    if os.geteuid():
        os.execv(sys.executable, pytest)
    with tempfile.TemporaryDirectory(prefix="omview-user-", dir="/var/cache") as home:
        os.chown(home, 61235, 61235)
        variables = [f"HOME={home}", "USER=ana", "LOGNAME=ana", f"PYTEST_DEBUG_TEMPROOT={home}"]
        done = as_nobody(["env", *variables, *pytest], Path.cwd(), timeout=3600, tun=True)
    print(done.stdout, done.stderr, sep="", end="")
    sys.exit(done.returncode)
