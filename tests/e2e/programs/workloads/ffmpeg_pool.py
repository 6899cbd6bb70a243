import hashlib
import subprocess
from concurrent.futures import ThreadPoolExecutor

from common import SCALE


def convert(n):
    subprocess.run(
        f"ffmpeg -y -f lavfi -i testsrc2=d={10 * SCALE}:s=640x360 -threads 1 -c:v libx264 out{n}.mp4".split(),
        capture_output=True,
        check=True,
    )
    return hashlib.md5(open(f"out{n}.mp4", "rb").read()).digest()


with ThreadPoolExecutor(4) as pool:
    print("GOOD" if len(set(pool.map(convert, range(4)))) == 1 else "BAD")
