"""The control socket protocol between the engine and a front end (the app, a command, or your own program).

Each frame is `u32 length | u32 request | kind byte | MessagePack`.  A front end numbers its requests; the engine
answers with any number of items under that number, then `Done` or `Failed`.  Frames for an attached terminal go both
ways under the number of the `Attach` or `Run` that opened it.

The table says whether a request is a question, which ends when its caller hangs up, or an order, which runs on until it
has an answer.  That is decided here rather than in each handler, so that no handler needs a shield against its caller.
"""
# ruff: noqa: F403

from __future__ import annotations

from enum import Enum

import msgspec

from omcore.protocol.codec import MAX_CONTROL_BYTES, Codec
from omcore.protocol.requests import (
    calls,
    checkpoints,
    jobs,
    members,
    moves,
    nodes,
    processes,
    queue,
    saved,
    terminal,
    views,
)
from omcore.protocol.requests.calls import *
from omcore.protocol.requests.checkpoints import *
from omcore.protocol.requests.jobs import *
from omcore.protocol.requests.members import *
from omcore.protocol.requests.moves import *
from omcore.protocol.requests.nodes import *
from omcore.protocol.requests.processes import *
from omcore.protocol.requests.queue import *
from omcore.protocol.requests.saved import *
from omcore.protocol.requests.terminal import *
from omcore.protocol.requests.views import *
from omcore.types import (
    BoardView,
    ClusterView,
    DrainView,
    HardwareView,
    JobOutput,
    KeysView,
    Life,
    MatrixView,
    MoveChoice,
    MovePlan,
    MoveResult,
    NetView,
    PastView,
    ProcDelta,
    RebalanceView,
    RestorePlan,
    SavedView,
    SecurityView,
    StoppedView,
)


class Who(Enum):
    """Who may send a request to the system engine.  A user's engine accepts every request, but only from that user."""

    ANYBODY = "anybody"  # it shows what everybody may see, or begins something of the caller's own
    OWNER = "owner"  # it is about a job: its owner and root, decided at the job's home
    KERNEL = "kernel"  # it is about a process: as the kernel would let the caller
    ROOT = "root"  # it changes what this node is


class Nature(Enum):
    """What becomes of a request whose caller hangs up, or cancels it."""

    QUESTION = "question"  # it only reads, or is a stream, and ends with its caller
    ORDER = "order"  # it changes something, and runs until its first answer; a terminal or progress after that ends


class RequestRow(msgspec.Struct, frozen=True):
    """A request type with its wire number and who may send it; `looks` allows it under `omview --look`.

    `new_work` marks what a front end does not ask of an engine of an older release, which would ignore new fields.
    """

    number: int
    kind: type
    who: Who
    nature: Nature | None = None  # a test demands it
    looks: bool = False
    new_work: bool = False


ANYBODY, OWNER, KERNEL, ROOT = Who.ANYBODY, Who.OWNER, Who.KERNEL, Who.ROOT
QUESTION, ORDER = Nature.QUESTION, Nature.ORDER

