"""Works through the lines of its input: slowly, until the file `hurry` exists.  The argument is its size in MiB."""

import os
import sys
import time
import zlib
from pathlib import Path

memory = [os.urandom(1 << 10) * (1 << 10) for _ in range(int(sys.argv[1]))]
checksums = list(map(zlib.crc32, memory))
closed = [Path(place, f"closed-{os.urandom(6).hex()}") for place in ("/tmp", os.environ.get("TMPDIR", "/tmp"))]
for path in closed:
    path.write_text("kept")
Path(f"start.{os.urandom(6).hex()}").touch()
total = 0
with open("steps", "ab", 0) as steps, open("total", "wb", 0) as state:
    for number, line in enumerate(sys.stdin.buffer):
        total = zlib.crc32(line, total)
        os.write(1, b"%d %08x\n" % (number, total))
        steps.write(b"%d\n" % number)
        os.pwrite(state.fileno(), b"%08x" % total, 0)
        if not os.path.exists("hurry"):
            time.sleep(0.05)
if "rewinds" in sys.argv and os.uname().machine == "x86_64":
    sys.stdin.buffer.seek(0)
    assert zlib.crc32(sys.stdin.buffer.read()) == total
print(list(map(zlib.crc32, memory)) == checksums, [path.read_text() for path in closed])
for path in closed:
    path.unlink()
sys.exit(7)
