"""Node and job metrics for Prometheus, as listed in docs/reference/metrics.md.  Unknown values are omitted."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import get_args

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.exposition import choose_encoder

from omcore.types import Gauges, JobView, NodeState, NodeView, TaskState

OPENMETRICS = "application/openmetrics-text; version=1.0.0"

Sample = tuple[str, str, float | None, dict[str, str]]
"""Name without the prefix, meaning, value, labels."""


def render(nodes: Sequence[NodeView], jobs: Iterable[JobView] = (), accept: str = OPENMETRICS) -> tuple[bytes, str]:
    """Return the metrics of these nodes and their jobs, and the content type; `accept` is HTTP's header."""
    names = {node.number: node.name for node in nodes}
    samples = [sample for node in nodes for sample in _of_node(node)]
    samples += (sample for job in jobs if job.node in names for sample in _of_job(job, names[job.node]))
    encode, content_type = choose_encoder(accept)
    return encode(_Collector(samples)), content_type


class _Collector:
    def __init__(self, samples: Sequence[Sample]) -> None:
        self._samples = samples

    def collect(self) -> Iterable[Metric]:
        families: dict[str, CounterMetricFamily | GaugeMetricFamily] = {}
        for name, meaning, value, labels in self._samples:
            if value is None:
                continue
            if name not in families:
                kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
                families[name] = kind(f"omview_{name}", meaning, labels=list(labels))
            families[name].add_metric(list(labels.values()), value)
        return families.values()


def _ratio(percent: float | None) -> float | None:
    return None if percent is None else percent / 100


def _of_node(node: NodeView) -> Iterator[Sample]:
    labels, sample = {"node": node.name}, node.sample
    heard = node.age_s is not None and node.state is not NodeState.LOST
    yield "node_up", "1 while the node responds.", heard, labels
    yield "node_age_seconds", "Age of the node's metrics.", node.age_s, labels
    yield "node_drained", "1 while the node is drained.", node.info.settings.drain, labels
    yield "node_reclaimed", "1 while `lend` keeps guests away.", node.info.settings.reclaimed, labels
    if not heard:
        return
    yield "node_load", "Runnable tasks per core.", sample.load, labels
    yield "node_cores", "Cores that the node may use.", sample.cores, labels
    yield "node_speed", "Speed of a core; 1 is the standard core.", sample.speed, labels
    yield "node_cpu_ratio", "Use of all cores.", _ratio(sample.cpu_percent), labels
    yield "node_wait_ratio", "Share of time in which tasks waited for a core.", _ratio(sample.wait_percent), labels
    yield "node_memory_used_bytes", "Memory in use.", sample.mem_used_bytes, labels
    yield "node_memory_size_bytes", "Memory that the node may use.", sample.mem_total_bytes, labels
    yield "node_uptime_seconds", "Time since the boot.", sample.uptime_s, labels
    for way, rate in (("in", sample.net_in_bps), ("out", sample.net_out_bps)):
        yield "node_network_bytes_per_second", "Network traffic.", rate, {**labels, "direction": way}
    for kind, count in (("here", sample.jobs_here), ("guest", sample.jobs_guest), ("away", sample.jobs_away)):
        yield "node_jobs", "Jobs at home here, guests, and own jobs elsewhere.", count, {**labels, "kind": kind}
    if node.gauges is not None:
        yield from _of_gauges(node.gauges, labels)


def _of_gauges(gauges: Gauges, node: dict[str, str]) -> Iterator[Sample]:
    yield "node_users", "People who are logged in.", gauges.users, node
    for result, count in (("moved", gauges.moves_done), ("failed", gauges.moves_failed)):
        yield "moves_total", "Ended moves of jobs with this home.", count, {**node, "result": result}
    yield "frozen_seconds_total", "Time that jobs with this home were frozen in moves.", gauges.frozen_s, node
    if (reserved := gauges.reserved) is not None:
        yield "queue_waiting", "Jobs and tasks with this home that wait for room.", gauges.waiting, node
        yield "node_reserved_cores", "Cores that jobs have reserved.", reserved.cores, node
        yield "node_reserved_memory_bytes", "Memory that jobs have reserved.", reserved.mem_bytes, node
        yield "node_reserved_gpus", "GPUs that jobs have reserved.", reserved.gpus, node
    for disk in gauges.disks:
        labels = {**node, "path": disk.path}
        yield "disk_free_bytes", "Free space of a file system.", disk.free_bytes, labels
        yield "disk_size_bytes", "Size of a file system.", disk.total_bytes, labels
    for index, gpu in enumerate(gauges.gpus):
        labels = {**node, "gpu": str(index), "model": gpu.name}
        yield "gpu_busy_ratio", "Use of a GPU.", _ratio(gpu.busy_percent), labels
        yield "gpu_memory_used_bytes", "Memory in use on a GPU.", gpu.mem_used_bytes, labels
        yield "gpu_memory_size_bytes", "Memory of a GPU.", gpu.mem_total_bytes, labels
        yield "gpu_temperature_celsius", "Temperature of a GPU.", gpu.temperature_c, labels
        yield "gpu_power_watts", "Power that a GPU draws.", gpu.power_w, labels


def _of_job(job: JobView, node: str) -> Iterator[Sample]:
    labels = {"node": node, "id": job.id, "name": job.name, "user": job.user}
    if job.queue is not None:
        for state in get_args(TaskState) if job.queue.is_list else ():
            yield "list_tasks", "Tasks of a list.", getattr(job.queue, state), {**labels, "state": state}
        return
    yield "job_cpu_seconds_total", "CPU time of a job, on all nodes.", job.cpu_s, labels
    yield "job_memory_bytes", "Resident memory of a job.", job.rss_bytes, labels
    yield "job_moves_total", "How often a job has moved.", job.moves, labels
