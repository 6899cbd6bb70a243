"""Plays scenes of the file service as an ordinary user."""

import json
import os
import subprocess
import sys

import pytest

from omcore.forwarding import fuse
from tests.support.sources import ROOT
from tests.support.userkit import as_nobody

may_mount = pytest.mark.skipif(not fuse.may_mount(), reason="it takes /dev/fuse")


def troubles_of(module, names, within_s=240):
    """Return what went wrong in these scenes of a module; "" if nothing."""
    words = [sys.executable, "-m", f"tests.support.scenes.{module}", *names]
    if os.geteuid():
        done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=within_s, check=False)
    else:
        done = as_nobody(words, ROOT, within_s, fuse=True)
    return dict.fromkeys(names, f"it did not end: {done.stderr}") | dict(map(json.loads, done.stdout.splitlines()))
