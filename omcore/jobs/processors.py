"""The processors of the cluster, as they concern the jobs on this node."""

from __future__ import annotations

from functools import lru_cache

from omcore.errors import Refused, UsageError
from omcore.host.processor import allowed_processors, cpuid, environment
from omcore.host.processor.kind import kind_of
from omcore.host.processor.past_processors import MODES, history_of
from omcore.runtime.context import Context
from omcore.types import NodeId, RunSpec, replace


def kinds(context: Context) -> dict[str, set[int]]:
    """Map each reported kind of processor to the numbers of the nodes that have it."""
    found: dict[str, set[int]] = {}
    for info in context.cluster.infos.values():
        if info.processor:
            found.setdefault(info.processor, set()).add(info.number)
    return found


def mode_for(context: Context, spec: RunSpec, node: NodeId) -> str:
    """Return the processor mode of a job that starts on `node`, from the option or setting; raises OmError."""
    info, name = context.cluster.infos.get(node), context.cluster.name(node)
    if spec.processor not in ("", *MODES):
        raise UsageError(f"--processor takes one of: {', '.join(MODES)}.")
    if spec.processor == "common" and info and info.arch == "x86_64" and not info.processor:
        raise Refused(f"{name} cannot read the features of its processor.", "Start it with --processor own.")
    return spec.processor or context.config.processor


def prepared(context: Context, spec: RunSpec) -> tuple[RunSpec, str]:
    """Return a new job's spec with its processor environment, and its processor history."""
    if (here := kind_of(context.info.processor)) is None:
        return spec, ""
    mode = spec.processor if spec.processor in MODES else "own"  # another node has written it
    env, history = environment.prepare(
        spec.env, mode, here, filter(None, map(kind_of, kinds(context))), cpuid.can_fault()
    )
    return replace(spec, env=env), str(history)


def closed_to(history: str, nodes: dict[str, set[int]]) -> frozenset[int]:
    """Return the nodes whose processors rule them out as balancing targets for a job."""
    return frozenset(number for kind, numbers in nodes.items() if _is_closed(history, kind) for number in numbers)


@lru_cache(1024)
def _is_closed(history: str, kind: str) -> bool:
    job, node = history_of(history), kind_of(kind)
    return job is not None and node is not None and not allowed_processors.may_balance(job, node)
