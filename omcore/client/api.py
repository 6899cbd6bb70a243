"""The engine's API: one method for each request, independent of the transport."""

from __future__ import annotations

from collections.abc import AsyncIterator, Set

from omcore.client.waiting import watch
from omcore.errors import ProtocolError
from omcore.protocol import requests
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
    Life,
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
    replace,
)
from omcore.types.batches import BatchRow
from omcore.types.losses import Accepted
from omcore.types.queue import MOST_ASKED, MOST_RESULT_WORDS, MOST_TASKS, NewRequest


class Client:
    """The requests that an engine accepts.  Every call may raise `OmError` with a message and a hint."""

    # -- monitoring

    def snapshots(self) -> AsyncIterator[ClusterView]:
        """Yield a view of the cluster at once, then every second and after changes, at least 0.1 s apart."""
        return self._items(requests.Follow(), ClusterView)

    async def snapshot(self) -> ClusterView:
        """Return one view of the cluster."""
        return await self._one(requests.Follow(once=True), ClusterView)

    def processes(self, nodes: tuple[int, ...] = (), once: bool = False) -> AsyncIterator[ProcDelta]:
        """Follow the process lists of these node numbers (none named: all), once a second, as differences.

        `once` ends after one full list of each.
        """
        return self._items(requests.FollowProcesses(nodes, once), ProcDelta)

    async def history(self) -> tuple[Series, ...]:
        """Return the load of every node over the last ten minutes, as this engine received it."""
        return (await self._one(requests.AskHistory(), requests.Histories)).series

    async def past(self, span_s: float, columns: int, age_s: float = 0.0, figures: bool = False) -> PastView:
        """Return the cluster's recorded metrics and events over `span_s` seconds, divided into `columns` steps."""
        return await self._one(requests.AskPast(span_s, columns, age_s, figures), PastView)

    async def then(self, nodes: tuple[int, ...], age_s: float, span_s: float) -> requests.ThenSeen:
        """Return the busiest programs on these nodes during the `span_s` seconds that ended `age_s` ago."""
        return await self._one(requests.AskThen(nodes, age_s, span_s), requests.ThenSeen)

    def boards(self, everybody: bool = False) -> AsyncIterator[BoardView]:
        """Yield this node's load board; with `everybody` also each other node's, with `error` set if it is silent."""
        return self._items(requests.AskBoards(everybody), BoardView)

    async def net(self) -> NetView:
        """Return traffic counters, connection state and dropped messages for each member."""
        return await self._one(requests.AskNet(), NetView)

    async def ways(self) -> tuple[Check, ...]:
        """Test whether other nodes can reach this node's ports; return one result for each node asked."""
        return (await self._one(requests.AskNet(ways=True), NetView)).ways

    async def sessions(self, node: int = 0) -> requests.SessionsSeen:
        """Return login sessions and recent logins and logouts, of all nodes or only of `node`."""
        return await self._one(requests.AskSessions(node), requests.SessionsSeen)

    async def tell(self, key: ProcKey, text: str) -> str:
        """Write a line to the terminal of a session (its first process); return a message."""
        return (await self._one(requests.TellTerminal(key, text), requests.Text)).text

    async def hardware(self, node: int) -> HardwareView:
        """Return a node's per-core usage, swap, disk I/O and temperature."""
        return await self._one(requests.AskHardware(node), HardwareView)

    async def alerts(self, rule: str = "") -> tuple[RuleView, ...]:
        """Return the alert rules and their matches; with `rule`, evaluate only that rule and take no action."""
        return (await self._one(requests.AskAlerts(rule), requests.Alerts)).rules

    # -- nodes

    async def set_node(self, node: str, words: tuple[str, ...]) -> str:
        """Change a node's settings (arguments of `omview node`); return a message that lists the current ones."""
        return (await self._one(requests.SetNode(node, words), requests.Text)).text

    def drain_node(
        self, node: str, what: str, deadline_s: float = 0.0, *, accept: Accepted = ()
    ) -> AsyncIterator[DrainView]:
        """Empty a node ("drain"), send its guests away ("expel"), bring its own jobs home ("bring"), both ("isolate"),
        or undo that ("undrain", "rejoin"), and follow it until it is over; "plan" and "look" only report.

        A job with a loss stays, unless `accept` has it, as for `migrate`.
        """
        return self._items(requests.Drain(node, what, deadline_s, accept), DrainView)

    async def matrix(self, nodes: tuple[int, ...] = ()) -> MatrixView:
        """Return which pairs of these nodes (default: all) are compatible enough for jobs to move between them."""
        return await self._one(requests.AskMatrix(nodes), MatrixView)

    async def best(self, mem_bytes: int = 0, count: int = 1) -> tuple[Place, ...]:
        """Return the best nodes to start a job that needs `mem_bytes` of memory, best first."""
        return (await self._one(requests.AskBest(mem_bytes, count), requests.Places)).places

    async def local(self, jobs: bool = False) -> requests.Local:
        """Return the nodes and this node's move costs at once; with `jobs` also the jobs and their local PIDs."""
        return await self._one(requests.AskLocal(jobs), requests.Local)

    async def node_map(self) -> requests.NodeMap:
        """Return the openmosix.map that the engine uses."""
        return await self._one(requests.AskMap(), requests.NodeMap)

    async def set_map(self, source: str, text: str) -> None:
        """Have the engine use another openmosix.map until it ends; `source` names it in messages."""
        await self._done(requests.SetMap(requests.NodeMap(source, text)))

    async def stop_engine(self) -> None:
        """Stop the engine; jobs keep running under their shims until an engine starts again."""
        await self._done(requests.Stop())

    # -- jobs

    async def start(self, spec: RunSpec) -> requests.Attached:
        """Start a detached job (`spec.detach`); return once it runs or is queued (`spec.queue`)."""
        return await self._one(requests.Run(spec), requests.Attached)

    async def checkpoint(self, job: JobId) -> str:
        """Checkpoint a job that was started with `checkpoints`; return a message once the checkpoint is stored."""
        return (await self._one(requests.Checkpoint(job), requests.Text)).text

    async def checkpoints(self, here: bool = False) -> tuple[CheckpointView, ...]:
        """Return the checkpoints on all responding nodes, or only those `here`, newest first."""
        return (await self._one(requests.ListCheckpoints(here), requests.Checkpoints)).found

    async def restore(self, wish: requests.Restore) -> RestorePlan:
        """Restore a lost job from a checkpoint and wait until it runs.  `wish.dry` only reports the cost."""
        return await self._one(wish, RestorePlan)

    async def save(self, wish: requests.Save) -> SavedView:
        """Save a job whose home is this node to a file; return once the file is on disk."""
        return await self._one(wish, SavedView)

    async def inspect_saved(self, path: str) -> SavedView:
        """Return what the file of a saved job holds."""
        return await self._one(requests.InspectSaved(path), SavedView)

    async def resume_file(self, wish: requests.ResumeFile) -> SavedView:
        """Resume a saved job and wait until it runs.  `wish.dry` only reports whether that is possible."""
        return await self._one(wish, SavedView)

    async def suspend(self, wish: requests.Suspend) -> str:
        """Write a job to the disk of its home and free its memory; return a message."""
        return (await self._one(wish, requests.Text)).text

    async def resume(self, wish: requests.Resume) -> str:
        """Resume a suspended job; return a message when it runs."""
        return (await self._one(wish, requests.Text)).text

    async def set_job(self, job: JobId, words: tuple[str, ...]) -> str:
        """Change a job's settings (arguments of `omview job`); return a message that lists the current ones."""
        return (await self._one(requests.SetJob(job, words), requests.Text)).text

    async def lock(self, job: JobId, locked: bool) -> None:
        """Lock a job so that it cannot move, or unlock it."""
        await self._done(requests.Lock(job, locked))

    async def signal(self, job: JobId, signum: int) -> None:
        """Send a signal to a job, wherever it runs."""
        await self.send_signal(job, signum)

    async def send_signal(self, job: JobId, signum: int) -> str:
        """Send a signal to a job's whole foreground tree, wherever it runs; applied exactly once.

        Returns "", or a message if the job's node has not acknowledged it; it is then queued until the node responds.
        """
        waits = ""
        async for said in self._items(requests.Signal(job, signum), requests.Text):
            waits = said.text
        return waits

    def watch(self, *jobs: JobId) -> AsyncIterator[dict[JobId, JobView]]:
        """Follow these jobs or lists until all have ended, or are lost for good."""
        return watch(self.view_with, jobs)

    async def about(self, *words: str) -> ClusterView:
        """Return a view of only those jobs of this node that have these names or whole ids.

        Its cost does not grow with the number of other jobs.  It has no moves and no events.
        """
        return await self._about(words, 0.0)

    async def _about(self, words: tuple[str, ...], hold_s: float) -> ClusterView:
        starts = range(0, len(words) or 1, MOST_ASKED)
        pages = [requests.AskAbout(words[at : at + MOST_ASKED], 0.0 if at else hold_s) for at in starts]
        views = [await self._one(page, ClusterView) for page in pages]
        return replace(views[-1], jobs=tuple({job.id: job for view in views for job in view.jobs}.values()))

    async def view_with(self, jobs: Set[JobId], hold_s: float = 0.0) -> ClusterView:
        """Return a view that has these jobs, if anybody knows them.  It may lack all others.

        With `hold_s`, of 2 at most, the engine first waits that long for all of them to end.
        """
        ours = await self._about(tuple(jobs), hold_s)
        if not jobs - {job.id for job in ours.jobs}:
            return ours
        view = await self.snapshot()
        view = replace(view, jobs=tuple({job.id: job for job in (*(ours.jobs if ours else ()), *view.jobs)}.values()))
        missing = jobs - {job.id for job in view.jobs}
        return await self.with_results(view, *missing) if missing else view

    async def wait(self, job: JobId) -> JobView:
        """Wait until a job or list has ended, and return its final state."""
        async for found in self.watch(job):
            last = found[job]
        return last

    async def life(self, job: JobId) -> Life:
        """Return the CPU time and the memory of a job from its start on, with its moves."""
        return await self._one(requests.AskLife(job), Life)

    # -- lists of tasks; `SocketClient.submit` makes one

    async def tasks(self, job: JobId, state: TaskState | None = None, after: int = 0) -> AsyncIterator[TaskView]:
        """Yield the tasks of a list in order, starting after task number `after`."""
        while page := (await self._one(requests.AskTasks(job, after, state), requests.Tasks)).found:
            for task in page:
                yield task
            after = page[-1].number

    async def tasks_with_output(
        self, job: JobId, state: TaskState | None = None
    ) -> AsyncIterator[tuple[TaskView, JobOutput | None]]:
        """As `tasks`, each with all that it has printed.  With None, it runs or has printed much: see `task_output`."""
        after = 0
        while (page := await self._one(requests.AskTasks(job, after, state, with_output=True), requests.Tasks)).found:
            for task in page.found:
                yield task, page.outputs.get(task.number)
            after = page.found[-1].number

    async def task_output(
        self, job: JobId, number: int, offsets: tuple[int, int, int] = (0, 0, 0), last_bytes: int = 0
    ) -> JobOutput:
        """Return the next piece of what a task has printed in its latest run, or of its `last_bytes` only."""
        return await self._one(requests.AskTaskOutput(job, number, offsets, last_bytes), JobOutput)

    async def retry(
        self, job: JobId, number: int | None = None, *, cores: int = 0, mem_bytes: int = 0, time_s: float = 0.0
    ) -> str:
        """Queue the failed and cancelled tasks of a list again, or one of them; return a message.

        `cores`, `mem_bytes` and `time_s` replace what each task of the list asks for that starts from now on.
        """
        ask = NewRequest(cores, mem_bytes, time_s) if cores or mem_bytes or time_s else None
        request = requests.Retry(job, ask) if number is None else requests.RetryTask(job, number, ask)
        return (await self._one(request, requests.Text)).text

    async def cancel_task(self, job: JobId, number: int, signum: int = 15) -> None:
        """Cancel one task of a list.  If it runs, it gets the signal."""
        await self._done(requests.CancelTask(job, number, signum))

    async def source(self, job: JobId) -> str:
        """Return the file from which a list was read, or ""."""
        return (await self._one(requests.AskTasks(job, MOST_TASKS), requests.Tasks)).source

    async def correct(self, job: JobId, commands: dict[int, str]) -> None:
        """Replace the commands of the tasks with these numbers, unless they run or are done.  Only at their home."""
        await self._done(requests.CorrectTasks(job, commands))

    async def with_results(self, view: ClusterView, *words: str) -> ClusterView:
        """Add to a view the older ended queued jobs with these names or ids; without words, all of this node."""
        found: dict[JobId, JobView] = {}
        for at in range(0, len(words) or 1, MOST_RESULT_WORDS):
            async for page in self._items(requests.AskResults(words[at : at + MOST_RESULT_WORDS]), requests.Results):
                found |= {job.id: job for job in page.found}
        older = map(found.__getitem__, found.keys() - {job.id for job in view.jobs})
        view = replace(view, jobs=(*sorted(older, key=lambda job: job.ended_at), *view.jobs))
        return view if words else await self.with_waiting(view)

    async def with_waiting(self, view: ClusterView) -> ClusterView:
        """Add to a view the waiting jobs of this node that it counts as `unlisted`."""
        if not view.unlisted:
            return view
        found = {job.id: job for job in view.jobs}
        async for page in self._items(requests.AskWaiting(), requests.Results):
            found.update((job.id, job) for job in page.found)
        return replace(view, jobs=tuple(found.values()), unlisted=0)

    # -- batch jobs

    async def submit_batch(self, request: requests.SubmitBatch) -> requests.Submitted:
        """Queue a batch job or an array; return its number when it is on the disk."""
        return await self._one(request, requests.Submitted)

    async def batches(self, request: requests.AskBatches) -> AsyncIterator[BatchRow]:
        """Yield the user's batch jobs at this node, and the tasks of arrays."""
        async for page in self._items(request, requests.Batches):
            for row in page.rows:
                yield row

    async def steer_batch(self, request: requests.SteerBatch) -> None:
        """Cancel, requeue or signal a batch job, or one task of an array."""
        await self._done(request)

    # -- moves

    async def plan(self, job: JobId, choice: MoveChoice = NO_CHOICE) -> MovePlan:
        """Return where a job could move and what would happen, without changing anything."""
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
        *,
        accept: Accepted = (),
    ) -> MoveResult:
        """Move a job to a node (name, number or "home") and wait until the move succeeds or fails.

        `tcp`: "refuse" or "close" open connections.  `files`: where the job finds its files.  `lazy`: the shortest
        safe freeze.  These three default to the job's start options.  `pace`: how memory is transferred.  `park`:
        if the job holds file locks, store its images on the home node's disk while no copy of it exists.
        `allow_unknown`: accept resources that omview does not recognize.  `accept`: the codes of the losses that
        may occur, or `("*",)` for any.  Another loss raises an error with the code "loss".
        """
        order = requests.Migrate(
            job, to, tcp=tcp, files=files, pace=pace, lazy=lazy, park=park, allow_unknown=allow_unknown, accept=accept
        )
        return await self._one(order, MoveResult)

    async def move_part(
        self,
        job: JobId,
        pid: int,
        to: str,
        files: Files | None = None,
        allow_unknown: bool = False,
        *,
        accept: Accepted = (),
    ) -> MoveResult:
        """Move one process of a job with its descendants; a deputy keeps its PID in the job.

        `pid`: its number as the job itself sees it, or on the node that runs the job.
        """
        return await self._one(requests.MovePart(job, pid, to, files, allow_unknown, accept), MoveResult)

    async def plan_part(self, job: JobId, pid: int) -> MovePlan:
        """Return where one process could move apart from its job, and the obstacles; changes nothing."""
        return await self._one(requests.AskPart(job, pid), MovePlan)

    async def cancel_move(self, job: JobId) -> str:
        """Cancel a job's move in progress; return a message.  Raises `Refused` if it is too late."""
        return (await self._one(requests.CancelMove(job), requests.Text)).text

    async def resolve(self, job: JobId, choice: str, node: str = "") -> str:
        """Resolve a job in doubt and return a message.

        `choice` is "rerun", "salvage", "drop", or "off" to confirm that `node` is powered off or was rebooted.
        """
        return (await self._one(requests.Resolve(job, choice, node), requests.Text)).text

    async def carry(self, job: JobId, word: str, said: str = "") -> str:
        """Resolve a job in doubt by acting on its frozen copy on this node; return a message.

        `word` "void" gives up the destination's copy and returns a confirmation code; "voided", with that code in
        `said`, resumes the job on the source; "drop" deletes the copy.
        """
        return (await self._one(requests.Carry(job, word, said), requests.Text)).text

    def stopped(self) -> AsyncIterator[StoppedView]:
        """Yield the frozen copies of jobs that await a decision: this node's, then each other node's as it replies."""
        return self._items(requests.AskStopped(), StoppedView)

    async def adopt(
        self,
        pid: int,
        to: str,
        files: Files | None = None,
        container: bool = False,
        allow_unknown: bool = False,
        *,
        accept: Accepted = (),
    ) -> MoveResult:
        """Make a process of this machine a job, with a deputy in its place, and move it to a node (or "home")."""
        return await self._one(requests.Adopt(pid, to, files, container, allow_unknown, accept), MoveResult)

    async def plan_process(self, pid: int, container: bool = False) -> MovePlan:
        """Return the move plan for a local process: its job's plan, or what adopting it would do.

        `container`: allow processes inside a container.
        """
        return await self._one(requests.AskProcess(pid, container), MovePlan)

    async def adopt_at(
        self,
        key: ProcKey,
        to: str,
        files: Files | None = None,
        container: bool = False,
        allow_unknown: bool = False,
        *,
        accept: Accepted = (),
    ) -> MoveResult:
        """As `adopt`, for a process of any node.  That node becomes the job's home."""
        return await self._one(requests.AdoptAt(key, to, accept, files, container, allow_unknown), MoveResult)

    async def plan_process_at(self, key: ProcKey, container: bool = False) -> MovePlan:
        """As `plan_process`, for a process of any node."""
        return await self._one(requests.AskProcessAt(key, container), MovePlan)

    async def moves_of(self, program: str) -> requests.MovesCounted:
        """Count the successful and failed moves of jobs that run this program, across the cluster."""
        return await self._one(requests.AskMovesOf(program), requests.MovesCounted)

    async def rebalance(self) -> RebalanceView:
        """Return the moves that would improve the balance, with loads before and after; changes nothing."""
        return await self._one(requests.AskRebalance(), RebalanceView)

    async def decisions(self, everybody: bool = True, *, job: str = "", age_s: float = 0.0) -> requests.Decisions:
        """Return balancer decisions at least `age_s` old, newest first; `job` filters by name or id."""
        return await self._one(requests.AskDecisions(everybody, job, age_s), requests.Decisions)

    # -- processes

    async def inside(self, key: ProcKey) -> tuple[ProcSection, ...]:
        """Return a process's location, files, sockets, threads, limits and environment, if the caller has access."""
        return (await self._one(requests.AskInside(key), requests.Inside)).sections

    async def signal_process(self, key: ProcKey, signum: int) -> None:
        """Send a signal to any process on any node, as the calling user."""
        await self._done(requests.SignalProcess(key, signum))

    async def renice(self, key: ProcKey, nice: int) -> None:
        """Set the niceness (-20 to 19) of any process on any node, as the calling user."""
        await self._done(requests.Renice(key, nice))

    async def adoptable(self, key: ProcKey) -> tuple[Check, ...]:
        """Return the obstacles to adopting a process of any node, without asking possible destinations."""
        return (await self._one(requests.AskAdoptable(key), MovePlan)).checks

    async def output(self, job: JobId, offsets: tuple[int, int, int] = (0, 0, 0), last_bytes: int = 65536) -> JobOutput:
        """Return the next piece of any job's output, starting at most `last_bytes` before the end of each stream."""
        return await self._one(requests.AskOutput(job, offsets, last_bytes), JobOutput)

    async def criu_log(self, job: JobId) -> str:
        """Return CRIU's log from each node on which a move of this job failed."""
        return (await self._one(requests.AskCriuLog(job), requests.Text)).text

    # -- members and keys

    async def invite(self, look: bool = False) -> str:
        """Create a token that admits one node; with `look` the node may only read metrics."""
        return (await self._one(requests.Invite(look), requests.Text)).text

    async def revoke_invitations(self) -> str:
        """End all open invitations of this node; return a message."""
        return (await self._one(requests.RevokeInvitations(), requests.Text)).text

    async def join(self, token: str) -> str:
        """Join the cluster of a token; return a message."""
        return (await self._one(requests.Join(token), requests.Text)).text

    async def admit_key(self, key: str, look: bool = False) -> tuple[bytes, NodeId, tuple[str, ...]]:
        """Admit the machine with this public key; return the roster bundle and this node's id and addresses."""
        answer = await self._one(requests.AdmitKey(key, look), requests.Admitted)
        return answer.bundle, answer.inviter, answer.addresses

    async def take_seat(self, bundle: bytes, inviter: str, addresses: tuple[str, ...], again: bool = False) -> str:
        """Join a cluster with the result of another machine's `admit_key`; return a message."""
        return (await self._one(requests.TakeSeat(bundle, NodeId(inviter), addresses, again), requests.Text)).text

    async def forget_node(self, node: str, with_invited: bool = False) -> str:
        """Remove a node from the cluster, optionally with the nodes that it invited; return a message."""
        return (await self._one(requests.Forget(node, with_invited), requests.Text)).text

    async def leave(self, anyway: bool = False) -> str:
        """Leave the cluster and return a message.  The engine then restarts, which closes this connection."""
        return (await self._one(requests.Leave(anyway), requests.Text)).text

    async def keys(self) -> KeysView:
        """Return the fingerprints of this node's key and of the cluster key, the keyholders, and roster counts."""
        return await self._one(requests.AskKeys(), KeysView)

    async def fingerprint(self, node: str) -> str:
        """Return the fingerprint of a member's present key."""
        return (await self._one(requests.AskKeys(node), KeysView)).member

    async def security(self) -> SecurityView:
        """Return what the engine lets others do, where it listens, and what it refused."""
        return await self._one(requests.AskSecurity(), SecurityView)

    async def rotate_key(self, node: bool = False) -> str:
        """Replace the cluster key, or this node's own; return a message."""
        return (await self._one(requests.RotateKey(node), requests.Text)).text

    async def accept_key(self, fingerprint: str) -> str:
        """Choose between two conflicting rotations of the cluster key by fingerprint; return a message."""
        return (await self._one(requests.AcceptKey(fingerprint), requests.Text)).text

    async def export_key(self, passphrase: str) -> bytes:
        """Return the cluster key, sealed with a passphrase."""
        return (await self._one(requests.ExportKey(passphrase), requests.Sealed)).data

    async def import_key(self, data: bytes, passphrase: str) -> str:
        """Become a keyholder by importing a key backup; return a message."""
        return (await self._one(requests.ImportKey(data, passphrase), requests.Text)).text

    async def share_key(self, node: str) -> str:
        """Make another node a keyholder; return a message."""
        return (await self._one(requests.ShareKey(node), requests.Text)).text

    # -- transport

    async def close(self) -> None:
        """Close the connection; the engine and its jobs keep running."""

    def _items[T](self, request: object, kind: type[T]) -> AsyncIterator[T]:
        """Send a request and yield the replies of type `kind`."""
        raise NotImplementedError

    async def _one[T](self, request: object, kind: type[T]) -> T:
        answer: T | None = None
        async for item in self._items(request, kind):
            answer = item
        if answer is None:
            raise ProtocolError("The engine did not answer the question.", "Is it of another version?")
        return answer

    async def _done(self, request: object) -> None:
        async for _ in self._items(request, object):
            pass
