"""The complete table of messages between nodes.  The transport identifies the sender; no message field does.

Loss is normal, so every message is repeated until answered (`Call`, the messages of a move) or superseded by the next
one (`Hello`, lists, acknowledgements).  A question travels inside a `Call` and is judged by its own row.
"""
# ruff: noqa: F403

from __future__ import annotations

from enum import Enum

import msgspec

from omcore.decisions.lease_rules import Promises
from omcore.handoff import messages as handoff
from omcore.protocol.codec import MAX_PEER_BYTES, Codec
from omcore.protocol.messages import (
    calls,
    checkpoints,
    disks,
    jobs,
    leases,
    members,
    moves,
    nodes,
    parts,
    processes,
    queue,
    terminal,
    views,
)
from omcore.protocol.messages.calls import *
from omcore.protocol.messages.checkpoints import *
from omcore.protocol.messages.disks import *
from omcore.protocol.messages.jobs import *
from omcore.protocol.messages.leases import *
from omcore.protocol.messages.members import *
from omcore.protocol.messages.moves import *
from omcore.protocol.messages.nodes import *
from omcore.protocol.messages.parts import *
from omcore.protocol.messages.processes import *
from omcore.protocol.messages.queue import *
from omcore.protocol.messages.terminal import *
from omcore.protocol.messages.views import *
from omcore.types import JobOutput, MovePlan, MoveResult


class Who(Enum):
    """The roster role that a member needs to send a message."""

    ALL = "all"  # including read-only members
    WORK = "work"


class Rate(Enum):
    """Rate limit per member: (burst, messages per second)."""

    TALK = (200.0, 50.0)
    ORDER = (20.0, 10.0)
    LIST = (4.0, 2.0)
    JOB = (4000.0, 2000.0)  # between the two ends of a job, whose windows bound it more closely


class Row(msgspec.Struct, frozen=True):
    """A message type with its wire number, required role and rate limit.

    `begins` marks orders and private questions, which a node refuses while its roster may be out of date.
    `new_work` marks the calls that lead to a start, a move, an adoption or a checkpoint.  They do not pass between
    releases: see `omcore.runtime.updates`.
    """

    number: int
    kind: type
    who: Who
    rate: Rate
    begins: bool = False
    new_work: bool = False


class Gossip:
    """Placeholder type for raw gossip bytes.  `gossip.read_only_members` filters those from read-only members."""


GOSSIP_KIND = 0
ALL, WORK = Who.ALL, Who.WORK
TALK, ORDER, LIST, JOB = Rate.TALK, Rate.ORDER, Rate.LIST, Rate.JOB

