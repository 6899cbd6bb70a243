"""Boots each kernel, and runs tests there as an ordinary user: `python -m tools.kernels --help`."""

from __future__ import annotations

import argparse
import platform
import shlex
import shutil
import sys
import time

from omcore.preflight.table import ROWS
from omcore.preflight.table.proofs import WORDS_ONLY
from tools.kernels import machine

MAIN_JOB = "tests/kernels"
LARGE_JOBS = ["tests/e2e/test_large_jobs.py", "-k", "80_percent or 60_percent"]
_VARIABLES = "OMVIEW_TEST_SAVED=/share/saved OMVIEW_TEST_HOST_MIB=1024 OMVIEW_TEST_FOREIGN=/var/tmp/foreign"
_PYTEST = "python3 -m pytest -p no:cacheprovider -p no:hypothesispytest -p no:xdist.looponfail --color=no -vv -rfEs"


def cases_of_table() -> list[str]:
    """Return the tests that the table of carried state names, as an ordinary user runs them."""
    named = (row.test.replace("::test_as_root[", "::test_as_an_ordinary_user[") for row in ROWS)
    return sorted({test for test in named if test and test != WORDS_ONLY and not test.startswith("tests/e2e/")})


def _passes(kernel: str, words: list[str]) -> bool:
    print(f"\nLinux {kernel}", flush=True)
    began = time.monotonic()
    passed = machine.run(kernel, f"{_VARIABLES} {_PYTEST} {shlex.join(words)}")
    print(f"Linux {kernel} {'passed' if passed else 'FAILED'} after {time.monotonic() - began:.0f} s", flush=True)
    return passed


def main() -> int:
    """Return 0 if the tests pass on every kernel."""
    parser = argparse.ArgumentParser(prog="python -m tools.kernels", description=__doc__)
    parser.add_argument("kernels", nargs="*", default=list(machine.SUITES), help="of " + ", ".join(machine.SUITES))
    parser.add_argument("--quick", action="store_true", help="only the main job, without the tests marked long")
    parser.add_argument("--tests", nargs=argparse.REMAINDER, help="arguments for pytest, instead of the usual tests")
    options = parser.parse_args()
    if unknown := set(options.kernels) - set(machine.SUITES):
        parser.error(f"there is no kernel {min(unknown)}")
    if platform.machine() != "x86_64" or not all(map(machine.program, machine.PROGRAMS)):
        print(f"other kernels are not tested: that needs x86-64 and {', '.join(machine.PROGRAMS)}", file=sys.stderr)
        return 0 if options.quick else 1
    machine.build(options.kernels)
    shutil.rmtree(machine.SHARE, ignore_errors=True)
    usual = [MAIN_JOB, "-m", "not long"] if options.quick else [MAIN_JOB, *cases_of_table()]
    runs = [(kernel, options.tests or usual) for kernel in options.kernels]
    if not options.tests:  # the earlier kernels have not yet seen the files that the later ones saved
        runs += [(kernel, [MAIN_JOB, "-k", "saved_under_another"]) for kernel in options.kernels[:-1]]
    if not (options.tests or options.quick):
        runs += [(kernel, LARGE_JOBS) for kernel in options.kernels]
    failed = [kernel for kernel, words in runs if not _passes(kernel, words)]
    if failed:
        print(f"\nfailed: Linux {', '.join(dict.fromkeys(failed))}")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
