"""The complete table of messages between nodes.  The transport identifies the sender; no message field does.

Loss is normal, so every message is repeated until answered (`Call`, the messages of a move) or superseded by the next
one (`Hello`, lists, acknowledgements).  A question travels inside a `Call` and is judged by its own row.

Who may send a message, how often, and whether it begins new work are columns of the table, rather than checks in each
handler.  So a handler cannot forget one, and whatever has no row is dropped.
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
    READ = (1000.0, 1000.0)  # cheap questions that one command repeats: pages, pieces of output, waits
    JOB = (4000.0, 2000.0)  # between the two ends of a job, whose windows bound it more closely


class MessageRow(msgspec.Struct, frozen=True):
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
TALK, ORDER, LIST, READ, JOB = Rate.TALK, Rate.ORDER, Rate.LIST, Rate.READ, Rate.JOB

TABLE = (
    MessageRow(GOSSIP_KIND, Gossip, ALL, TALK),
    MessageRow(3, calls.Answer, ALL, TALK),
    MessageRow(4, calls.Nothing, ALL, TALK),
    # the roster, keys, and where nodes are
    MessageRow(1, members.Hello, ALL, TALK),
    MessageRow(18, members.AskRoster, ALL, TALK),
    MessageRow(19, members.RosterPage, ALL, TALK),
    MessageRow(24, members.AskAdmit, WORK, ORDER, begins=True),
    MessageRow(25, members.AskForget, WORK, ORDER, begins=True),
    MessageRow(26, members.AskLeave, ALL, TALK),  # about oneself
    MessageRow(27, members.AskRekey, ALL, TALK),
    MessageRow(28, members.TakeEntries, ALL, TALK),  # they verify themselves
    MessageRow(29, members.TakeKey, WORK, ORDER, begins=True),  # `membership.keyholder` takes it from keyholders only
    MessageRow(48, members.AskInfos, ALL, TALK),
    MessageRow(49, members.Infos, ALL, TALK),
    # machines, and what people set there
    MessageRow(44, nodes.SetNode, WORK, ORDER, begins=True),  # the handler checks the sender further
    MessageRow(45, nodes.Said, WORK, TALK),
    MessageRow(46, nodes.AskDrain, WORK, ORDER, begins=True),
    MessageRow(47, nodes.Drained, WORK, TALK),
    MessageRow(52, nodes.AskMachine, WORK, TALK),
    MessageRow(53, nodes.MachineTold, WORK, TALK),
    MessageRow(250, nodes.CallBack, WORK, TALK),
    MessageRow(54, nodes.CheckCpus, WORK, ORDER),
    MessageRow(55, nodes.CpusChecked, WORK, TALK),
    # monitoring
    MessageRow(50, views.AskBoard, ALL, TALK),
    MessageRow(51, views.BoardRows, ALL, TALK),
    MessageRow(112, views.AskSessions, WORK, LIST),
    MessageRow(113, views.Sessions, ALL, TALK),
    MessageRow(114, views.TellTerminal, WORK, ORDER, begins=True),
    MessageRow(115, views.Told, WORK, TALK),
    MessageRow(116, views.AskHardware, ALL, TALK),
    MessageRow(117, views.Hardware, ALL, TALK),
    MessageRow(118, views.AskThen, WORK, TALK),  # it tells names of programs, as process lists do
    MessageRow(119, views.Then, ALL, TALK),
    MessageRow(120, views.AskNews, ALL, TALK),  # read-only members get metrics, but no events or programs
    MessageRow(121, views.News, ALL, TALK),
    MessageRow(244, views.AskMoveCount, WORK, TALK),
    MessageRow(245, views.MoveCount, WORK, TALK),
    # processes
    MessageRow(7, processes.WatchProcesses, WORK, LIST),
    MessageRow(8, processes.Processes, ALL, TALK),  # accepted only while watching
    MessageRow(15, processes.SignalHere, WORK, ORDER, begins=True),
    MessageRow(211, processes.LookInside, WORK, TALK, begins=True),  # environments hold more than figures
    MessageRow(212, processes.Inside, WORK, TALK),
    MessageRow(122, processes.ReniceHere, WORK, ORDER, begins=True),
    MessageRow(123, processes.ReadOutput, WORK, READ, begins=True),
    MessageRow(124, JobOutput, WORK, TALK),
    MessageRow(125, processes.CheckHere, WORK, TALK, begins=True, new_work=True),
    MessageRow(126, MovePlan, WORK, TALK),
    MessageRow(127, processes.AdoptHere, WORK, ORDER, begins=True, new_work=True),
    MessageRow(128, MoveResult, WORK, TALK),
    # jobs
    MessageRow(5, jobs.AskJobs, ALL, TALK),
    MessageRow(241, jobs.AwaitEnds, ALL, READ),
    MessageRow(158, jobs.Stays, WORK, JOB),  # accepted from the job's runner only
    MessageRow(6, jobs.Jobs, ALL, TALK),
    MessageRow(13, jobs.Forward, WORK, ORDER, begins=True),
    MessageRow(14, jobs.Forwarded, WORK, TALK),
    MessageRow(16, jobs.Launch, WORK, ORDER, begins=True, new_work=True),
    MessageRow(17, jobs.Launched, WORK, TALK),
    MessageRow(253, jobs.AskBoot, WORK, TALK, begins=True, new_work=True),
    MessageRow(254, jobs.Boot, WORK, TALK),
    MessageRow(210, jobs.Wished, WORK, JOB),  # accepted from the job's home only
    MessageRow(143, jobs.Stranded, WORK, JOB),  # accepted from the job's runner only
    MessageRow(159, jobs.NeedsHome, WORK, JOB),  # likewise
    MessageRow(160, jobs.StaysAway, WORK, JOB),  # accepted from the job's home only
    MessageRow(236, jobs.AskNetwork, WORK, TALK),  # answered to the job's runner, and to the ends of its open move
    MessageRow(237, jobs.Network, WORK, TALK),
    MessageRow(251, jobs.CallForDoor, WORK, TALK),  # answered as `AskNetwork` is
    # room for jobs
    MessageRow(150, queue.Reserve, WORK, JOB, begins=True, new_work=True),
    MessageRow(151, queue.Reserved, WORK, JOB),
    MessageRow(152, queue.Unreserve, WORK, JOB),
    MessageRow(153, queue.RoomFree, WORK, JOB),
    MessageRow(154, queue.MakeWay, WORK, ORDER, begins=True, new_work=True),  # accepted from the job's runner only
    MessageRow(155, queue.TaskDone, WORK, JOB),  # likewise
    MessageRow(156, queue.NextTask, WORK, JOB, begins=True),  # accepted from the job's home only
    MessageRow(157, queue.FindResults, ALL, TALK),
    # leases: a runner and a home speak only for themselves
    MessageRow(170, leases.RenewLeases, WORK, JOB),
    MessageRow(171, leases.LeasesRenewed, WORK, JOB),
    MessageRow(172, leases.RenewAtWitness, WORK, JOB),
    MessageRow(173, leases.RevokeLeases, WORK, TALK),
    MessageRow(174, Promises, WORK, JOB),
    MessageRow(175, leases.LeasesReleased, WORK, JOB),
    MessageRow(176, leases.OldCopyKilled, WORK, TALK),
    MessageRow(177, leases.FilesAwaited, WORK, JOB),
    MessageRow(178, leases.GrantsEnded, WORK, JOB),
    MessageRow(169, leases.LeasesRevoked, WORK, JOB),
    MessageRow(196, leases.AskHomeUse, WORK, TALK),
    MessageRow(197, leases.HomeUse, WORK, TALK),
    # which disks a home shares with a node
    MessageRow(188, disks.AskDisks, WORK, JOB, begins=True, new_work=True),
    MessageRow(189, disks.DisksTold, WORK, JOB),
    MessageRow(190, disks.AskMarks, WORK, TALK, begins=True, new_work=True),
    MessageRow(191, disks.Marks, WORK, TALK),
    # moves
    MessageRow(9, moves.Examine, WORK, TALK, new_work=True),
    MessageRow(10, moves.Examined, WORK, TALK),
    MessageRow(11, moves.CheckNeeds, WORK, TALK, begins=True, new_work=True),
    MessageRow(12, moves.NeedsChecked, WORK, TALK),
    MessageRow(20, moves.SumFiles, WORK, TALK),
    MessageRow(21, moves.FilesSummed, WORK, TALK),
    MessageRow(22, moves.TakeFiles, WORK, TALK, begins=True, new_work=True),
    MessageRow(23, moves.FilesDoor, WORK, TALK),
    MessageRow(30, moves.SendFiles, WORK, TALK),
    MessageRow(31, moves.FilesSent, WORK, TALK),
    MessageRow(43, moves.OfferHome, WORK, TALK, begins=True, new_work=True),
    MessageRow(42, moves.Progressed, WORK, JOB),
    MessageRow(56, moves.AskStopped, ALL, TALK),
    MessageRow(57, moves.StoppedHere, ALL, TALK),
    MessageRow(58, moves.AskRoom, WORK, ORDER, begins=True, new_work=True),
    MessageRow(59, moves.Room, WORK, TALK),
    MessageRow(60, moves.CancelRoom, WORK, ORDER),
    MessageRow(
        61, moves.AskMove, WORK, ORDER, begins=True, new_work=True
    ),  # accepted from the node that runs the job only
    MessageRow(62, moves.AskDecisions, ALL, LIST),
    MessageRow(63, moves.Decisions, ALL, TALK),
    MessageRow(213, moves.ParkImages, WORK, TALK),  # accepted from the source of the job's open move only
    MessageRow(214, moves.ParkDoor, WORK, TALK),
    MessageRow(215, moves.BringFiles, WORK, TALK),  # accepted from the node that runs the job only
    MessageRow(216, moves.AskCriuLog, WORK, LIST),  # answered to the job's home only
    MessageRow(217, moves.CriuLog, WORK, TALK),
    *(MessageRow(64 + at, kind, WORK, JOB, begins=kind is handoff.Prepare) for at, kind in handoff.KINDS.items()),
    # parts of a job: between its home and its runner only
    MessageRow(218, parts.ExaminePart, WORK, TALK, new_work=True),
    MessageRow(219, parts.PartExamined, WORK, TALK),
    MessageRow(220, parts.BeginPart, WORK, ORDER, begins=True, new_work=True),
    MessageRow(221, parts.PartBegun, WORK, TALK),
    MessageRow(222, parts.AskDeputies, WORK, JOB),
    MessageRow(223, parts.DeputyStates, WORK, TALK),
    MessageRow(224, parts.DeputyBytes, WORK, JOB),
    MessageRow(144, parts.JoinCalls, WORK, JOB),
    MessageRow(145, parts.CallsJoined, WORK, JOB),
    MessageRow(146, parts.Recall, WORK, JOB),  # accepted from the worker's runner only
    MessageRow(147, parts.Recalled, WORK, JOB),
    # checkpoints: what changes anything takes the job's token
    MessageRow(225, checkpoints.AskStandings, WORK, TALK),
    MessageRow(226, checkpoints.Standings, WORK, TALK),
    MessageRow(227, checkpoints.TakeCheckpoint, WORK, TALK, begins=True, new_work=True),
    MessageRow(228, checkpoints.Manifest, WORK, TALK),
    MessageRow(229, checkpoints.KeepCheckpoint, WORK, TALK, begins=True, new_work=True),
    MessageRow(230, checkpoints.SendCheckpoint, WORK, TALK),
    MessageRow(231, checkpoints.CheckpointNews, WORK, TALK),
    MessageRow(232, checkpoints.PrepareRestart, WORK, TALK, begins=True, new_work=True),
    MessageRow(233, checkpoints.RestartNow, WORK, TALK),
    MessageRow(234, checkpoints.CheckpointOrder, WORK, ORDER, begins=True, new_work=True),
    # streams of a job
    MessageRow(32, terminal.StreamOut, WORK, JOB),
    MessageRow(33, terminal.StreamAck, WORK, JOB),
    MessageRow(34, terminal.StreamIn, WORK, JOB),
    MessageRow(35, terminal.StreamSignal, WORK, JOB),
    MessageRow(36, terminal.StreamResize, WORK, JOB),
    MessageRow(37, terminal.StreamClose, WORK, JOB),
    MessageRow(38, terminal.Owner, WORK, JOB),
    MessageRow(39, terminal.Welcome, WORK, JOB),
    MessageRow(40, terminal.AskOwner, WORK, JOB),
    MessageRow(41, terminal.NotOwner, WORK, JOB),
    MessageRow(141, terminal.PieceOut, WORK, JOB),
    MessageRow(142, terminal.PieceIn, WORK, JOB),
)
"""All messages that members may send; the number is the first byte on the wire.  Anything else is rejected."""

ROWS = {row.kind: row for row in TABLE}
PEER = Codec({2: calls.Call, **{row.number: row.kind for row in TABLE if row.number != GOSSIP_KIND}}, MAX_PEER_BYTES)
