"""Home, runner and witness of a lease, without pods: a job is restarted only when its old copy cannot run."""

import asyncio

import pytest

from omcore.common import stored
from omcore.errors import Refused
from omcore.handoff.records import How
from omcore.jobs.store import PodFiles
from omcore.leases import witness
from omcore.leases.holder import GuestLeases
from omcore.leases.home import HomeLeases
from omcore.leases.old_copies import OldCopies
from omcore.leases.sleep import SleepWatch
from omcore.leases.witness import Witness
from omcore.pods.control.spawn import LOCK
from omcore.protocol.messages import Claim, HomeDoor, LeasesRevoked, RenewAtWitness, RenewLeases, RevokeLeases
from omcore.shim import lease as deadlines
from omcore.types import NodeId, PlaceTable
from omcore.types.leases import SILENCE
from tests.support.engines.in_memory import Nodes, end

WAIT_S = 20.0
NOT_BECAUSE = "it does not restart automatically, because "


class Scene:
    """ash is the home, birch the runner and cedar the witness."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.ash, self.birch, self.cedar = nodes.all
        self.ash.configure(restart_after_s=WAIT_S)
        self.obsolete = []
        self.leases = HomeLeases(self.ash.jobs, self._why_not)
        self.holder = GuestLeases(self.birch.jobs, lambda held, copy: self.obsolete.append(held.job))
        self.ash.handlers.add(self.leases)
        self.birch.handlers.add(self.holder)
        self.start_witness()

    async def _why_not(self, home):
        return ""

    def start_witness(self):
        self.witness = Witness(self.cedar.context)
        self.witness.load()
        self.cedar.handlers.add(self.witness)

    async def start(self, restarts=True):
        birch = self.birch
        self.home = await self.ash.new_job(birch, restarts=restarts)
        self.job = self.home.id
        self.leases.give(self.home.id, birch.id)
        birch.jobs.records.write_about(self.job, self.home.about(to=birch.id))
        self.lock = birch.jobs.records.directory(self.job, (0, 1)) / LOCK
        self.lock.touch()
        await self.holder.cover(self.job, self.ash.id, self.lock.parent)

    @property
    def deadline(self):
        """As the job's pod reads it."""
        with open(self.lock, "rb") as lock:
            return deadlines.read_deadline(lock.fileno())

    @property
    def may_run(self):
        return self.deadline > deadlines.now_ns()

    async def after(self, seconds):
        """Let time pass, and then the runner and the home take their turns."""
        self.nodes.now += seconds
        for part in (self.holder, self.leases):
            part.tick(self.nodes.now)
            await self.nodes.rest()

    def cut(self, *grantors):
        for node in (self.ash, self.cedar):
            node.cut_off = {self.birch.id} if node in grantors else set()


@pytest.fixture
async def scene(root, monkeypatch):
    monkeypatch.setattr(SleepWatch, "begin", lambda self: None)  # it would talk to this machine's logind
    async with Nodes(root) as nodes:
        made = Scene(nodes)
        monkeypatch.setattr(deadlines, "now_ns", lambda: int(nodes.now * 1e9))
        yield made


async def test_a_silent_runner_freezes_before_its_job_is_lost_and_kills_the_copy_when_it_returns(scene):
    await scene.start()
    assert scene.may_run
    scene.cut(scene.ash, scene.cedar)
    await scene.after(0.9 * WAIT_S)
    assert (scene.may_run, scene.home.end) == (False, None)
    assert scene.home.restart_note == "it restarts elsewhere after 20 s of silence"
    await scene.after(0.1 * WAIT_S)
    assert (scene.home.end.how, scene.home.end.cause) == (How.LOST, SILENCE)
    scene.cut()
    await scene.after(1)
    assert (scene.obsolete, scene.deadline) == ([scene.job], deadlines.OBSOLETE)


async def test_a_runner_whose_clock_has_stood_still_kills_the_copy_before_its_next_renewal(scene, monkeypatch):
    await scene.start()
    paused = deadlines.now_ns()
    monkeypatch.setattr(deadlines, "now_ns", lambda: paused)
    monkeypatch.setattr(scene.holder, "tick", lambda now: None)
    scene.cut(scene.ash, scene.cedar)
    await scene.after(WAIT_S)
    assert (scene.home.end.cause, scene.may_run) == (SILENCE, True)
    scene.cut()
    await scene.after(1)
    assert (scene.obsolete, scene.deadline) == ([scene.job], deadlines.OBSOLETE)


