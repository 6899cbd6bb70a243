"""Programs that a tracer could disturb run, move and restart as usual in a job with checkpoints."""

import os
import shutil
import subprocess

import pytest

from tests.checkpoints.recovery.kit import power_failure, refused
from tests.support.engines.kit import pair
from tests.support.recoverykit import Job

pytestmark = [
    pytest.mark.slow,
    pytest.mark.criu,
    pytest.mark.long,
    pytest.mark.skipif(os.uname().machine != "x86_64" or not shutil.which("cc"), reason="needs x86-64 and cc"),
]

THREADS = """
import threading
def churn(name):
    for n in range(1 << 30):
        with open(name + ".log", "a") as log:
            print(n, file=log)
        os.mkdir(f"{name}.{n}")
        if n:
            os.rmdir(f"{name}.{n - 1}")
        if done:
            return counts.append(n + 1)
done, counts, threads = [], [], [threading.Thread(target=churn, args=(name,)) for name in "abc"]
[one.start() for one in threads]
"""
IN_32_BITS = "movl $8, %eax; movl $name, %ebx; movl $0644, %ecx; int $0x80; movl $1, %eax; movl $7, %ebx; int $0x80"


def build(path, source, *options):
    if subprocess.run(["cc", "-o", path, *options, "-"], input=source, text=True, check=False).returncode:
        pytest.skip("the compiler cannot build that")
    try:
        subprocess.run([path], cwd=path.parent, check=False)
    except OSError:
        pytest.skip("the kernel cannot run that")


async def test_threads_that_change_files_all_the_time_lose_and_repeat_nothing(ash, birch, work):
    await pair(ash, birch)
    job = await Job.start(ash, work, THREADS, restart="ask")
    for _ in range(2):
        await job.checkpoint()
        await ash.client.migrate(job.id, "birch")
        await birch.reboot()
        await job.lost()
        await job.restore(on="ash")
    assert (
        await job.do("done.append(1), [one.join() for one in threads], len(counts)") == "(None, [None, None, None], 3)"
    )
    for name in "abc":
        rows = list(map(int, (work / f"{name}.log").read_text().split()))
        assert rows == list(range(len(rows)))
        assert sorted(path.suffix for path in work.glob(f"{name}.*")) == [f".{rows[-1]}", ".log"]


async def test_a_sanitizer_can_search_for_leaks(ash, work, tmp_path):
    build(program := tmp_path / "checked", "int main(void) { return 7; }", "-fsanitize=address", "-xc")
    job = await Job.start(ash, work, restart="ask")
    await job.checkpoint()
    assert await job.do(f"os.system('{program}') >> 8") == "7"
    await job.checkpoint()


async def test_a_program_of_32_bits_runs_and_its_files_are_asked_about(ash, work, tmp_path):
    source = f'.globl _start\n_start: {IN_32_BITS}\nname: .asciz "made"\n'
    build(program := tmp_path / "old", source, "-m32", "-nostdlib", "-static", "-xassembler")
    job = await Job.start(ash, work, restart="ask")
    await job.checkpoint()
    assert await job.do(f"os.system('{program}') >> 8") == "7"
    await power_failure(job)
    await refused(job, "made has been made since the checkpoint, .*cannot be trapped")
