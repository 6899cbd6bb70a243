"""Checks whether a program from one machine can resume on another: CRIU, CPU, kernel and C library.

machine = this_machine(criu)          # blocking, once in an engine's life
checks = compare(source, dest)        # pure
problem = criu_says(criu, cpuinfo)    # blocking, the first time for each kind of CPU

`processors.py` compares x86-64 processors.  The flags and CRIU decide on other architectures, on a node that cannot
read its processor's features, and for a checkpoint that has no processor history.
"""

from __future__ import annotations

import hashlib
import os
import platform
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

from omcore.common.text import clean
from omcore.host.criu import Criu, last_errors
from omcore.host.forking.client import standalone
from omcore.host.linux import kernel
from omcore.host.linux.kernel import rseq
from omcore.host.private_criu import MINIMUM, dotted
from omcore.host.processor.kind import kind_of
from omcore.host.processor.past_processors import History, history_of, new_history
from omcore.preflight import processors
from omcore.preflight.obstacles import NO_WAY_BACK
from omcore.preflight.processors import ProcessorUse
from omcore.types import Check, Machine

MAX_CPUINFO = 4096
_ELSEWHERE = "Choose a node of the same architecture."
NO_ANSWER = "CRIU could not be asked"
_SAME_CPU = "Choose a node with the same kind of processor."
_IMAGE = "cpuinfo.img"
_MOST_CACHED = 128
_SECONDS = 20
_SHOWN = 4
_USER_INSTRUCTIONS = frozenset(
    "3dnow 3dnowext 3dnowprefetch abm adx aes avx avx2 avx_ifma avx_ne_convert avx_vnni avx_vnni_int8 avx_vnni_int16"
    " bmi1 bmi2 cldemote clflush clflushopt clwb clzero cmov cx16 cx8 enqcmd f16c fma fma4 fsgsbase fxsr gfni lahf_lm"
    " mmx mmxext monitorx movbe movdir64b movdiri pclmulqdq pku pni popcnt ptwrite rdpid rdrand rdseed rdtscp rtm"
    " serialize sha_ni sha512 sm3 sm4 sse sse2 sse4_1 sse4_2 sse4a ssse3 tbm tsxldtrk vaes vpclmulqdq waitpkg xop"
    " xgetbv1 xsave xsavec xsaveopt".split()
)
"""The x86 flags that stand for user-mode instructions; other flags in /proc/cpuinfo concern only the kernel."""
_PREFIXES = ("avx512", "avx10", "amx_")

_answers: dict[bytes, str] = {}
_one_at_a_time = threading.Lock()
_PATIENCE_S = 2.0


def this_machine(criu: Criu | None, processor: str = "") -> Machine:
    """Describe this machine for comparison with others; never raises, unknown fields stay empty."""
    model, features = _cpu()
    return Machine(
        arch=platform.machine(),
        kernel=platform.release(),
        distro=_distro(),
        libc=_libc(),
        criu=criu.version if criu else (),
        cpu=model,
        features=features,
        cpuinfo=_cpuinfo(criu) if criu else b"",
        page_bytes=os.sysconf("SC_PAGE_SIZE"),
        keeps_clocks=os.path.exists("/proc/self/ns/time"),
        processor=processor,
    )


def compare(source: Machine, dest: Machine, use: ProcessorUse | None = None) -> tuple[Check, ...]:
    """Return why a program from `source` cannot, or might not, resume on `dest`, which the texts call "here".

    `use` describes how one job uses the processor; None stands for any new job.
    """
    use = use or ProcessorUse(new_history(source.processor))
    history, kind = history_of(use.history), kind_of(dest.processor)
    return (
        *versions(source.arch, source.criu, dest.arch, dest.criu),
        *way_back(source.criu, dest.criu, "there", "here"),
        *_kernels(source, dest),
        *(processors.checks(history, use, kind) if history and kind else _cpus(source, dest, history)),
        *_systems(source, dest),
    )