TABLE = (
    # monitoring
    RequestRow(2, views.Follow, ANYBODY, QUESTION, looks=True),
    RequestRow(4, views.AskHistory, ANYBODY, QUESTION, looks=True),
    RequestRow(93, views.AskPast, ANYBODY, QUESTION, looks=True),
    RequestRow(99, views.AskThen, ANYBODY, QUESTION, looks=True),
    RequestRow(90, views.AskSessions, ANYBODY, QUESTION, looks=True),
    RequestRow(92, views.TellTerminal, KERNEL, ORDER),
    RequestRow(97, views.AskHardware, ANYBODY, QUESTION, looks=True),
    RequestRow(88, views.AskAlerts, ANYBODY, QUESTION, looks=True),
    # processes
    RequestRow(3, processes.FollowProcesses, ANYBODY, QUESTION, looks=True),
    RequestRow(95, processes.AskInside, KERNEL, QUESTION),  # environments hold more than figures
    RequestRow(10, processes.SignalProcess, KERNEL, ORDER),
    RequestRow(110, processes.Renice, KERNEL, ORDER),
    RequestRow(111, processes.AskOutput, OWNER, QUESTION, looks=True),
    RequestRow(113, processes.AskAdoptable, KERNEL, QUESTION, looks=True),
    RequestRow(114, processes.AskProcessAt, KERNEL, QUESTION, looks=True),
    RequestRow(115, processes.AdoptAt, KERNEL, ORDER, new_work=True),
    # nodes
    RequestRow(80, nodes.SetNode, ROOT, ORDER),
    RequestRow(81, nodes.Drain, ROOT, ORDER),
    RequestRow(39, nodes.AskMatrix, ANYBODY, QUESTION, looks=True),
    RequestRow(83, nodes.AskBest, ANYBODY, QUESTION, looks=True),
    RequestRow(36, nodes.AskBoards, ANYBODY, QUESTION, looks=True),
    RequestRow(37, nodes.AskNet, ANYBODY, QUESTION, looks=True),
    RequestRow(170, nodes.AskLocal, ANYBODY, QUESTION, looks=True),
    RequestRow(172, nodes.AskMap, ANYBODY, QUESTION, looks=True),
    RequestRow(174, nodes.SetMap, ROOT, ORDER),
    RequestRow(175, nodes.AskMovesOf, ANYBODY, QUESTION, looks=True),
    RequestRow(17, nodes.Stop, ROOT, ORDER),
    # jobs
    RequestRow(11, jobs.Run, ANYBODY, ORDER, new_work=True),
    RequestRow(85, jobs.SetJob, OWNER, ORDER),
    RequestRow(8, jobs.Lock, OWNER, ORDER),
    RequestRow(9, jobs.Signal, OWNER, ORDER),
    # moves
    RequestRow(6, moves.AskPlan, OWNER, QUESTION, looks=True),
    RequestRow(38, moves.AskProcess, KERNEL, QUESTION, looks=True),
    RequestRow(7, moves.Migrate, OWNER, ORDER, new_work=True),
    RequestRow(130, moves.Adopt, KERNEL, ORDER, new_work=True),
    RequestRow(131, moves.MovePart, OWNER, ORDER, new_work=True),
    RequestRow(132, moves.AskPart, OWNER, QUESTION, looks=True),
    RequestRow(72, moves.CancelMove, OWNER, ORDER),
    RequestRow(70, moves.Resolve, OWNER, ORDER),
    RequestRow(71, moves.Carry, OWNER, ORDER),
    RequestRow(73, moves.AskStopped, ANYBODY, QUESTION, looks=True),
    RequestRow(101, moves.AskCriuLog, OWNER, QUESTION, looks=True),
    RequestRow(86, moves.AskRebalance, ANYBODY, QUESTION, looks=True),
    RequestRow(78, moves.AskDecisions, ANYBODY, QUESTION, looks=True),
    # checkpoints
    RequestRow(180, checkpoints.Checkpoint, OWNER, ORDER, new_work=True),
    RequestRow(181, checkpoints.ListCheckpoints, ANYBODY, QUESTION, looks=True),
    RequestRow(182, checkpoints.Restore, OWNER, ORDER, new_work=True),
    # saved jobs
    RequestRow(185, saved.Save, OWNER, ORDER, new_work=True),
    RequestRow(186, saved.InspectSaved, KERNEL, QUESTION),
    RequestRow(187, saved.ResumeFile, KERNEL, ORDER, new_work=True),
    RequestRow(188, saved.Suspend, OWNER, ORDER, new_work=True),
    RequestRow(189, saved.Resume, OWNER, ORDER, new_work=True),
    # lists of tasks
    RequestRow(191, queue.SubmitList, ANYBODY, ORDER, new_work=True),
    RequestRow(192, queue.AskTasks, OWNER, QUESTION, looks=True),
    RequestRow(240, jobs.AskLife, OWNER, QUESTION, looks=True),
    RequestRow(193, queue.AskTaskOutput, OWNER, QUESTION, looks=True),
    RequestRow(194, queue.Retry, OWNER, ORDER, new_work=True),
    RequestRow(197, queue.RetryTask, OWNER, ORDER, new_work=True),
    RequestRow(198, queue.CancelTask, OWNER, ORDER),
    RequestRow(199, queue.CorrectTasks, OWNER, ORDER),
    RequestRow(200, queue.AskResults, ANYBODY, QUESTION, looks=True),
    RequestRow(202, queue.SubmitBatch, ANYBODY, ORDER, new_work=True),
    RequestRow(204, queue.AskBatches, ANYBODY, QUESTION, looks=True),
    RequestRow(206, queue.SteerBatch, ANYBODY, ORDER),
    RequestRow(207, queue.AskAbout, ANYBODY, QUESTION, looks=True),
    RequestRow(208, queue.AskWaiting, ANYBODY, QUESTION, looks=True),
    RequestRow(209, queue.FollowList, OWNER, QUESTION),
    # terminals
    RequestRow(12, terminal.Attach, OWNER, QUESTION),
    RequestRow(13, terminal.AskLogs, OWNER, QUESTION, looks=True),
    RequestRow(141, terminal.ServeDescriptors, OWNER, QUESTION),
    # members and keys
    RequestRow(14, members.Invite, ROOT, ORDER),
    RequestRow(64, members.RevokeInvitations, ROOT, ORDER),
    RequestRow(15, members.Join, ROOT, ORDER),
    RequestRow(61, members.AdmitKey, ROOT, ORDER),
    RequestRow(63, members.TakeSeat, ROOT, ORDER),
    RequestRow(16, members.Forget, ROOT, ORDER),
    RequestRow(50, members.Leave, ROOT, ORDER),
    RequestRow(51, members.AskKeys, ANYBODY, QUESTION, looks=True),
    RequestRow(57, members.AskSecurity, ANYBODY, QUESTION, looks=True),
    RequestRow(53, members.ExportKey, ROOT, ORDER),
    RequestRow(55, members.ImportKey, ROOT, ORDER),
    RequestRow(56, members.ShareKey, ROOT, ORDER),
    RequestRow(59, members.RotateKey, ROOT, ORDER),
    RequestRow(60, members.AcceptKey, ROOT, ORDER),
)
"""All requests that the engine accepts; the number is the kind byte of the frame."""

