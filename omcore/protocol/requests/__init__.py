"""The control socket protocol between the engine and a front end (the app, a command, or your own program).

Each frame is `u32 length | u32 request | kind byte | MessagePack`.  A front end numbers its requests; the engine
answers with any number of items under that number, then `Done` or `Failed`.  Frames for an attached terminal go both
ways under the number of the `Attach` or `Run` that opened it.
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


class Row(msgspec.Struct, frozen=True):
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
    Row(2, views.Follow, ANYBODY, QUESTION, looks=True),
    Row(4, views.AskHistory, ANYBODY, QUESTION, looks=True),
    Row(93, views.AskPast, ANYBODY, QUESTION, looks=True),
    Row(99, views.AskThen, ANYBODY, QUESTION, looks=True),
    Row(90, views.AskSessions, ANYBODY, QUESTION, looks=True),
    Row(92, views.TellTerminal, KERNEL, ORDER),
    Row(97, views.AskHardware, ANYBODY, QUESTION, looks=True),
    Row(88, views.AskAlerts, ANYBODY, QUESTION, looks=True),
    # processes
    Row(3, processes.FollowProcesses, ANYBODY, QUESTION, looks=True),
    Row(95, processes.AskInside, KERNEL, QUESTION),  # environments hold more than figures
    Row(10, processes.SignalProcess, KERNEL, ORDER),
    Row(110, processes.Renice, KERNEL, ORDER),
    Row(111, processes.AskOutput, OWNER, QUESTION, looks=True),
    Row(113, processes.AskAdoptable, KERNEL, QUESTION, looks=True),
    Row(114, processes.AskProcessAt, KERNEL, QUESTION, looks=True),
    Row(115, processes.AdoptAt, KERNEL, ORDER, new_work=True),
    # nodes
    Row(80, nodes.SetNode, ROOT, ORDER),
    Row(81, nodes.Drain, ROOT, ORDER),
    Row(39, nodes.AskMatrix, ANYBODY, QUESTION, looks=True),
    Row(83, nodes.AskBest, ANYBODY, QUESTION, looks=True),
    Row(36, nodes.AskBoards, ANYBODY, QUESTION, looks=True),
    Row(37, nodes.AskNet, ANYBODY, QUESTION, looks=True),
    Row(170, nodes.AskLocal, ANYBODY, QUESTION, looks=True),
    Row(172, nodes.AskMap, ANYBODY, QUESTION, looks=True),
    Row(174, nodes.SetMap, ROOT, ORDER),
    Row(175, nodes.AskMovesOf, ANYBODY, QUESTION, looks=True),
    Row(17, nodes.Stop, ROOT, ORDER),
    # jobs
    Row(11, jobs.Run, ANYBODY, ORDER, new_work=True),
    Row(85, jobs.SetJob, OWNER, ORDER),
    Row(8, jobs.Lock, OWNER, ORDER),
    Row(9, jobs.Signal, OWNER, ORDER),
    # moves
    Row(6, moves.AskPlan, OWNER, QUESTION, looks=True),
    Row(38, moves.AskProcess, KERNEL, QUESTION, looks=True),
    Row(7, moves.Migrate, OWNER, ORDER, new_work=True),
    Row(130, moves.Adopt, KERNEL, ORDER, new_work=True),
    Row(131, moves.MovePart, OWNER, ORDER, new_work=True),
    Row(132, moves.AskPart, OWNER, QUESTION, looks=True),
    Row(72, moves.CancelMove, OWNER, ORDER),
    Row(70, moves.Resolve, OWNER, ORDER),
    Row(71, moves.Carry, OWNER, ORDER),
    Row(73, moves.AskStopped, ANYBODY, QUESTION, looks=True),
    Row(101, moves.AskCriuLog, OWNER, QUESTION, looks=True),
    Row(86, moves.AskRebalance, ANYBODY, QUESTION, looks=True),
    Row(78, moves.AskDecisions, ANYBODY, QUESTION, looks=True),
    # checkpoints
    Row(180, checkpoints.Checkpoint, OWNER, ORDER, new_work=True),
    Row(181, checkpoints.ListCheckpoints, ANYBODY, QUESTION, looks=True),
    Row(182, checkpoints.Restore, OWNER, ORDER, new_work=True),
    # saved jobs
    Row(185, saved.Save, OWNER, ORDER, new_work=True),
    Row(186, saved.InspectSaved, KERNEL, QUESTION),
    Row(187, saved.ResumeFile, KERNEL, ORDER, new_work=True),
    Row(188, saved.Suspend, OWNER, ORDER, new_work=True),
    Row(189, saved.Resume, OWNER, ORDER, new_work=True),
    # lists of tasks
    Row(191, queue.SubmitList, ANYBODY, ORDER, new_work=True),
    Row(192, queue.AskTasks, OWNER, QUESTION, looks=True),
    Row(240, jobs.AskLife, OWNER, QUESTION, looks=True),
    Row(193, queue.AskTaskOutput, OWNER, QUESTION, looks=True),
    Row(194, queue.Retry, OWNER, ORDER, new_work=True),
    Row(197, queue.RetryTask, OWNER, ORDER, new_work=True),
    Row(198, queue.CancelTask, OWNER, ORDER),
    Row(199, queue.CorrectTasks, OWNER, ORDER),
    Row(200, queue.AskResults, ANYBODY, QUESTION, looks=True),
    Row(202, queue.SubmitBatch, ANYBODY, ORDER, new_work=True),
    Row(204, queue.AskBatches, ANYBODY, QUESTION, looks=True),
    Row(206, queue.SteerBatch, ANYBODY, ORDER),
    Row(207, queue.AskAbout, ANYBODY, QUESTION, looks=True),
    Row(208, queue.AskWaiting, ANYBODY, QUESTION, looks=True),
    Row(209, queue.FollowList, OWNER, QUESTION),
    # terminals
    Row(12, terminal.Attach, OWNER, QUESTION),
    Row(13, terminal.AskLogs, OWNER, QUESTION, looks=True),
    Row(141, terminal.ServeDescriptors, OWNER, QUESTION),
    # members and keys
    Row(14, members.Invite, ROOT, ORDER),
    Row(64, members.RevokeInvitations, ROOT, ORDER),
    Row(15, members.Join, ROOT, ORDER),
    Row(61, members.AdmitKey, ROOT, ORDER),
    Row(63, members.TakeSeat, ROOT, ORDER),
    Row(16, members.Forget, ROOT, ORDER),
    Row(50, members.Leave, ROOT, ORDER),
    Row(51, members.AskKeys, ANYBODY, QUESTION, looks=True),
    Row(57, members.AskSecurity, ANYBODY, QUESTION, looks=True),
    Row(53, members.ExportKey, ROOT, ORDER),
    Row(55, members.ImportKey, ROOT, ORDER),
    Row(56, members.ShareKey, ROOT, ORDER),
    Row(59, members.RotateKey, ROOT, ORDER),
    Row(60, members.AcceptKey, ROOT, ORDER),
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