def versions(arch: str, criu: tuple[int, ...], arch_here: str, criu_here: tuple[int, ...]) -> Iterator[Check]:
    """Check the processor architecture and the version of CRIU."""
    if arch != arch_here:
        yield Check.refusal(
            "arch", f"This node is {clean(arch_here, 32)}, the job runs on {clean(arch, 32)}", _ELSEWHERE
        )
    if not criu_here:
        yield Check.refusal("criu_missing", "There is no CRIU on this node", "Run here: omview doctor --fix")
    elif criu_here < criu or criu_here < MINIMUM:
        least = max(MINIMUM, criu)
        text = f"CRIU {dotted(criu_here)} here is older than {dotted(least)}, which is required"
        yield Check.refusal("criu_old", text, "Run here: omview doctor --fix")


def way_back(criu: tuple[int, ...], criu_dest: tuple[int, ...], source: str, dest: str) -> Iterator[Check]:
    """Warn if a job could not return, because a CRIU cannot read the images of a newer one.

    `source` and `dest` say where the two are: "there", "on ash".
    """
    if criu and criu < criu_dest:
        text = f"CRIU {dotted(criu_dest)} {dest} is newer than {dotted(criu)} {source}, so there is no way back"
        yield Check.warning(NO_WAY_BACK, f"{text} until you run omview doctor --fix {source}")


FATAL_KERNEL = ("page_size", "no_clocks")


def _kernels(source: Machine, dest: Machine) -> Iterator[Check]:
    """Check the page size and time namespaces, which CRIU's images do not record."""
    ours, theirs = dest.page_bytes, source.page_bytes
    if ours and theirs and ours != theirs:
        text = f"Memory has pages of {ours >> 10} KiB here, and of {theirs >> 10} KiB there"
        yield Check.refusal("page_size", text, "Boot the kernel with the same page size on both.")
    if not dest.keeps_clocks:
        text = "The kernel here has no time namespaces: timers based on uptime would hang or fire early"
        yield Check.refusal("no_clocks", text, "Boot a kernel with CONFIG_TIME_NS.")


def _cpus(source: Machine, dest: Machine, history: History | None) -> Iterator[Check]:
    if history and history.lacking(history.last):
        text = "The job has run on different processors, and this node cannot read the features of its own"
        yield Check.refusal("cpu", text, "Choose another node.")
    missing = sorted(set(source.features) - set(dest.features))
    if missing and dest.features:
        names = clean(", ".join(missing[:_SHOWN]), 100)
        more = f" and {len(missing) - _SHOWN} more" if len(missing) > _SHOWN else ""
        text = f"The CPU here lacks {names}{more}, which programs started there may use"
        yield Check.refusal("cpu", text, _SAME_CPU)


def _systems(source: Machine, dest: Machine) -> Iterator[Check]:
    ours, theirs = kernel.version_of(dest.kernel), kernel.version_of(source.kernel)
    if ours and theirs and ours < theirs:
        text = f"Kernel {clean(dest.kernel, 40)} here is older than {clean(source.kernel, 40)} there"
        hint = "Calls that only the newer one has will fail here."
        if ours < rseq.READABLE_FROM <= theirs:
            hint += " A job that uses rseq, as glibc does from 2.35 on, cannot leave this node or be saved here."
        yield Check.warning("kernel_older", text, hint)
    if (source.libc, source.distro) != (dest.libc, dest.distro):
        here, there = (clean(f"{one.distro}, {one.libc}".strip(", "), 80) for one in (dest, source))
        text = f"{here} here, {there} there: programs and libraries may differ"
        yield Check.warning("system", text, "omview can-move compares the files of a job.")


def criu_says(criu: Criu | None, cpuinfo: bytes) -> str:
    """Return the local CRIU's objection to the CPU in a `Machine.cpuinfo` image, or "" if it has none.

    The image comes from a peer, so its size is limited, the answer is cached, and only one CRIU runs at a time.
    Returns `NO_ANSWER` if CRIU cannot be run or the wait times out.
    """
    if criu is None or not cpuinfo:
        return ""
    if len(cpuinfo) > MAX_CPUINFO:
        return "its description is too long"
    key = hashlib.sha256(cpuinfo).digest()
    if key in _answers:
        return _answers[key]
    if not _one_at_a_time.acquire(timeout=_PATIENCE_S):
        return NO_ANSWER
    try:
        with tempfile.TemporaryDirectory(prefix="omview-cpu-") as place:
            Path(place, _IMAGE).write_bytes(cpuinfo)
            done = _run(criu, "check", place)
    finally:
        _one_at_a_time.release()
    errors = last_errors(done.stderr + done.stdout) if done else []
    if done is None or (done.returncode and not errors):
        return NO_ANSWER
    if len(_answers) >= _MOST_CACHED:
        _answers.clear()
    return _answers.setdefault(key, clean(errors[-1], 200) if done.returncode else "")