TABLE = (
    Row(GOSSIP_KIND, Gossip, ALL, TALK),
    Row(3, calls.Answer, ALL, TALK),
    Row(4, calls.Nothing, ALL, TALK),
    # the roster, keys, and where nodes are
    Row(1, members.Hello, ALL, TALK),
    Row(18, members.AskRoster, ALL, TALK),
    Row(19, members.RosterPage, ALL, TALK),
    Row(24, members.AskAdmit, WORK, ORDER, begins=True),
    Row(25, members.AskForget, WORK, ORDER, begins=True),
    Row(26, members.AskLeave, ALL, TALK),  # about oneself
    Row(27, members.AskRekey, ALL, TALK),
    Row(28, members.TakeEntries, ALL, TALK),  # they verify themselves
    Row(29, members.TakeKey, WORK, ORDER, begins=True),  # `membership.keyholder` takes it from keyholders only
    Row(48, members.AskInfos, ALL, TALK),
    Row(49, members.Infos, ALL, TALK),
    # machines, and what people set there
    Row(44, nodes.SetNode, WORK, ORDER, begins=True),  # the handler checks the sender further
    Row(45, nodes.Said, WORK, TALK),
    Row(46, nodes.AskDrain, WORK, ORDER, begins=True),
    Row(47, nodes.Drained, WORK, TALK),
    Row(52, nodes.AskMachine, WORK, TALK),
    Row(53, nodes.MachineTold, WORK, TALK),
    Row(250, nodes.CallBack, WORK, TALK),
    Row(54, nodes.CheckCpus, WORK, ORDER),
    Row(55, nodes.CpusChecked, WORK, TALK),
    # monitoring
    Row(50, views.AskBoard, ALL, TALK),
    Row(51, views.BoardRows, ALL, TALK),
    Row(112, views.AskSessions, WORK, LIST),
    Row(113, views.Sessions, ALL, TALK),
    Row(114, views.TellTerminal, WORK, ORDER, begins=True),
    Row(115, views.Told, WORK, TALK),
    Row(116, views.AskHardware, ALL, TALK),
    Row(117, views.Hardware, ALL, TALK),
    Row(118, views.AskThen, WORK, TALK),  # it tells names of programs, as process lists do
    Row(119, views.Then, ALL, TALK),
    Row(120, views.AskNews, ALL, TALK),  # read-only members get metrics, but no events or programs
    Row(121, views.News, ALL, TALK),
    Row(244, views.AskMoveCount, WORK, TALK),
    Row(245, views.MoveCount, WORK, TALK),
    # processes
    Row(7, processes.WatchProcesses, WORK, LIST),
    Row(8, processes.Processes, ALL, TALK),  # accepted only while watching
    Row(15, processes.SignalHere, WORK, ORDER, begins=True),
    Row(211, processes.LookInside, WORK, ORDER, begins=True),  # environments hold more than figures
    Row(212, processes.Inside, WORK, TALK),
    Row(122, processes.ReniceHere, WORK, ORDER, begins=True),
    Row(123, processes.ReadOutput, WORK, TALK, begins=True),
    Row(124, JobOutput, WORK, TALK),
    Row(125, processes.CheckHere, WORK, TALK, begins=True, new_work=True),
    Row(126, MovePlan, WORK, TALK),
    Row(127, processes.AdoptHere, WORK, ORDER, begins=True, new_work=True),
    Row(128, MoveResult, WORK, TALK),
    # jobs
    Row(5, jobs.AskJobs, ALL, TALK),
    Row(158, jobs.Stays, WORK, JOB),  # accepted from the job's runner only
    Row(6, jobs.Jobs, ALL, TALK),
    Row(13, jobs.Forward, WORK, ORDER, begins=True),
    Row(14, jobs.Forwarded, WORK, TALK),
    Row(16, jobs.Launch, WORK, ORDER, begins=True, new_work=True),
    Row(17, jobs.Launched, WORK, TALK),
    Row(253, jobs.AskBoot, WORK, TALK, begins=True, new_work=True),
    Row(254, jobs.Boot, WORK, TALK),
    Row(210, jobs.Wished, WORK, JOB),  # accepted from the job's home only
    Row(143, jobs.Stranded, WORK, JOB),  # accepted from the job's runner only
    Row(236, jobs.AskNetwork, WORK, TALK),  # answered to the job's runner, and to the ends of its open move
    Row(237, jobs.Network, WORK, TALK),
    Row(251, jobs.CallForDoor, WORK, TALK),  # answered as `AskNetwork` is
    # room for jobs
    Row(150, queue.Reserve, WORK, JOB, begins=True, new_work=True),
    Row(151, queue.Reserved, WORK, JOB),
    Row(152, queue.Unreserve, WORK, JOB),
    Row(153, queue.RoomFree, WORK, JOB),
    Row(154, queue.MakeWay, WORK, ORDER, begins=True, new_work=True),  # accepted from the job's runner only
    Row(155, queue.TaskDone, WORK, JOB),  # likewise
    Row(156, queue.NextTask, WORK, JOB, begins=True),  # accepted from the job's home only
    Row(157, queue.FindResults, ALL, TALK),
    # leases: a runner and a home speak only for themselves
    Row(170, leases.RenewLeases, WORK, JOB),
    Row(171, leases.LeasesRenewed, WORK, JOB),
    Row(172, leases.RenewAtWitness, WORK, JOB),
    Row(173, leases.RevokeLeases, WORK, TALK),
    Row(174, Promises, WORK, JOB),
    Row(175, leases.LeasesReleased, WORK, JOB),
    Row(176, leases.OldCopyKilled, WORK, TALK),
    Row(177, leases.FilesAwaited, WORK, JOB),
    Row(178, leases.GrantsEnded, WORK, JOB),
    Row(169, leases.LeasesRevoked, WORK, JOB),
    Row(196, leases.AskHomeUse, WORK, TALK),
    Row(197, leases.HomeUse, WORK, TALK),
    # which disks a home shares with a node
    Row(188, disks.AskDisks, WORK, JOB, begins=True, new_work=True),
    Row(189, disks.DisksTold, WORK, JOB),
    Row(190, disks.AskMarks, WORK, TALK, begins=True, new_work=True),
    Row(191, disks.Marks, WORK, TALK),
    # moves
    Row(9, moves.Examine, WORK, TALK, new_work=True),
    Row(10, moves.Examined, WORK, TALK),
    Row(11, moves.CheckNeeds, WORK, TALK, begins=True, new_work=True),
    Row(12, moves.NeedsChecked, WORK, TALK),
    Row(20, moves.SumFiles, WORK, TALK),
    Row(21, moves.FilesSummed, WORK, TALK),
    Row(22, moves.TakeFiles, WORK, TALK, begins=True, new_work=True),
    Row(23, moves.FilesDoor, WORK, TALK),
    Row(30, moves.SendFiles, WORK, TALK),
    Row(31, moves.FilesSent, WORK, TALK),
    Row(137, moves.FetchFiles, WORK, TALK, begins=True, new_work=True),
    Row(43, moves.OfferHome, WORK, TALK, begins=True, new_work=True),
    Row(42, moves.Progressed, WORK, JOB),
    Row(56, moves.AskStopped, ALL, TALK),
    Row(57, moves.StoppedHere, ALL, TALK),
    Row(58, moves.AskRoom, WORK, ORDER, begins=True, new_work=True),
    Row(59, moves.Room, WORK, TALK),
    Row(60, moves.CancelRoom, WORK, ORDER),
    Row(61, moves.AskMove, WORK, ORDER, begins=True, new_work=True),  # accepted from the node that runs the job only
    Row(62, moves.AskDecisions, ALL, LIST),
    Row(63, moves.Decisions, ALL, TALK),
    Row(213, moves.ParkImages, WORK, TALK),  # accepted from the source of the job's open move only
    Row(214, moves.ParkDoor, WORK, TALK),
    Row(215, moves.BringFiles, WORK, TALK),  # accepted from the node that runs the job only
    Row(216, moves.AskCriuLog, WORK, LIST),  # answered to the job's home only
    Row(217, moves.CriuLog, WORK, TALK),
    *(Row(64 + at, kind, WORK, JOB, begins=kind is handoff.Prepare) for at, kind in handoff.KINDS.items()),
    # parts of a job: between its home and its runner only
    Row(218, parts.ExaminePart, WORK, TALK, new_work=True),
    Row(219, parts.PartExamined, WORK, TALK),
    Row(220, parts.BeginPart, WORK, ORDER, begins=True, new_work=True),
    Row(221, parts.PartBegun, WORK, TALK),
    Row(222, parts.AskDeputies, WORK, JOB),
    Row(223, parts.DeputyStates, WORK, TALK),
    Row(224, parts.DeputyBytes, WORK, JOB),
    Row(144, parts.JoinCalls, WORK, JOB),
    Row(145, parts.CallsJoined, WORK, JOB),
    Row(146, parts.Recall, WORK, JOB),  # accepted from the worker's runner only
    Row(147, parts.Recalled, WORK, JOB),
    # checkpoints: what changes anything takes the job's token
    Row(225, checkpoints.AskStandings, WORK, TALK),
    Row(226, checkpoints.Standings, WORK, TALK),
    Row(227, checkpoints.TakeCheckpoint, WORK, TALK, begins=True, new_work=True),
    Row(228, checkpoints.Manifest, WORK, TALK),
    Row(229, checkpoints.KeepCheckpoint, WORK, TALK, begins=True, new_work=True),
    Row(230, checkpoints.SendCheckpoint, WORK, TALK),
    Row(231, checkpoints.CheckpointNews, WORK, TALK),
    Row(232, checkpoints.PrepareRestart, WORK, TALK, begins=True, new_work=True),
    Row(233, checkpoints.RestartNow, WORK, TALK),
    Row(234, checkpoints.CheckpointOrder, WORK, ORDER, begins=True, new_work=True),
    # streams of a job
    Row(32, terminal.StreamOut, WORK, JOB),
    Row(33, terminal.StreamAck, WORK, JOB),
    Row(34, terminal.StreamIn, WORK, JOB),
    Row(35, terminal.StreamSignal, WORK, JOB),
    Row(36, terminal.StreamResize, WORK, JOB),
    Row(37, terminal.StreamClose, WORK, JOB),
    Row(38, terminal.Owner, WORK, JOB),
    Row(39, terminal.Welcome, WORK, JOB),
    Row(40, terminal.AskOwner, WORK, JOB),
    Row(41, terminal.NotOwner, WORK, JOB),
    Row(141, terminal.PieceOut, WORK, JOB),
    Row(142, terminal.PieceIn, WORK, JOB),
)
"""All messages that members may send; the number is the first byte on the wire.  Anything else is rejected."""

ROWS = {row.kind: row for row in TABLE}
PEER = Codec({2: calls.Call, **{row.number: row.kind for row in TABLE if row.number != GOSSIP_KIND}}, MAX_PEER_BYTES)