ITEMS: dict[int, type] = {
    1: calls.Hello,
    30: calls.Text,
    31: calls.Done,
    32: calls.Failed,
    33: calls.Cancel,
    # answers
    5: views.Histories,
    40: ClusterView,
    41: ProcDelta,
    42: MovePlan,
    43: MoveResult,
    44: MatrixView,
    48: BoardView,
    49: NetView,
    52: KeysView,
    54: members.Sealed,
    58: SecurityView,
    62: members.Admitted,
    74: StoppedView,
    79: moves.Decisions,
    82: DrainView,
    84: nodes.Places,
    87: RebalanceView,
    89: views.Alerts,
    91: views.SessionsSeen,
    94: PastView,
    96: processes.Inside,
    98: HardwareView,
    100: views.ThenSeen,
    112: JobOutput,
    171: nodes.Local,
    173: nodes.NodeMap,
    176: nodes.MovesCounted,
    183: checkpoints.Checkpoints,
    184: RestorePlan,
    190: SavedView,
    195: queue.Tasks,
    241: Life,
    196: queue.Waiting,
    201: queue.Results,
    203: queue.Submitted,
    205: queue.Batches,
    210: queue.TaskRuns,
    211: queue.TaskOutput,
    212: queue.TaskRead,
    213: queue.TaskEnded,
    214: queue.ListState,
    # a terminal, both ways
    20: terminal.Attached,
    21: terminal.Output,
    22: terminal.Consumed,
    23: terminal.Input,
    24: terminal.InputState,
    25: terminal.Resize,
    26: terminal.SendSignal,
    27: terminal.Stopped,
    28: terminal.Notice,
    29: terminal.JobEnded,
    34: terminal.CloseOutput,
    35: terminal.Rewound,
    142: terminal.Piece,
    230: terminal.FirstEnded,
}
"""Replies and follow-up frames, by kind byte."""

ROWS = {row.kind: row for row in TABLE}
CONTROL = Codec({**ITEMS, **{row.number: row.kind for row in TABLE}}, MAX_CONTROL_BYTES)
LOOKING = frozenset(row.kind for row in TABLE if row.looks)
"""The read-only requests, which `omview --look` may send."""
NEW_WORK = frozenset(row.kind for row in TABLE if row.new_work)
ORDERS = frozenset(row.kind for row in TABLE if row.nature is ORDER)
"""The requests that outlive their caller."""
FOLLOWING = frozenset((calls.Cancel, terminal.Consumed))
"""The follow-up frames that `omview --look` may send for an accepted request."""


def chooses_files(request: object) -> bool:
    """Return whether a request about a move names a file policy, which makes it new work: releases know other ones."""
    choice = request.choice if isinstance(request, moves.AskPlan) else request
    return isinstance(choice, MoveChoice | moves.Migrate | moves.MovePart) and choice.files is not None


def who_may(kind: type) -> Who:
    """Return who may send this request to the system engine; unknown types require root."""
    row = ROWS.get(kind)
    return row.who if row is not None else Who.ROOT
