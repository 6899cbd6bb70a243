"""Builds the compatibility matrix: the cluster's machines, and between which of them jobs can move."""

from __future__ import annotations

import asyncio
import contextlib

from omcore.errors import OmError, RemoteProtocolError, UsageError
from omcore.jobs.registry import Jobs
from omcore.moves.driver.reachability import Reachability
from omcore.moves.driver.shared_disks import SharedDisks
from omcore.preflight.compatibility import MAX_CPUINFO, compare, cpu_checks, criu_says
from omcore.protocol import messages, requests
from omcore.runtime.context import AT_ONCE, Context
from omcore.runtime.handlers import Handlers
from omcore.types import Machine, MatrixCell, MatrixNode, MatrixView, NodeId, replace

ANSWER_S = 5.0
MOST_NODES = 60
MOST_CPUS = 64
"""Maximum number of CPU types in one request; each costs the answering node one run of CRIU."""


class Matrix:
    """Collects the machine descriptions of other nodes, and serves this node's."""

    def __init__(self, context: Context, jobs: Jobs, reachability: Reachability, disks: SharedDisks) -> None:
        self._disks = disks
        self._context = context
        self._jobs = jobs
        self._reachability = reachability

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={messages.AskMachine: self._tell, messages.CheckCpus: self._check_cpus},
            front_ends={requests.AskMatrix: lambda _, request: self.matrix(request.nodes)},
        )

    async def _tell(self, sender: NodeId, question: messages.AskMachine) -> messages.MachineTold:
        dialled = await self._reachability.dial(sender, question.dial) if question.dial else None
        if dialled is not None:
            self._jobs.ways.to(sender).closed = not dialled
        machine = await self._jobs.machine()
        opened = self._reachability.open_for(sender) if dialled is False else ""
        return messages.MachineTold(machine, dialled, opened)

    async def _check_cpus(self, _: NodeId, question: messages.CheckCpus) -> messages.CpusChecked:
        if len(question.cpus) > MOST_CPUS or any(len(cpu) > MAX_CPUINFO for cpu in question.cpus):
            raise RemoteProtocolError("too many CPUs at once")
        return messages.CpusChecked(await self._criu_says(question.cpus))

    async def _criu_says(self, cpus: tuple[bytes, ...]) -> tuple[str, ...]:
        return tuple([await asyncio.to_thread(criu_says, self._jobs.criu, cpu) for cpu in cpus])

    async def matrix(self, numbers: tuple[int, ...] = ()) -> MatrixView:
        """Return the compatibility matrix of these nodes, or all.  An unresponsive node has an error and no cells."""
        cluster = self._context.cluster
        unknown = [number for number in numbers if number not in cluster.numbers]
        if unknown:
            raise UsageError(f"There is no node {unknown[0]}.")
        wanted = sorted(set(numbers) or cluster.numbers)
        asked = wanted[:MOST_NODES]
        keys = [cluster.numbers[number] for number in asked]
        answers = self._context.ask_each(keys, messages.AskMachine(), messages.MachineTold, ANSWER_S)
        nodes = sorted([self._told(key, told) async for key, told in answers], key=lambda node: node.number)
        gate = asyncio.Semaphore(AT_ONCE)
        nodes = await asyncio.gather(*(self._with_disks(node, gate) for node in nodes))
        known = {node.number: node.machine for node in nodes if node.machine is not None}
        problems = await asyncio.gather(*(self._check(number, known, gate) for number in known))
        cells = []
        for dest, found in zip(known, problems, strict=True):
            for source, machine in known.items():
                if source == dest:
                    continue
                checks = list(compare(machine, known[dest]))
                if not (_described(machine, known[dest]) or any(check.code == "cpu" for check in checks)):
                    checks += cpu_checks(machine, known[dest], found.get(machine.cpuinfo, ""))
                if checks:
                    cells.append(MatrixCell(source, dest, tuple(checks)))
        return MatrixView(tuple(nodes), tuple(cells), len(wanted) - len(asked))

    async def _check(self, number: int, known: dict[int, Machine], gate: asyncio.Semaphore) -> dict[bytes, str]:
        """Return the problems that CRIU on node `number` finds with the CPUs of the other nodes."""
        others = {machine.cpuinfo for machine in known.values() if not _described(machine, known[number])}
        cpus = tuple(sorted(others - {known[number].cpuinfo, b""}))[:MOST_CPUS]
        if not cpus:
            return {}
        async with gate:
            try:
                key = self._context.cluster.numbers[number]
                said = await self._context.ask(key, messages.CheckCpus(cpus), messages.CpusChecked, ANSWER_S)
            except OmError:
                return {}
        return {cpu: problem for cpu, problem in zip(cpus, said.problems, strict=False) if problem}

    def _told(self, key: NodeId, told: messages.MachineTold | OmError) -> MatrixNode:
        number, name = self._context.cluster.number(key), self._context.cluster.name(key)
        if isinstance(told, OmError):
            return MatrixNode(number, name, error=told.text)
        return MatrixNode(number, name, told.machine)

    async def _with_disks(self, node: MatrixNode, gate: asyncio.Semaphore) -> MatrixNode:
        key = self._context.cluster.numbers.get(node.number)
        if key is not None and key != self._context.me and not node.error and not self._context.other_release(key):
            async with gate:
                with contextlib.suppress(OmError):
                    shared = await self._disks.shared_with(key)
                    return replace(node, shared=shared, no_view=await self._disks.why_unserved(key))
        return node


def _described(source: Machine, dest: Machine) -> bool:
    """Return True if both machines reported their processor type, so that CRIU need not be asked."""
    return bool(source.processor and dest.processor)