def cpu_checks(source: Machine, dest: Machine, problem: str) -> Iterator[Check]:
    """Yield a refusal if CRIU at `dest` objects to the source's CPU; `problem` is the result of `criu_says`.

    A restore does not compare processors, and on x86 a job crashes after the commit if the registers take more room.
    So if CRIU did not answer, x86 processors must have the same model and features.
    """
    unlike = source.arch == "x86_64" and (source.cpu, source.features) != (dest.cpu, dest.features)
    if problem and problem != NO_ANSWER:
        text = f"CRIU cannot restore here what ran on that CPU: {clean(problem, 200)}"
        yield Check.refusal("cpu", text, _SAME_CPU)
    elif (problem or not source.cpuinfo) and unlike and dest.criu and source.criu:
        text = "The two processors differ, and CRIU could not be asked whether that matters"
        yield Check.refusal("cpu", text, "Try again, or run `omview doctor` on both nodes.")


def _cpuinfo(criu: Criu) -> bytes:
    with tempfile.TemporaryDirectory(prefix="omview-cpu-") as place:
        done = _run(criu, "dump", place)
        try:
            data = Path(place, _IMAGE).read_bytes() if done is not None and done.returncode == 0 else b""
        except OSError:
            return b""
    return data if len(data) <= MAX_CPUINFO else b""


def _run(criu: Criu, what: str, place: str) -> subprocess.CompletedProcess[str] | None:
    """Run `criu cpuinfo`.  For an ordinary user, a user namespace provides the capability that it requires."""
    argv = [*criu.command, "cpuinfo", what, "--no-default-config", "-D", place]
    if os.geteuid():
        argv = [*_in_user_namespace(), *argv, "--unprivileged"]
    elif what == "check":
        argv.append("--cpu-cap=fpu,ins")
    try:
        return subprocess.run(argv, capture_output=True, text=True, timeout=_SECONDS, check=False, cwd=place)
    except OSError, subprocess.TimeoutExpired:
        return None


def _in_user_namespace() -> tuple[str, ...]:
    """Return the prefix that runs a command in a new user namespace.

    Our own Python is preferred, because its AppArmor profile does not cover the program `unshare`.  An engine for
    all users may be installed where the user for whom it asks cannot read it.
    """
    if os.access(sys.executable, os.X_OK) and os.access(__file__, os.R_OK):
        return standalone("users.namespace")
    return ("unshare", "--user", "--map-root-user")


def _cpu() -> tuple[str, tuple[str, ...]]:
    """Return the CPU's model name and its instruction set extensions."""
    model, features = "", frozenset[str]()
    try:
        with open("/proc/cpuinfo", encoding="utf-8", errors="replace") as file:
            for line in file:
                name, _, value = line.partition(":")
                name = name.strip().lower()
                if name in ("model name", "cpu part") and not model:
                    model = clean(value.strip(), 64)
                elif name == "flags":
                    features = frozenset(
                        flag for flag in value.split() if flag in _USER_INSTRUCTIONS or flag.startswith(_PREFIXES)
                    )
                elif name == "features":  # ARM, s390: all of these are visible to programs
                    features = frozenset(value.split())
                elif not line.strip() and features:
                    break  # all cores are alike
    except OSError:
        pass
    return model, tuple(sorted(clean(feature, 24) for feature in features))


def _distro() -> str:
    try:
        found = platform.freedesktop_os_release()
    except OSError:
        return ""
    return clean(f"{found.get('NAME', '')} {found.get('VERSION_ID', '')}".strip(), 48)


def _libc() -> str:
    try:
        return clean(os.confstr("CS_GNU_LIBC_VERSION") or "", 32)
    except ValueError, OSError:
        return "musl" if any(Path("/lib").glob("ld-musl-*")) else ""
