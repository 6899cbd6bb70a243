"""Authorises, audits and dispatches the requests of front ends."""

from __future__ import annotations

import asyncio
from typing import Any

from omcore.engine.node import stalls
from omcore.errors import Refused
from omcore.protocol import requests
from omcore.runtime.context import Context
from omcore.runtime.control_socket import Channel
from omcore.runtime.handlers import Caller, HandlerTable
from omcore.types import Actor
from omcore.users.permissions import Permissions
from omcore.users.rules import ROOT


class FrontEnds:
    """Handles all requests that arrive on the control socket."""

    def __init__(self, context: Context, permissions: Permissions, answers: HandlerTable) -> None:
        self._context = context
        self._permissions = permissions
        self._answers = answers

    async def handle(self, request: Any, channel: Channel) -> None:
        """Answer one request; the caller reports errors."""
        if type(request) in requests.ORDERS and (task := asyncio.current_task()):
            self._context.tasks.keep(task)  # it outlives its caller, but not the engine
        actor = self._permissions.actor(channel.uid)
        caller = Caller(actor, channel, self._permissions.sight(actor, channel.confinement.blind))
        user = channel.share.user if channel.share.limited else None
        with self._context.audit.request(actor, request):
            if channel.in_job:
                _allow_in_job(request)
            self._allow(actor, request, channel.confinement.sandbox)
            async with stalls.answering(self._context, request):
                await self._context.cpu.run(user, self._answers.to_front_end(caller, request))

    def _allow(self, actor: Actor, request: Any, sandbox: str) -> None:
        """Raise `Refused` unless the user may send this kind of request to a system engine."""
        if isinstance(request, requests.Drain) and request.what == "look":
            return  # read-only
        who = requests.who_may(type(request))
        if self._permissions.system and actor.uid != ROOT and who is requests.Who.ROOT:
            text = f"Only root may do that: this is the engine for all users of {self._context.info.name}."
            raise Refused(text, "Run it with sudo; or run an engine of your own: omview serve --daemon")
        if sandbox and not (who is requests.Who.ANYBODY and type(request) in requests.LOOKING):
            text = f"This program {sandbox}, so the engine for all users gives it read-only access."
            raise Refused(text, "Run the command in an ordinary login.")
        if isinstance(
            request, requests.Run | requests.SubmitList | requests.SubmitBatch | requests.Adopt | requests.AdoptAt
        ):
            self._permissions.check_runs(actor)


def _allow_in_job(request: Any) -> None:
    """Raise `Refused` unless a job may send this.  Keys stay hidden from it, and its PIDs and paths are not ours."""
    about_jobs = requests.who_may(type(request)) in (requests.Who.ANYBODY, requests.Who.OWNER)
    if not about_jobs or isinstance(request, requests.Save):
        text = "A job can start, watch and control jobs, but cannot act on nodes, keys, saved files or other processes."
        raise Refused(text, "Run this command outside of the job.")
