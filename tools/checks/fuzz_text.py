"""The second half of `make fuzz`: random text for the parsers that we wrote.

Each must take a text or refuse it with an error for the user, within a bound on time and on memory.
"""

from __future__ import annotations

import contextlib
import sys
import tempfile
import time
import tracemalloc
from collections.abc import Callable
from pathlib import Path

import click

MOST_CPU_S = 1.0
"""For one text, with coverage and allocations traced, which is tens of times slower than usual."""
MOST_BYTES = 16 << 20
EXAMPLES = (
    "user=ana cpu>50 mem<=2G not name=py*,n[01-99] or 'a b'",
    "load>4 node=gpu[1-4000]*a*a for 60s -> notify, migrate best",
    "jobs cpu>90 age>2h -> notify",
    "rack[1-16]n[001-250],ash",
    "1.5h",
    "512MiB",
    "1 192.168.1.1 8\n9 ash 1 # one\n1 10.0.0.1 ALIAS\n",
    "127.0.0.1:8080:80/udp",
    "priority 3 only n[1-4] moves 5",
    "balance on guests 1",
    "speed 1.5",
    'for i in a "b $(c `d`)"; do case $i in a) cat <<E\nx\nE\n;; esac; done \\\n && f',
)


def parsers() -> dict[str, Callable[[str], object]]:
    """Imported here, so that the fuzzer can trace them."""
    from omcore.cluster.discovery.openmosix import parse_map
    from omcore.language import alert_rules, fields, hostlist, job_settings, node_settings, ports, query, shell_commands
    from omcore.types import JobWishes, NodeSettings
    from omview.cli import sizes

    context, option = click.Context(click.Command("run")), click.Option(["--mem"])
    return {
        "filter of processes": lambda text: query.parse(text, fields.PROCESSES),
        "filter of nodes": lambda text: query.parse(text, fields.NODES),
        "rule": alert_rules.parse_rule,
        "host list": hostlist.expand,
        "duration": lambda text: sizes.seconds(context, option, text),
        "size": lambda text: sizes.size(context, option, text),
        "map": lambda text: parse_map(text, "map"),
        "port": ports.parse_port,
        "job settings": lambda text: job_settings.changed(JobWishes(), text.split(), {"n1": 1}),
        "node settings": lambda text: node_settings.changed(NodeSettings(), text.split()),
        "list of commands": lambda text: list(shell_commands.commands_of(text)),
    }


def fuzz(seconds: int) -> None:
    """Inside the environment of `fuzz.py`: does not return."""
    import atheris

    from omcore.errors import OmError

    with atheris.instrument_imports(
        include=["omcore.language", "omcore.cluster.discovery.openmosix", "omview.cli.sizes"]
    ):
        from omcore.language.shell_commands import Unfinished

        known = list(parsers().items())

    def one(data: bytes) -> None:
        (name, parse), text = known[sum(data[:1]) % len(known)], data[1:].decode(errors="surrogateescape")
        tracemalloc.start()
        began = time.process_time()
        with contextlib.suppress(OmError, click.BadParameter, Unfinished):
            parse(text)
        took, peak = time.process_time() - began, tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        assert took < MOST_CPU_S, f"{name}: {took:.1f} s for {text!a}"
        assert peak < MOST_BYTES, f"{name}: {peak} bytes for {text!a}"

    corpus = Path(sys.prefix, "texts")
    corpus.mkdir(exist_ok=True)
    for number in range(len(known)):
        for index, text in enumerate(EXAMPLES):
            for digit in ("1", "²", "9" * 4400):  # int() refuses the last two, which isdigit() accepts
                sample = bytes([number]) + text.replace("1", digit, 1).encode()
                (corpus / f"{number}-{index}-{ord(digit[0])}").write_bytes(sample)
    bounds = [f"-max_total_time={seconds}", "-max_len=5000", "-timeout=60", "-print_final_stats=1"]
    atheris.Setup([sys.argv[0], *bounds, f"-artifact_prefix={tempfile.gettempdir()}/", str(corpus)], one)
    atheris.Fuzz()
