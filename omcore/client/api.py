"""What programs may ask of the engine: one method for each request, whatever carries it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TypeVar

from omcore.client.waiting import watch
from omcore.cluster.protocol import requests
from omcore.errors import ProtocolError
from omcore.types import (
    NO_CHOICE,
    PACE,
    BoardView,
    Check,
    CheckpointView,
    ClusterView,
    DrainView,
    Files,
    HardwareView,
    JobId,
    JobOutput,
    JobView,
    KeysView,
    MatrixView,
    MoveChoice,
    MovePlan,
    MoveResult,
    NetView,
    NodeId,
    Pace,
    PastView,
    Place,
    ProcDelta,
    ProcKey,
    ProcSection,
    RebalanceView,
    RestorePlan,
    RuleView,
    RunSpec,
    SavedView,
    SecurityView,
    Series,
    StoppedView,
    TaskState,
    TaskView,
)

T = TypeVar("T")


class Client:
    """All that may be asked of an engine.  Every call may raise `OmError` with a sentence and a hint."""

    # -- what people look at

    def snapshots(self) -> AsyncIterator[ClusterView]:
        """Follow the cluster: one view at once, then one whenever something changed, at most once a second
        (at once for the steps of a move)."""
        return self._items(requests.Follow(), ClusterView)

    async def snapshot(self) -> ClusterView:
        """One view of the cluster."""
        return await self._one(requests.Follow(once=True), ClusterView)

    def processes(self, nodes: tuple[int, ...] = (), once: bool = False) -> AsyncIterator[ProcDelta]:
        """Follow the process lists of these node numbers (none named: all), once a second, as differences.

        `once` ends after one full list of each.
        """
        return self._items(requests.FollowProcesses(nodes, once), ProcDelta)

    async def history(self) -> tuple[Series, ...]:
        """Load of every node over the last ten minutes, as this engine heard it."""
        return (await self._one(requests.AskHistory(), requests.Histories)).series

    async def past(self, span_s: float, columns: int, age_s: float = 0.0, figures: bool = False) -> PastView:
        """The last `span_s` seconds in columns, as this engine recorded them."""
        return await self._one(requests.AskPast(span_s, columns, age_s, figures), PastView)

    async def then(self, nodes: tuple[int, ...], age_s: float, span_s: float) -> requests.ThenSeen:
        """What was busiest on these nodes, `span_s` long until `age_s` ago, as they kept it."""
        return await self._one(requests.AskThen(nodes, age_s, span_s), requests.ThenSeen)

    def boards(self, everybody: bool = False) -> AsyncIterator[BoardView]:
        """What this node knows of all nodes and how old it is; with `everybody` then the others' boards, as they
        answer, or with an `error` where one does not."""
        return self._items(requests.AskBoards(everybody), BoardView)

    async def net(self) -> NetView:
        """What went to and came from each member, how the connections are, what was dropped and why."""
        return await self._one(requests.AskNet(), NetView)

    async def ways(self) -> tuple[Check, ...]:
        """Try whether other nodes get through to the ports of this one: one finding for each that was asked."""
        return (await self._one(requests.AskNet(ways=True), NetView)).ways

    async def sessions(self, node: int = 0) -> requests.SessionsSeen:
        """Who is logged in to which node (or to this one only), and who came and went lately."""
        return await self._one(requests.AskSessions(node), requests.SessionsSeen)

    async def tell(self, key: ProcKey, text: str) -> str:
        """Write a line to the terminal of a session (its first process); answers a sentence."""
        return (await self._one(requests.TellTerminal(key, text), requests.Text)).text

    async def hardware(self, node: int) -> HardwareView:
        """Each core, swap, disks and temperature of a node."""
        return await self._one(requests.AskHardware(node), HardwareView)

    async def alerts(self, rule: str = "") -> tuple[RuleView, ...]:
        """The engine's alert rules with what they hold for; or what `rule` would mean, without doing anything."""
        return (await self._one(requests.AskAlerts(rule), requests.Alerts)).rules

    # -- nodes

    async def set_node(self, node: str, words: tuple[str, ...]) -> str:
        """Change what a node does (words of `omview node`); answers a sentence with all that is set there now."""
        return (await self._one(requests.SetNode(node, words), requests.Text)).text

    def drain_node(self, node: str, what: str, deadline_s: float = 0.0) -> AsyncIterator[DrainView]:
        """Empty a node ("drain"), send its guests away ("expel"), bring its own jobs home ("bring"), both ("isolate"),
        or take that back ("undrain", "rejoin"), and follow it until it is over; "plan" and "look" only tell."""
        return self._items(requests.Drain(node, what, deadline_s), DrainView)

    async def matrix(self, nodes: tuple[int, ...] = ()) -> MatrixView:
        """Between which nodes jobs can move, as far as the machines decide that; none named: all."""
        return await self._one(requests.AskMatrix(nodes), MatrixView)

    async def best(self, mem_bytes: int = 0, count: int = 1) -> tuple[Place, ...]:
        """The best places to start something that needs so much memory, best first."""
        return (await self._one(requests.AskBest(mem_bytes, count), requests.Places)).places

    async def local(self, jobs: bool = False) -> requests.Local:
        """The nodes at once, and this node's prices of moves; with `jobs` also those, and their PIDs here."""
        return await self._one(requests.AskLocal(jobs), requests.Local)

    async def node_map(self) -> requests.NodeMap:
        """The openmosix.map that the engine uses."""
        return await self._one(requests.AskMap(), requests.NodeMap)

    async def set_map(self, source: str, text: str) -> None:
        """Have the engine use another openmosix.map until it ends; `source` names it in messages."""
        await self._done(requests.SetMap(requests.NodeMap(source, text)))

    async def stop_engine(self) -> None:
        """End the engine; jobs go on under their shims until an engine comes back."""
        await self._done(requests.Stop())

    # -- jobs

    async def start(self, spec: RunSpec) -> requests.Attached:
        """Start a job that nobody waits for (`spec.detach`); answers once it runs, or is queued (`spec.queue`)."""
        return await self._one(requests.Run(spec), requests.Attached)

    async def checkpoint(self, job: JobId) -> str:
        """Take a checkpoint of a job that was started with `checkpoints`; answers a sentence when it is kept."""
        return (await self._one(requests.Checkpoint(job), requests.Text)).text

    async def checkpoints(self, here: bool = False) -> tuple[CheckpointView, ...]:
        """The checkpoints on all nodes that answer, or on this one; the newest first."""
        return (await self._one(requests.ListCheckpoints(here), requests.Checkpoints)).found

    async def restore(self, wish: requests.Restore) -> RestorePlan:
        """Let a lost job go on from a checkpoint; answers when it runs.  With `wish.dry` it only tells the cost."""
        return await self._one(wish, RestorePlan)

    async def save(self, wish: requests.Save) -> SavedView:
        """Save a job of this home in a file; answers when the file is on the disk."""
        return await self._one(wish, SavedView)

    async def inspect_saved(self, path: str) -> SavedView:
        """What the file of a saved job holds."""
        return await self._one(requests.InspectSaved(path), SavedView)

    async def resume_file(self, wish: requests.ResumeFile) -> SavedView:
        """Resume the job in a file; answers when it runs.  With `wish.dry` it only tells whether it could."""
        return await self._one(wish, SavedView)

    async def suspend(self, wish: requests.Suspend) -> str:
        """Write a job to the disk of its home and free its memory; answers a sentence."""
        return (await self._one(wish, requests.Text)).text

    async def resume(self, wish: requests.Resume) -> str:
        """Resume a suspended job; answers a sentence when it runs."""
        return (await self._one(wish, requests.Text)).text

    async def set_job(self, job: JobId, words: tuple[str, ...]) -> str:
        """Change what its owner wants of a job (words of `omview job`); answers a sentence with all of it."""
        return (await self._one(requests.SetJob(job, words), requests.Text)).text

    async def lock(self, job: JobId, locked: bool) -> None:
        """Forbid or allow that the job moves."""
        await self._done(requests.Lock(job, locked))

    async def signal(self, job: JobId, signum: int) -> None:
        """Send a signal to a job, wherever it runs."""
        await self.send_signal(job, signum)

    async def send_signal(self, job: JobId, signum: int) -> str:
        """Send a signal to a job's whole foreground tree, wherever it runs; applied exactly once.

        Answers "", or a sentence where the job's node has not taken it: then it waits until that is heard of again.
        """
        waits = ""
        async for said in self._items(requests.Signal(job, signum), requests.Text):
            waits = said.text
        return waits

    def watch(self, *jobs: JobId) -> AsyncIterator[dict[JobId, JobView]]:
        """Follow these jobs or lists until all have ended, or are lost for good."""
        return watch(self.snapshot, jobs)

    async def wait(self, job: JobId) -> JobView:
        """Return a job or list when it has ended."""
        async for found in self.watch(job):
            last = found[job]
        return last

    # -- lists of tasks; `SocketClient.submit` makes one

    async def tasks(self, job: JobId, state: TaskState | None = None, after: int = 0) -> AsyncIterator[TaskView]:
        """The tasks of a list in their order, beginning after this number."""
        while page := (await self._one(requests.AskTasks(job, after, state), requests.Tasks)).found:
            for task in page:
                yield task
            after = page[-1].number

    async def task_output(self, job: JobId, number: int, offsets: tuple[int, int, int] = (0, 0, 0)) -> JobOutput:
        """The next piece of what a task has printed in its latest run."""
        return await self._one(requests.AskTaskOutput(job, number, offsets), JobOutput)

    async def retry(self, job: JobId) -> str:
        """Queue the failed and cancelled tasks of a list again; answers a sentence."""
        return (await self._one(requests.Retry(job), requests.Text)).text

    # -- moves

    async def plan(self, job: JobId, choice: MoveChoice = NO_CHOICE) -> MovePlan:
        """Where the job could go and what would happen; touches nothing."""
        return await self._one(requests.AskPlan(job, choice), MovePlan)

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
    ) -> MoveResult:
        """Move a job to a node (name, number or "home") and wait for the end, good or bad.

        `tcp`: what open connections do this time, "refuse" or "close"; "": as the job was started.  `files`: where it
        finds its files there; None: as it was started.  `pace`: how its memory travels;
        `lazy`: it follows after the job runs again, None: as it was started.  `park`: where it holds file locks, home
        has its images on disk while no copy of it lives.  `allow_unknown`: it may hold what omview does not know.
        """
        return await self._one(requests.Migrate(job, to, tcp, files, pace, lazy, park, allow_unknown), MoveResult)

    async def move_part(
        self, job: JobId, pid: int, to: str, files: Files | None = None, allow_unknown: bool = False
    ) -> MoveResult:
        """Move one process of a job, with all below it; its deputy keeps its PID there.

        `pid`: its number as the job itself sees it, or on the node that runs the job.
        """
        return await self._one(requests.MovePart(job, pid, to, files, allow_unknown), MoveResult)

    async def plan_part(self, job: JobId, pid: int) -> MovePlan:
        """What `move_part` would do; touches nothing."""
        return await self._one(requests.AskPart(job, pid), MovePlan)

    async def cancel_move(self, job: JobId) -> str:
        """Take the open move of a job back; answers a sentence.  Raises `Refused` where it is too late."""
        return (await self._one(requests.CancelMove(job), requests.Text)).text

    async def resolve(self, job: JobId, choice: str, node: str = "") -> str:
        """A person's choice about a job in doubt ("rerun", "salvage", "drop"), or "off" with a node that is off or was
        rebooted; answers a sentence."""
        return (await self._one(requests.Resolve(job, choice, node), requests.Text)).text

    async def carry(self, job: JobId, word: str, said: str = "") -> str:
        """A word to the stopped copy on this very node: "void", "voided" or "drop"; answers a sentence."""
        return (await self._one(requests.Carry(job, word, said), requests.Text)).text

    def stopped(self) -> AsyncIterator[StoppedView]:
        """The stopped copies of this node, then those of all others, as they answer."""
        return self._items(requests.AskStopped(), StoppedView)

    async def adopt(
        self, pid: int, to: str, files: Files | None = None, container: bool = False, allow_unknown: bool = False
    ) -> MoveResult:
        """Make a process of this machine a job, with a deputy in its place, and move it to a node (or "home")."""
        return await self._one(requests.Adopt(pid, to, files, container, allow_unknown), MoveResult)

    async def plan_process(self, pid: int, container: bool = False) -> MovePlan:
        """The same for a process of this machine: that of its job, or what adopting it would do.

        `container`: members of a container may be meant.
        """
        return await self._one(requests.AskProcess(pid, container), MovePlan)

    async def moves_of(self, program: str) -> requests.MovesCounted:
        """How often jobs with this program have moved in the cluster, and failed to."""
        return await self._one(requests.AskMovesOf(program), requests.MovesCounted)

    async def rebalance(self) -> RebalanceView:
        """All moves that would help the cluster now, with before and after; touches nothing."""
        return await self._one(requests.AskRebalance(), RebalanceView)

    async def decisions(self, everybody: bool = True, *, job: str = "", age_s: float = 0.0) -> requests.Decisions:
        """What the balancers decided until `age_s` ago, newest first; with `job`, a name or id, only about that."""
        return await self._one(requests.AskDecisions(everybody, job, age_s), requests.Decisions)

    # -- processes

    async def inside(self, key: ProcKey) -> tuple[ProcSection, ...]:
        """What a process has: place, files, sockets, threads, limits, environment; for whom may look into it."""
        return (await self._one(requests.AskInside(key), requests.Inside)).sections

    async def signal_process(self, key: ProcKey, signum: int) -> None:
        """Send a signal to any process on any node, as the calling user."""
        await self._done(requests.SignalProcess(key, signum))

    async def renice(self, key: ProcKey, nice: int) -> None:
        """Set the niceness (-20 to 19) of any process on any node, as the calling user."""
        await self._done(requests.Renice(key, nice))

    async def adoptable(self, key: ProcKey) -> tuple[Check, ...]:
        """What speaks against adopting a process of this machine; no other node is asked."""
        return (await self._one(requests.AskAdoptable(key), MovePlan)).checks

    async def output(self, job: JobId, offsets: tuple[int, int, int] = (0, 0, 0), last_bytes: int = 65536) -> JobOutput:
        """The next piece of what a job of any home printed, at most `last_bytes` before the end of each stream."""
        return await self._one(requests.AskOutput(job, offsets, last_bytes), JobOutput)

    async def criu_log(self, job: JobId) -> str:
        """What CRIU said where a move of this job failed."""
        return (await self._one(requests.AskCriuLog(job), requests.Text)).text

    # -- members and keys

    async def invite(self, look: bool = False) -> str:
        """A token that admits one more node; with `look` it may see figures only."""
        return (await self._one(requests.Invite(look), requests.Text)).text

    async def revoke_invitations(self) -> str:
        """End all open invitations of this node; answers a sentence."""
        return (await self._one(requests.RevokeInvitations(), requests.Text)).text

    async def join(self, token: str) -> str:
        """Join the cluster of a token; answers a sentence."""
        return (await self._one(requests.Join(token), requests.Text)).text

    async def admit_key(self, key: str, look: bool = False) -> tuple[bytes, NodeId, tuple[str, ...]]:
        """Admit the machine with this public key; what it needs to know: roster, who we are and where."""
        answer = await self._one(requests.AdmitKey(key, look), requests.Admitted)
        return answer.bundle, answer.inviter, answer.addresses

    async def take_seat(self, bundle: bytes, inviter: str, addresses: tuple[str, ...], again: bool = False) -> str:
        """Become a member by what another machine's `admit_key` gave; answers a sentence."""
        return (await self._one(requests.TakeSeat(bundle, NodeId(inviter), addresses, again), requests.Text)).text

    async def forget_node(self, node: str, with_invited: bool = False) -> str:
        """Remove a node from the cluster, or all that it brought as well; answers a sentence."""
        return (await self._one(requests.Forget(node, with_invited), requests.Text)).text

    async def leave(self, anyway: bool = False) -> str:
        """Leave the cluster; answers a sentence, then the engine starts anew and this connection ends."""
        return (await self._one(requests.Leave(anyway), requests.Text)).text

    async def keys(self) -> KeysView:
        """Who this node is and who may change the membership."""
        return await self._one(requests.AskKeys(), KeysView)

    async def fingerprint(self, node: str) -> str:
        """The fingerprint of a member's present key; "" from an engine that is too old to tell."""
        return (await self._one(requests.AskKeys(node), KeysView)).member

    async def security(self) -> SecurityView:
        """What the engine lets others do, where it listens, and what it refused."""
        return await self._one(requests.AskSecurity(), SecurityView)

    async def rotate_key(self, node: bool = False) -> str:
        """Replace the cluster key, or this node's own; answers a sentence."""
        return (await self._one(requests.RotateKey(node), requests.Text)).text

    async def accept_key(self, fingerprint: str) -> str:
        """Decide between two rival new cluster keys; answers a sentence."""
        return (await self._one(requests.AcceptKey(fingerprint), requests.Text)).text

    async def export_key(self, passphrase: str) -> bytes:
        """The cluster key, sealed with a passphrase."""
        return (await self._one(requests.ExportKey(passphrase), requests.Sealed)).data

    async def import_key(self, data: bytes, passphrase: str) -> str:
        """Become a keyholder by a backup; answers a sentence."""
        return (await self._one(requests.ImportKey(data, passphrase), requests.Text)).text

    async def share_key(self, node: str) -> str:
        """Make another node a keyholder; answers a sentence."""
        return (await self._one(requests.ShareKey(node), requests.Text)).text

    # -- how it is asked

    async def close(self) -> None:
        """Hang up; the engine and the jobs go on."""

    def _items(self, request: object, kind: type[T]) -> AsyncIterator[T]:
        """What the engine answers, as far as it is of this kind."""
        raise NotImplementedError

    async def _one(self, request: object, kind: type[T]) -> T:
        answer: T | None = None
        async for item in self._items(request, kind):
            answer = item
        if answer is None:
            raise ProtocolError("The engine did not answer the question.", "Is it of another version?")
        return answer

    async def _done(self, request: object) -> None:
        async for _ in self._items(request, object):
            pass
