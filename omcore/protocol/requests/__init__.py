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
    MatrixView,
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


class Row(msgspec.Struct, frozen=True):
    """A request type with its wire number and who may send it; `looks` allows it under `omview --look`."""

    number: int
    kind: type
    who: Who
    looks: bool = False


ANYBODY, OWNER, KERNEL, ROOT = Who.ANYBODY, Who.OWNER, Who.KERNEL, Who.ROOT

TABLE = (
    # monitoring
    Row(2, views.Follow, ANYBODY, looks=True),
    Row(4, views.AskHistory, ANYBODY, looks=True),
    Row(93, views.AskPast, ANYBODY, looks=True),
    Row(99, views.AskThen, ANYBODY, looks=True),
    Row(90, views.AskSessions, ANYBODY, looks=True),
    Row(92, views.TellTerminal, KERNEL),
    Row(97, views.AskHardware, ANYBODY, looks=True),
    Row(88, views.AskAlerts, ANYBODY, looks=True),
    # processes
    Row(3, processes.FollowProcesses, ANYBODY, looks=True),
    Row(95, processes.AskInside, KERNEL),  # environments hold more than figures
    Row(10, processes.SignalProcess, KERNEL),
    Row(110, processes.Renice, KERNEL),
    Row(111, processes.AskOutput, OWNER, looks=True),
    Row(113, processes.AskAdoptable, KERNEL, looks=True),
    Row(114, processes.AskProcessAt, KERNEL, looks=True),
    Row(115, processes.AdoptAt, KERNEL),
    # nodes
    Row(80, nodes.SetNode, ROOT),
    Row(81, nodes.Drain, ROOT),
    Row(39, nodes.AskMatrix, ANYBODY, looks=True),
    Row(83, nodes.AskBest, ANYBODY, looks=True),
    Row(36, nodes.AskBoards, ANYBODY, looks=True),
    Row(37, nodes.AskNet, ANYBODY, looks=True),
    Row(170, nodes.AskLocal, ANYBODY, looks=True),
    Row(172, nodes.AskMap, ANYBODY, looks=True),
    Row(174, nodes.SetMap, ROOT),
    Row(175, nodes.AskMovesOf, ANYBODY, looks=True),
    Row(17, nodes.Stop, ROOT),
    # jobs
    Row(11, jobs.Run, ANYBODY),
    Row(85, jobs.SetJob, OWNER),
    Row(8, jobs.Lock, OWNER),
    Row(9, jobs.Signal, OWNER),
    # moves
    Row(6, moves.AskPlan, OWNER, looks=True),
    Row(38, moves.AskProcess, KERNEL, looks=True),
    Row(7, moves.Migrate, OWNER),
    Row(130, moves.Adopt, KERNEL),
    Row(131, moves.MovePart, OWNER),
    Row(132, moves.AskPart, OWNER, looks=True),
    Row(72, moves.CancelMove, OWNER),
    Row(70, moves.Resolve, OWNER),
    Row(71, moves.Carry, OWNER),
    Row(73, moves.AskStopped, ANYBODY, looks=True),
    Row(101, moves.AskCriuLog, OWNER, looks=True),
    Row(86, moves.AskRebalance, ANYBODY, looks=True),
    Row(78, moves.AskDecisions, ANYBODY, looks=True),
    # checkpoints
    Row(180, checkpoints.Checkpoint, OWNER),
    Row(181, checkpoints.ListCheckpoints, ANYBODY, looks=True),
    Row(182, checkpoints.Restore, OWNER),
    # saved jobs
    Row(185, saved.Save, OWNER),
    Row(186, saved.InspectSaved, KERNEL),
    Row(187, saved.ResumeFile, KERNEL),
    Row(188, saved.Suspend, OWNER),
    Row(189, saved.Resume, OWNER),
    # lists of tasks
    Row(191, queue.SubmitList, ANYBODY),
    Row(192, queue.AskTasks, OWNER, looks=True),
    Row(193, queue.AskTaskOutput, OWNER, looks=True),
    Row(194, queue.Retry, OWNER),
    Row(197, queue.RetryTask, OWNER),
    Row(198, queue.CancelTask, OWNER),
    Row(199, queue.CorrectTasks, OWNER),
    Row(200, queue.AskResults, ANYBODY, looks=True),
    # terminals
    Row(12, terminal.Attach, OWNER),
    Row(13, terminal.AskLogs, OWNER, looks=True),
    Row(141, terminal.ServeDescriptors, OWNER),
    # members and keys
    Row(14, members.Invite, ROOT),
    Row(64, members.RevokeInvitations, ROOT),
    Row(15, members.Join, ROOT),
    Row(61, members.AdmitKey, ROOT),
    Row(63, members.TakeSeat, ROOT),
    Row(16, members.Forget, ROOT),
    Row(50, members.Leave, ROOT),
    Row(51, members.AskKeys, ANYBODY, looks=True),
    Row(57, members.AskSecurity, ANYBODY, looks=True),
    Row(53, members.ExportKey, ROOT),
    Row(55, members.ImportKey, ROOT),
    Row(56, members.ShareKey, ROOT),
    Row(59, members.RotateKey, ROOT),
    Row(60, members.AcceptKey, ROOT),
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
    196: queue.Waiting,
    201: queue.Results,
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
}
"""Replies and follow-up frames, by kind byte."""

ROWS = {row.kind: row for row in TABLE}
CONTROL = Codec({**ITEMS, **{row.number: row.kind for row in TABLE}}, MAX_CONTROL_BYTES)
LOOKING = frozenset(row.kind for row in TABLE if row.looks)
"""The read-only requests, which `omview --look` may send."""
FOLLOWING = frozenset((calls.Cancel, terminal.Consumed))
"""The follow-up frames that `omview --look` may send for an accepted request."""


def who_may(kind: type) -> Who:
    """Return who may send this request to the system engine; unknown types require root."""
    row = ROWS.get(kind)
    return row.who if row is not None else Who.ROOT
