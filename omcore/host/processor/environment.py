"""Prepares a new job's environment for a cluster with mixed processors.  Pure."""

from __future__ import annotations

from collections.abc import Iterable

from omcore.host.processor.features import BITS, OF_GLIBC, V3
from omcore.host.processor.kind import ProcessorKind
from omcore.host.processor.past_processors import History

_TUNABLES, _HWCAPS = "GLIBC_TUNABLES", "glibc.cpu.hwcaps="
_WITHOUT_AVX512 = {
    "OPENBLAS_CORETYPE": "Haswell",
    "NPY_DISABLE_CPU_FEATURES": "AVX512F AVX512CD AVX512_SKX AVX512_CLX AVX512_CNL AVX512_ICL AVX512_SPR X86_V4",
}


def prepare(
    env: tuple[str, ...], mode: str, here: ProcessorKind, nodes: Iterable[ProcessorKind], can_hide: bool
) -> tuple[tuple[str, ...], History]:
    """Return the environment and processor history of a new job.  `can_hide`: this node supports CPUID faulting."""
    shared = anywhere = here.features
    for kind in nodes:
        if not here.features & ~kind.features & V3:  # the job can never move to the others
            shared, anywhere = shared & kind.features, anywhere | kind.features
    history = History(here, mode, shared if mode == "common" else 0)
    unused = [f"-{name}" for name in OF_GLIBC if BITS[name] & anywhere & ~shared]
    if mode == "own" or not unused:
        return env, history
    variables = dict(item.partition("=")[::2] for item in env)
    variables[_TUNABLES] = _with_hwcaps(variables.get(_TUNABLES, ""), unused)
    if history.hidden(here) & BITS["AVX512F"] and not can_hide:
        variables = _WITHOUT_AVX512 | variables
    return tuple(f"{name}={value}" for name, value in variables.items()), history


def _with_hwcaps(tunables: str, words: list[str]) -> str:
    """Append to the user's hwcaps list in GLIBC_TUNABLES, because glibc honours only the last setting of a name."""
    settings = [one for one in tunables.split(":") if one]
    own = next((one.removeprefix(_HWCAPS).split(",") for one in reversed(settings) if one.startswith(_HWCAPS)), [])
    hwcaps = _HWCAPS + ",".join(dict.fromkeys(filter(None, own + words)))
    return ":".join([*(one for one in settings if not one.startswith(_HWCAPS)), hwcaps])
