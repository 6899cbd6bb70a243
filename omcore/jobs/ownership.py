"""Job ownership: which account runs a job, who may control it, and what its owner may request."""

from __future__ import annotations

from ipaddress import IPv4Address

from omcore.common.stored import replace_file
from omcore.common.text import clean
from omcore.config import address_range
from omcore.errors import Refused, RemoteProtocolError
from omcore.jobs.context import JobContext
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.network_options import NetworkOptions
from omcore.jobs.registry import Jobs
from omcore.jobs.store import Meta, valid_job_id
from omcore.protocol.codec import pack, unpack
from omcore.runtime.context import Context
from omcore.types import Account, Actor, Check, JobId, NodeId, RunSpec, replace
from omcore.users.confinement import FREE, Confinement
from omcore.users.rules import ROOT, owns
from omcore.users.run_as import UserRunner

CGROUPS = "cgroups"


def account_for(jobs: Jobs, home: NodeId, actor: Actor | None, job: JobId | None = None) -> Account | None:
    """Return the local account for the job, or None for the engine's own.  Raises `Refused`."""
    context, permissions = jobs.context, jobs.permissions
    here, cluster, guests = context.info.name, context.cluster, context.config.guests
    user = actor.name if actor is not None else ""
    if guests and home != context.me and user not in guests:
        text = f"{here} takes no jobs of {clean(user, 32) or 'users without a name'}."
        raise Refused(text, "Add the user to guests in its config.toml.")
    if not permissions.system:
        return None
    number, name = cluster.number(home), cluster.name(home)
    if actor is not None and actor.uid == ROOT:
        if home == context.me or permissions.takes_root(home, number):
            return None
        hint = f"List each node in the other's root_peers (config.toml); on this one, add {number}."
        raise Refused(f"{here} takes no jobs of root from {name}.", hint)
    if home == context.me and actor is not None:
        meta = jobs.homes[job].meta if job in jobs.homes else None
        account = permissions.account(actor, meta.gid if meta and meta.gid >= 0 else None)
        if account is None or meta is None:
            return account
        return replace(account, cgroups=_kept_cgroups(jobs, jobs.ancestry(jobs.homes[meta.id])[-1].id))
    permissions.admit(actor, here, home, number, name)
    assert actor is not None
    return permissions.account(actor)


def keep_cgroups(jobs: Jobs, job: JobId, account: Account | None) -> None:
    """Record the cgroups that limit a job at home, so that moving away and back keeps them.  Raises OSError."""
    if account is not None and account.cgroups:
        lasting = job in jobs.homes and jobs.homes[job].meta.checkpoints is not None  # it outlives a power cut
        replace_file(jobs.homes_store.directory(job) / CGROUPS, pack(account.cgroups), sync=lasting)


def _kept_cgroups(jobs: Jobs, job: JobId) -> tuple[str, ...]:
    try:
        return unpack((jobs.homes_store.root / job / CGROUPS).read_bytes(), tuple[str, ...])
    except FileNotFoundError, RemoteProtocolError:  # a power cut may leave it empty
        return ()


def as_owner(jobs: Jobs, uid: int, user: str) -> UserRunner:
    """Return what calls functions with the rights of a local job's owner.  Raises `Refused`."""
    return jobs.permissions.as_user(account_for(jobs, jobs.context.me, Actor(uid, user)))


def confinement_in(jobs: Jobs, home: HomeJob) -> Confinement:
    """Return what a system engine passes on to the jobs that this job starts: the limits of its own caller."""
    whole = jobs.ancestry(home)[-1]
    if whole.meta.uid == ROOT:
        return FREE
    if not whole.meta.limits:
        return Confinement("is in a job whose limits are not known", blind=True)
    return Confinement(blind=True, cgroups=_kept_cgroups(jobs, whole.id), limits=whole.meta.limits)


def check_owner(jobs: Jobs, job: JobId, actor: Actor) -> None:
    """Raise `Refused` unless this user may signal, lock and move the job, whose home is here."""
    known = jobs.queued.get(job) or jobs.home_of(job).meta
    if jobs.permissions.system and not owns(actor, known.uid):
        user = known.user if isinstance(known, Meta) else known.view().user
        raise Refused(f"{known.name} is a job of {user}, not yours.", "Ask its owner or root.")


def check_holder(jobs: Jobs, job: JobId, actor: Actor) -> None:
    """Raise `Refused` unless this user may control this node's copy of the job."""
    account = jobs.records.owner(job) if valid_job_id(job) else None
    if jobs.permissions.system and not owns(actor, account.uid if account else ROOT):
        raise Refused("That is another user's job.", "Ask its owner or root.")


def why_none_leaves(context: Context, dest: NodeId) -> Check | None:
    """Return why no job of this home can run on `dest`: it would drop all that the node reports, even the job's end."""
    if dest == context.me or context.config.share != "look":
        return None
    text = f'{context.info.name} has share = "look", and so takes no output or status from other nodes'
    hint = f'On {context.info.name}, put share = "work" into config.toml, and run: omview serve --restart'
    return Check.refusal("only_look", text, hint)


def check_leaves(jobs: JobContext, home: HomeJob, dest: NodeId) -> None:
    """Raise `Refused` unless a job of this owner may move to `dest`."""
    context, permissions = jobs.context, jobs.permissions
    if no := why_none_leaves(context, dest):
        raise Refused(f"{home.meta.name} cannot go to {context.cluster.name(dest)}: {no.text}.", no.hint)
    root_leaves = permissions.system and home.meta.uid == ROOT and dest != context.me
    if root_leaves and not permissions.takes_root(dest, context.cluster.number(dest)):
        raise Refused(
            f"Jobs of root do not go to {context.cluster.name(dest)}.",
            "List each node in the other's root_peers (config.toml).",
        )


def lends_unasked(jobs: JobContext, owner: Actor, node: NodeId) -> bool:
    """Return whether `node` may get the files of a job's owner without `--files home`.

    That holds if it may run programs here as that user anyway, and so gains nothing.
    """
    context, permissions = jobs.context, jobs.permissions
    number = context.cluster.number(node)
    if permissions.system and owner.uid == ROOT:
        return permissions.takes_root(node, number)
    try:
        permissions.admit(owner, context.info.name, node, number, "")
    except Refused:
        return False
    return True


def check_request(jobs: JobContext, spec: RunSpec, network: NetworkOptions) -> None:
    """Raise `Refused` for an address that root has not set aside for jobs."""
    set_aside = jobs.context.config.job_addresses
    if network.address and not any(
        low <= int(IPv4Address(network.address)) <= high for low, high in map(address_range, set_aside)
    ):
        raise Refused(f"{network.address} is not among the addresses that root has set aside for jobs.", "--net own")
