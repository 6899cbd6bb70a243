"""A client that answers from a fixed picture of three nodes, and remembers what it was told."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any

from omcore.client import Client
from omcore.errors import OmError
from omcore.protocol.requests import Attached, Decisions, SessionsSeen, ThenSeen
from omcore.types import (
    NO_CHOICE,
    PACE,
    BoardRow,
    BoardView,
    ClusterView,
    DrainView,
    Drop,
    Files,
    HardwareView,
    JobId,
    JobState,
    JobView,
    Link,
    LinkState,
    LoadSample,
    MatrixView,
    Movable,
    MoveChoice,
    MovePlan,
    MoveResult,
    MoveView,
    NetView,
    NodeId,
    NodeInfo,
    NodeState,
    NodeView,
    Pace,
    PastView,
    PeerNet,
    Place,
    ProcDelta,
    ProcKey,
    ProcSection,
    ProcView,
    RebalanceView,
    RuleView,
    RunSpec,
    Series,
    Step,
    StoppedCopy,
    StoppedView,
    replace,
)

GIB = 1 << 30
WORKER = JobId("aa11" + "0" * 28)
TWIN_A = JobId("bb22" + "0" * 28)
TWIN_B = JobId("bb33" + "0" * 28)
OVER = JobId("cc44" + "0" * 28)


def node(number: int, name: str, state: NodeState = NodeState.UP, age_s: float | None = 0.4) -> NodeView:
    sample = LoadSample(
        load=1.25, cpu_percent=62.5, mem_used_bytes=GIB, mem_total_bytes=4 * GIB, cores=2.0, jobs_here=1
    )
    key = NodeId(f"{number:064x}")
    return NodeView(key, number, name, state, number == 1, age_s, sample, NodeInfo(key, number, name))


def job(id: JobId, name: str, state: JobState = JobState.RUNNING, **more: Any) -> JobView:
    base = JobView(id, name, ("sleep", "1 000"), "ana", 1, 1, 42, state, movable=Movable.YES, rss_bytes=9 << 20)
    return replace(base, **more)


def proc(node_number: int, pid: int, cpu: float, name: str, job_id: JobId | None = None) -> ProcView:
    key = ProcKey(node_number, pid, 100)
    return ProcView(key, 1, "ana", "S", cpu, pid << 10, 3.5, 1, name, f"/usr/bin/{name} --flag", job=job_id)


def picture() -> ClusterView:
    nodes = (node(1, "ash"), node(2, "birch", NodeState.STALE, 12.0), node(3, "cedar", NodeState.LOST, None))
    jobs = (
        job(WORKER, "worker", node=2, moves=3),
        job(TWIN_A, "twin"),
        job(TWIN_B, "twin"),
        job(OVER, "over", JobState.ENDED, status=0),
    )
    return ClusterView(nodes[0].id, 1, "lab", "user", nodes, jobs, (), ())


def boards() -> tuple[BoardView, ...]:
    rows = (
        BoardRow(1, NodeState.UP, 0.0, 1.25),
        BoardRow(2, NodeState.STALE, 12.0, 0.5),
        BoardRow(3, NodeState.LOST, None, None),
    )
    mine = BoardView(1, "ash", rows, 3, 10.0, 1.2)
    return mine, BoardView(3, "cedar", error="cedar did not answer within 3 s."), replace(mine, node=2, name="birch")


def network() -> NetView:
    up = Link(LinkState.UP, "10.0.0.2:4632", None, 0.4, 10, 2048, 9, 1000, 2, 1, "the connection ended")
    away = Link(LinkState.WAITING, "10.0.0.3:4632", 7.5, dials=4, failures=4, error="nothing answers at that address")
    away = replace(away, dropped=((Drop.CUT, 2), (Drop.WAITING, 31)))
    peers = (PeerNet(2, "birch", up), PeerNet(3, "cedar", away))
    listening = ("10.0.0.1:4632",)
    return NetView(1, "ash", listening, "on 10.0.0.1", 60.0, peers, 1, 64, 1, 256, 5, ((Drop.STRANGER, 3),))


class FakeClient(Client):
    """Implements `omcore.client.Client`; `told` lists the calls that would have changed something."""

    def __init__(self) -> None:
        self.view = picture()
        self.told: list[tuple[object, ...]] = []
        self.signal_waits = ""
        self.result: MoveResult | OmError = MoveResult(WORKER, "birch", "ash", True, 0.09, 0.4, 16 << 20)
        self.deltas = [
            ProcDelta((1,), (proc(1, 10, 0.0, "init"), proc(1, 11, 90.0, "busy", WORKER)), full=True),
            ProcDelta((2,), (proc(2, 20, 30.0, "other"),), full=True),
        ]
        self.seen = boards()
        self.network = network()
        self.decided = Decisions(())
        self.people = SessionsSeen(())
        self.planned = MovePlan(WORKER, 1, 0, ())
        self.machines = MatrixView((), ())
        self.rebalanced = RebalanceView((), (), None, None)
        self.ruled: tuple[RuleView, ...] = ()
        self.drained: list[DrainView] = []
        self.places: tuple[Place, ...] = ()
        self.closed = False

    async def snapshot(self) -> ClusterView:
        return self.view

    async def about(self, *words: str) -> ClusterView:
        ours = (job for job in self.view.jobs if job.home == self.view.number and {job.name, job.id} & set(words))
        return replace(self.view, jobs=tuple(ours), moves=(), events=())

    async def with_results(self, view: ClusterView, *words: str) -> ClusterView:
        return view

    async def snapshots(self) -> AsyncIterator[ClusterView]:
        yield self.view
        for step in (Step.CHECK, Step.FREEZE, Step.DONE):
            move = MoveView("m1", WORKER, "worker", "ana", 2, 1, step, 0.1)
            yield replace(self.view, moves=(move,))

    async def processes(self, nodes: tuple[int, ...] = (), once: bool = False) -> AsyncIterator[ProcDelta]:
        for delta in self.deltas:
            yield delta

    async def past(self, span_s: float, columns: int, age_s: float = 0.0, figures: bool = False) -> PastView:
        return PastView(0.0, 60.0, (), (), (), (), (), None)

    async def history(self) -> tuple[Series, ...]:
        return ()

    async def boards(self, everybody: bool = False) -> AsyncIterator[BoardView]:
        for board in self.seen if everybody else self.seen[:1]:
            yield board

    async def decisions(self, everybody: bool = True, *, job: str = "", age_s: float = 0.0) -> Decisions:
        return self.decided

    async def sessions(self, node: int = 0) -> SessionsSeen:
        return self.people

    async def hardware(self, node: int) -> HardwareView:
        return HardwareView()

    async def then(self, nodes: tuple[int, ...], age_s: float, span_s: float) -> ThenSeen:
        return ThenSeen(())

    async def tell(self, key: ProcKey, text: str) -> str:
        self.told.append(("tell", key, text))
        return "ana was told."

    async def net(self) -> NetView:
        return self.network

    async def plan(self, job: JobId, choice: MoveChoice = NO_CHOICE) -> MovePlan:
        return replace(self.planned, job=job)

    async def plan_process(self, pid: int, container: bool = False) -> MovePlan:
        self.told.append(("plan", pid, container))
        return replace(self.planned, job=JobId(""), pid=pid)

    async def alerts(self, rule: str = "") -> tuple[RuleView, ...]:
        return self.ruled

    async def rebalance(self) -> RebalanceView:
        return self.rebalanced

    async def best(self, mem_bytes: int = 0, count: int = 1) -> tuple[Place, ...]:
        self.told.append(("best", mem_bytes, count))
        return self.places[:count]

    async def start(self, spec: RunSpec) -> Attached:
        raise NotImplementedError

    async def adopt(
        self,
        pid: int,
        to: str,
        files: Files | None = None,
        container: bool = False,
        allow_unknown: bool = False,
        *,
        accept=(),
    ) -> MoveResult:
        self.told.append(("adopt", pid, to, files, container))
        if isinstance(self.result, OmError):
            raise self.result
        return self.result

    async def matrix(self, nodes: tuple[int, ...] = ()) -> MatrixView:
        return self.machines

    async def migrate(
        self,
        job: JobId,
        to: str,
        tcp: str = "",
        files: Files | None = None,
        pace: Pace = PACE,
        lazy: bool | None = None,
        park: bool = False,
        allow_unknown: bool = False,
        *,
        accept=(),
    ) -> MoveResult:
        told = ("migrate", job, to, files) if files else ("migrate", job, to)
        self.told.append(told if pace == PACE else (*told, pace))
        if isinstance(self.result, OmError):
            raise self.result
        return self.result

    async def move_part(
        self, job: JobId, pid: int, to: str, files: Files | None = None, allow_unknown: bool = False, *, accept=()
    ) -> MoveResult:
        self.told.append(("part", job, pid, to))
        return MoveResult(job, "ash", to, ok=True, freeze_s=0.2, total_s=0.4)

    async def plan_part(self, job: JobId, pid: int) -> MovePlan:
        return replace(await self.plan(job), job=JobId(""), part_of=job, pid=pid)

    async def cancel_move(self, job: JobId) -> str:
        self.told.append(("cancel", job))
        return "worker stays on birch."

    async def resolve(self, job: JobId, choice: str, node: str = "") -> str:
        self.told.append(("resolve", job, choice, node))
        return "worker goes on on birch."

    async def carry(self, job: JobId, word: str, said: str = "") -> str:
        self.told.append(("carry", job, word, said))
        return "The job goes on on this node, from the cut."

    async def stopped(self) -> AsyncIterator[StoppedView]:
        copy = StoppedCopy(TWIN_A, "sealed", NodeId(f"{3:064x}"), NodeId(f"{2:064x}"), (0, 2), 5 << 20, 9 << 20, 61.0)
        yield StoppedView(1, "ash", (copy,))
        yield StoppedView(3, "cedar", error="cedar did not answer within 3 s.")

    async def lock(self, job: JobId, locked: bool) -> None:
        self.told.append(("lock", job, locked))

    async def set_job(self, job: JobId, words: tuple[str, ...]) -> str:
        self.told.append(("set_job", job, words))
        return f"worker: {' '.join(words)}"

    async def set_node(self, node: str, words: tuple[str, ...]) -> str:
        self.told.append(("set_node", node, words))
        return f"{node}: {' '.join(words)}"

    async def drain_node(self, node: str, what: str, deadline_s: float = 0.0, *, accept=()) -> AsyncIterator[DrainView]:
        self.told.append(("drain", node, what, deadline_s))
        for view in self.drained:
            yield view

    async def signal(self, job: JobId, signum: int) -> None:
        await self.send_signal(job, signum)

    async def send_signal(self, job: JobId, signum: int) -> str:
        self.told.append(("signal", job, signum))
        return self.signal_waits

    async def inside(self, key: ProcKey) -> tuple[ProcSection, ...]:
        lines = tuple(f"  {number}  /srv/data/part-{number}" for number in range(3, 60))
        return ProcSection("Files", lines, 80), ProcSection("Environment", ("LANG=C.UTF-8",), 1)

    async def signal_process(self, key: ProcKey, signum: int) -> None:
        self.told.append(("signal_process", key, signum))
        self.people = replace(self.people, sessions=tuple(one for one in self.people.sessions if one.holder != key))

    async def close(self) -> None:
        self.closed = True

    async def __aenter__(self) -> FakeClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Said:
    """What one command line printed, and its exit code."""

    def __init__(self, code: int, out: str, err: str) -> None:
        self.code, self.out, self.err = code, out, err


Omview = Callable[..., Said]
