"""Handles a stalled file server: delays the requests that need it, and warns users."""

from __future__ import annotations

import contextlib
import importlib
import os
import sys
from collections.abc import AsyncIterator

import omcore
from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.common import file_server
from omcore.common.paths import Paths
from omcore.errors import Refused
from omcore.protocol import messages, requests
from omcore.runtime.context import Context
from omcore.transfer import compression

WAIT_S = 45.0
"""A command gives up after a minute, and should hear the reason before that."""
WARNING = "the file server does not answer: jobs keep running, but their output, starts and moves wait for it"
NO_TICKET = f"{file_server.EXPIRED}: run kinit. Jobs keep running, but their output and starts wait"
NEED_FILES = frozenset((
    requests.AcceptKey, requests.AdmitKey, requests.Adopt, requests.AskKeys, requests.AskLogs, requests.AskPlan,
    requests.Carry, requests.Checkpoint, requests.ExportKey, requests.Forget, requests.ImportKey, requests.Invite,
    requests.Join, requests.Leave, requests.Lock, requests.Migrate, requests.MovePart, requests.Resolve,
    requests.Restore, requests.RevokeInvitations, requests.RotateKey, requests.Run, requests.SetJob, requests.SetMap,
    requests.ShareKey, requests.TakeSeat, requests.Save, requests.Suspend, requests.Resume, requests.ResumeFile,
    messages.AskAdmit, messages.AskForget, messages.BeginPart, messages.BringFiles, messages.CheckNeeds,
    messages.KeepCheckpoint, messages.Launch, messages.OfferHome, messages.ParkImages, messages.PrepareRestart,
    messages.SendCheckpoint, messages.SendFiles, messages.SumFiles, messages.TakeCheckpoint, messages.TakeFiles,
    messages.TakeKey, requests.SubmitList, requests.AskTasks, requests.AskTaskOutput, requests.Retry,
    requests.RetryTask, requests.CancelTask, requests.CorrectTasks, requests.AdoptAt, messages.AdoptHere,
    requests.SubmitBatch, requests.AskBatches, requests.SteerBatch,
))  # fmt: skip
_LOADED_LATE = (
    "compression.zstd",
    "cryptography.exceptions",
    "cryptography.hazmat.backends.openssl.backend",
    "cryptography.hazmat.primitives.asymmetric.ed25519",
    "cryptography.hazmat.primitives.ciphers.aead",
    "encodings.idna",
    "psutil",
)


def places_on_servers(paths: Paths) -> list[str]:
    """Return the engine's directories on network mounts.  If its code is on one, do its lazy imports now."""
    mounts = NetworkMounts()
    state, code = (
        [path for path in map(os.path.realpath, places) if mounts.kind_at(path)]
        for places in ([str(paths.state)], [os.path.dirname(omcore.__file__), sys.prefix])
    )
    for name in _LOADED_LATE if code else ():
        with contextlib.suppress(ImportError):
            importlib.import_module(name)
    compression.known()  # it remembers what it found
    return [*state, *code[:1]]


@contextlib.asynccontextmanager
async def answering(context: Context, asked: object) -> AsyncIterator[None]:
    """Hold a request back until the file server answers; raises `Refused` if that takes too long."""
    try:
        if type(asked) in NEED_FILES:
            await file_server.answers(WAIT_S)
        yield
    except file_server.Stalled as error:
        text = f"The file server of {context.info.name} does not answer."
        raise Refused(text, "Try again when it is back. Jobs keep running meanwhile.") from error


def tick(context: Context) -> None:
    """Show or clear the warnings about a stalled file server and an expired ticket.  Called once a second."""
    file_server.tick()
    _warn(context, WARNING, file_server.stalled(), "the file server answers again")
    _warn(context, NO_TICKET, file_server.expired(), "the Kerberos ticket is valid again")


def _warn(context: Context, warning: str, holds: bool, over: str) -> None:
    if holds != (warning in context.warnings):
        context.warnings = (*(text for text in context.warnings if text != warning), *[warning] * holds)
        kind, text = ("error", warning) if holds else ("back", over)
        context.cluster.event(kind, context.info.name, text)
        context.changed()
