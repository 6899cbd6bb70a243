"""A driver gives each program a file as its output. The program writes a WAV file, and fills in the length at the end."""

import contextlib
import subprocess
import sys
import wave

RENDER = """
import os, sys, wave
with wave.open(sys.stdout.buffer, "wb") as sound:
    sound.setparams((1, 2, 8000, 0, "NONE", ""))
    sound.writeframesraw(bytes(2000))
    while not os.path.exists("go"): sum(range(500_000))
    sound.writeframesraw(bytes(14000))
"""
with contextlib.ExitStack() as stack:
    files = [stack.enter_context(open(f"out{n}.wav", "wb")) for n in range(3)]
    programs = [
        subprocess.Popen([sys.executable, "-c", RENDER], stdout=file, stderr=subprocess.PIPE, text=True)
        for file in files
    ]
    print("ready", programs[0].pid, flush=True)
    errors = [line for one in programs for line in one.communicate()[1].splitlines()[-1:]]
frames = [wave.open(f"out{n}.wav").getnframes() for n in range(3)]
print("GOOD" if frames == [8000] * 3 else f"BAD: frames {frames}; {errors[:1]}")
