"""`make test-processors`: an ordinary user's jobs move between different processors.  It needs root to make the nodes.

python -m tools.processors [--keep] [--with|--without] [NAME]...
python -m tools.processors ssh [root@]NODE [COMMAND]     a shell, or a command, on a kept node
python -m tools.processors down                          end the nodes

NAME       a case (frame:xh), a topic (frame), a program (program:lua), or all of a kind: case, program
--keep     the nodes stay; the next run gives them the working tree as it is then
--with     only with all measures in place
--without  only with each case's measure removed; it must then fail in the expected way

The nodes: x is this machine's processor; QEMU plays h (Haswell), e (EPYC Milan), n (Nehalem) and s (Sandy Bridge).
"""

from __future__ import annotations

import os
import re
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tools.machines.qemu import Failed
from tools.processors import cases, cluster, image, measures, nodes, programs
from tools.processors.cases import CASES, Case, Without

_OPTIONS = {"--keep", "--with", "--without"}


def main(words: list[str]) -> int:
    """Do what is asked; 1 if something failed."""
    if os.geteuid():
        raise SystemExit("Only root can make the nodes.")
    if words == ["down"]:
        nodes.down()
        return 0
    if words[:1] == ["ssh"] and words[1:]:
        _log_in(words[1], words[2:])
    chosen, names = _choose(set(words) - _OPTIONS or {"case", "program"})
    if _unmet("avx2"):
        print("skipped: this machine's processor is not of level x86-64-v3")
        return 0
    if not image.is_built(packages := set(f"{nodes.PACKAGES} {cases.PACKAGES} {programs.PACKAGES}".split())):
        nodes.down()
        image.build(packages)
    began = time.monotonic()
    try:
        counts = Counter(_run(chosen, names, words))
    finally:
        if "--keep" not in words:
            nodes.down()
    print(", ".join(f"{count} {word}" for word, count in counts.items()), f"in {time.monotonic() - began:.0f} s.")
    if too_few := counts["refused"] > len(programs.NAMES) - programs.LEAST_EXACT:
        print(f"Fewer than {programs.LEAST_EXACT} programs were exact.")
    return 1 if counts["FAILED"] or too_few else 0


def _log_in(where: str, command: list[str]) -> None:
    user, _, node = where.rpartition("@")
    if not nodes.is_up(node):
        raise SystemExit(f"No node {node} runs.")
    os.execvp("nsenter", [*nodes.words(node, user or "ana"), *command])


def _choose(words: set[str]) -> tuple[list[Case], list[str]]:
    of_cases = {case: {"case", case.topic, case.name} for case in CASES}
    of_programs = {name: {"program", f"program:{name}"} for name in programs.NAMES}
    if not words <= (known := set[str]().union(*of_cases.values(), *of_programs.values())):
        raise SystemExit(f"{__doc__}\nThe names: {' '.join(sorted(known))}")
    return [one for one in CASES if words & of_cases[one]], [one for one in programs.NAMES if words & of_programs[one]]


def _unmet(needs: str) -> list[str]:
    flags = set(Path("/proc/cpuinfo").read_text().split())
    unmet = (need for need in needs.split() if (need.lstrip("-") in flags) == need.startswith("-"))
    return [f"has {need[1:]}" if need.startswith("-") else f"lacks {need}" for need in unmet]


def _run(chosen: list[Case], names: list[str], options: list[str]) -> Iterator[str]:
    for case in chosen:
        if unmet := _unmet(case.needs):
            print(f"{'skipped':14} {case.name:22} this machine's processor {' and '.join(unmet)}")
            yield "skipped"
    chosen = [case for case in chosen if not _unmet(case.needs)]
    cluster.copy_working_tree()
    if "--without" not in options:
        _prepare(chosen)  # all of them first: while guests boot, a move to another one can time out
        yield from (_row(f"program:{name}", partial(programs.try_out, name)) for name in names)
        yield from (_row(case.name, partial(_passes, case)) for case in chosen)
    if "--with" not in options and (removals := {case: case.without for case in chosen if case.without}):
        cluster.make_measures_removable()
        _prepare(list(removals))
        yield from (_row(case.name, partial(_fails, case, without)) for case, without in removals.items())


def _prepare(chosen: list[Case]) -> None:
    """h is always a member, because how a job starts depends on the poorest node that it can reach."""
    with ThreadPoolExecutor() as pool:
        built = pool.submit(cluster.build_victims)
        cluster.form("".join({"h"}.union(*(case.route for case in chosen))))
        built.result()


def _passes(case: Case) -> tuple[str, str]:
    case.play(case.route, case.command)
    return "ok", ""


def _fails(case: Case, without: Without) -> tuple[str, str]:
    try:
        with measures.removed(without.measures):
            case.play(case.route, case.command)
    except Failed as error:
        if re.search(without.failure, str(error)):
            return "noticed", f"without {without.measures}: {str(error).splitlines()[0]:.110}"
        raise Failed(f"without {without.measures} it fails, but not by {without.failure!r}: {error}") from error
    raise Failed(f"it also passes without {without.measures}")


def _row(name: str, attempt: Callable[[], tuple[str, str]]) -> str:
    began = time.monotonic()
    try:
        word, remark = attempt()
    except Failed as error:
        word, remark = "FAILED", str(error)
    print(f"{word:7} {time.monotonic() - began:3.0f} s  {name:22} {remark}".rstrip(), flush=True)
    return word


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except Failed as failure:
        sys.exit(str(failure))