async def test_a_new_engine_of_the_home_tells_a_runner_of_an_earlier_revocation(scene, monkeypatch):
    await scene.start()
    monkeypatch.setattr(scene.holder, "tick", lambda now: None)
    scene.cut(scene.ash, scene.cedar)
    await scene.after(WAIT_S)
    scene.leases = HomeLeases(scene.ash.jobs, scene._why_not)
    assert scene.home.needed
    scene.cut()
    await scene.after(1)
    assert (scene.obsolete, scene.home.meta.untold) == ([scene.job], ())


def old_copies(node, heard):
    async def of_task(old):
        heard.append(old.job)

    return OldCopies(node.jobs, None, of_task)


async def test_a_new_engine_of_the_runner_tells_the_home_of_a_copy_that_the_last_one_has_killed(scene, monkeypatch):
    await scene.start()
    scene.ash.handlers.add(old_copies(scene.ash, heard := []))
    with monkeypatch.context() as patch:
        patch.setattr(OldCopies, "_tell", lambda *_: asyncio.sleep(0))  # the engine dies here
        old_copies(scene.birch, []).end(scene.holder.withdraw(scene.job), None)
    for _ in range(2):
        old_copies(scene.birch, []).recover()
        await scene.nodes.rest()
        assert heard == [scene.job]


@pytest.mark.parametrize("shares", [False, True])
async def test_a_copy_on_its_homes_files_is_spared_only_if_it_shares_no_disk(scene, monkeypatch, shares):
    monkeypatch.setattr("omcore.leases.old_copies._has_network_mounts", lambda shim: False)
    door = HomeDoor("ash", 1, b"", b"", table=PlaceTable(("/",), ("/data",), shares=shares))
    monkeypatch.setattr(scene.birch.jobs.records, "files", lambda job: PodFiles(home=door))
    await scene.start()
    scene.ash.handlers.add(old_copies(scene.ash, heard := []))
    old_copies(scene.birch, []).end(scene.holder.withdraw(scene.job), None)
    await scene.nodes.rest()
    assert heard == [scene.job] * shares


async def test_only_the_home_can_say_that_a_lease_is_revoked_and_not_of_a_later_one(scene):
    await scene.start()
    number = scene.home.meta.leases[-1].number
    for sender, revoked in ((scene.cedar, number), (scene.ash, number - 1)):
        await scene.holder._revoked(sender.id, LeasesRevoked((Claim(scene.job, revoked),)))
    assert (scene.obsolete, scene.may_run) == ([], True)


@pytest.mark.parametrize("silent", ["ash", "cedar"])
async def test_either_grantor_alone_keeps_a_job_running(scene, silent):
    await scene.start()
    scene.cut(getattr(scene, silent))
    for _ in range(4):
        await scene.after(WAIT_S / 2)
        assert (scene.may_run, scene.home.end) == (True, None)
    if silent == "ash":
        assert scene.home.restart_note == f"{NOT_BECAUSE}its witness cedar has heard from that node"


async def test_a_grantor_whose_answers_are_lost_is_asked_for_nothing_and_so_can_revoke(scene):
    await scene.start()
    renew = scene.cedar.handlers.nodes[RenewAtWitness]

    async def unanswered(runner, asked):
        await renew(runner, asked)
        raise Refused("The answer is lost.")

    scene.cut(scene.ash)
    scene.cedar.handlers.nodes[RenewAtWitness] = unanswered
    for _ in range(4):
        await scene.after(WAIT_S / 2)
    assert (scene.may_run, scene.home.end.cause) == (False, SILENCE)


async def test_a_job_is_not_lost_while_its_witness_does_not_answer(scene):
    await scene.start()
    scene.cut(scene.ash, scene.cedar)
    scene.cedar.is_lost = True
    await scene.after(WAIT_S)
    assert (scene.home.end, scene.home.restart_note) == (None, f"{NOT_BECAUSE}its witness cedar does not answer")


async def test_a_job_is_not_lost_while_it_moves(scene):
    await scene.start()
    scene.cut(scene.ash, scene.cedar)
    scene.home.launching = True
    await scene.after(WAIT_S)
    assert (scene.home.end, scene.home.restart_note) == (None, f"{NOT_BECAUSE}it is starting or moving")


async def test_a_lease_without_a_witness_never_expires_and_gets_one_when_a_third_node_comes(scene):
    scene.cedar.is_lost = True
    await scene.start()
    scene.cut(scene.ash)
    await scene.after(WAIT_S)
    assert (scene.deadline, scene.home.end) == (deadlines.FOREVER, None)
    assert scene.home.restart_note == f"{NOT_BECAUSE}no third node is its witness"
    scene.cedar.is_lost = False
    scene.cut()
    for _ in range(2):
        await scene.after(1)
    assert [lease.witness for lease in scene.home.meta.leases] == [scene.cedar.id]
    assert deadlines.now_ns() < scene.deadline < deadlines.FOREVER


async def test_a_job_that_does_not_restart_has_no_lease(scene):
    await scene.start(restarts=False)
    await scene.holder.release(scene.job, confirmed=False)
    assert (scene.home.meta.leases, scene.deadline, scene.holder.is_frozen(scene.job)) == ((), deadlines.NONE, False)


async def test_a_home_grants_only_the_terms_that_it_gave_to_that_node(scene):
    await scene.start()
    (lease,) = scene.home.meta.leases
    unknown = await scene.birch.ask(scene.ash, RenewLeases((Claim(scene.job, lease.number - 1),)))
    assert (unknown.granted, unknown.obsolete) == ({}, ())
    stranger = await scene.cedar.ask(scene.ash, RenewLeases((Claim(scene.job, lease.number),)))
    assert (stranger.granted, stranger.obsolete) == ({}, (scene.job,))


async def test_a_copy_that_its_home_has_given_up_is_killed_although_its_lease_holds(scene):
    await scene.start()
    await end(scene.home, How.DROPPED)
    await scene.after(1)
    assert (scene.obsolete, scene.may_run) == ([scene.job], False)


async def test_a_witness_that_stops_frees_the_job_for_good(scene):
    await scene.start()
    await scene.after(1)
    await scene.witness.step_down()
    assert scene.deadline == deadlines.FOREVER
    scene.start_witness()
    scene.cut(scene.ash, scene.cedar)
    await scene.after(WAIT_S)
    assert (scene.home.end, scene.home.restart_note) == (None, f"{NOT_BECAUSE}its witness cedar has been stopped")


async def test_a_takeover_frees_the_job_only_with_the_word_of_the_witness_or_the_user(scene):
    await scene.start()
    scene.cut(scene.ash, scene.cedar)
    with pytest.raises(Refused, match="ash may restart it elsewhere, and cedar does not rule that out"):
        await scene.holder.release(scene.job, confirmed=False)
    scene.cut(scene.ash)
    await scene.holder.release(scene.job, confirmed=False)
    await scene.after(WAIT_S)
    assert (scene.deadline, scene.home.end) == (deadlines.FOREVER, None)
    assert scene.birch.jobs.records.about(scene.job).lease is None


async def test_a_revoked_lease_is_not_freed_even_by_the_user_after_the_witness_has_restarted(scene):
    await scene.start()
    scene.cut(scene.ash, scene.cedar)
    await scene.after(WAIT_S)
    scene.start_witness()
    scene.cut(scene.ash)
    with pytest.raises(Refused, match="may restart it elsewhere"):
        await scene.holder.release(scene.job, confirmed=True)
    assert not scene.may_run


async def test_a_witness_that_cannot_read_its_promises_grants_nothing(scene):
    (scene.cedar.context.paths.state / witness.FILE).write_text("damaged")
    scene.start_witness()
    with pytest.raises(Refused, match="cedar cannot read its"):
        await scene.birch.ask(scene.cedar, RenewAtWitness(scene.ash.id, 1))


async def test_a_witness_tells_of_a_revocation_only_once_that_is_on_its_disk(scene, monkeypatch):
    def full(*_, **__):
        raise OSError("No space left on device")

    scene.nodes.now += WAIT_S
    revoke = RevokeLeases(scene.birch.id, 5, WAIT_S)
    with monkeypatch.context() as patch:
        patch.setattr(stored, "replace_file", full)
        assert not (await scene.ash.ask(scene.cedar, revoke)).lets_restart(5)
    assert (await scene.ash.ask(scene.cedar, revoke)).lets_restart(5)


async def test_a_witness_limits_what_others_make_it_remember(scene, monkeypatch):
    monkeypatch.setattr(witness, "MOST_PAIRS", 1)
    with pytest.raises(Refused, match="takes no further leases"):
        await scene.birch.ask(scene.cedar, RenewAtWitness(NodeId("x" * 65), 1))
    await scene.birch.ask(scene.cedar, RenewAtWitness(scene.ash.id, 1))
    with pytest.raises(Refused, match="takes no further leases"):
        await scene.ash.ask(scene.cedar, RenewAtWitness(scene.birch.id, 1))
