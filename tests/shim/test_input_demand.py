"""A deputy reads shared input only when its part waits for that."""

import os

import pytest

from omcore.shim import input_demand, keyboard
from tests.shim.kit import stop


@pytest.fixture
def wanted(relay, clock):
    clock.give_to(input_demand)
    relay.input.shared = True

    def look():
        demand = input_demand.InputDemand()
        clock.sleep((demand.look(relay) or 0) / 1000)
        demand.look(relay)
        return relay.input.wanted[1]

    return look


@pytest.mark.parametrize(
    ("call", "size"),
    [
        ("os.read(0, 7)", 7),
        ("os.read(other, 7)", 0),
        ("p = select.poll(); p.register(0, select.POLLIN); p.poll()", 4096),
        ("p = select.poll(); p.register(other, select.POLLIN); p.poll()", 0),
        ("select.select([0], [], [])", 4096),
        ("p = select.epoll(); p.register(0, select.POLLIN); p.poll()", 4096),
    ],
)
def test_the_call_that_a_part_waits_in_tells_how_much_it_wants(space, relay, wanted, call, size):
    space.python("import select; other, _ = os.pipe()", then=call, stdin=relay.job_fds[0])
    assert wanted() == size


@pytest.mark.parametrize("why", ["stopped", "input is queued", "input is its own"])
def test_a_reader_that_needs_nothing_from_the_deputy_wants_nothing(space, relay, wanted, why):
    reader = space.python("", stdin=relay.job_fds[0])
    if why == "stopped":
        stop(reader.pid)
    elif why == "input is queued":
        relay.input.accept(0, b"x")
    else:
        relay.input.shared = False
    assert wanted() == 0


def test_only_an_adopted_program_is_watched_for_reading_its_terminal(space, tty_relay):
    space.python("", stdin=tty_relay.pty.slave)
    assert input_demand.KeysDemand().look(tty_relay) is None
    tty_relay.keyboard = keyboard.Keyboard(tty_relay.pty, tty_relay.streams["tty"], 0, tty_relay.pty.pack())
    input_demand.KeysDemand().look(tty_relay)
    assert tty_relay.keyboard.waits == keyboard.READS


def test_a_read_stops_the_deputy_only_after_the_question_has_reached_home(space, tty_relay, clock):
    clock.give_to(input_demand)
    screen, demand = tty_relay.streams["tty"], input_demand.KeysDemand()
    tty_relay.keyboard = keyboard.Keyboard(tty_relay.pty, screen, 0, tty_relay.pty.pack())
    space.python("", stdin=tty_relay.pty.slave)
    os.write(tty_relay.pty.slave, b"name? ")
    clock.sleep(demand.look(tty_relay) / 1000)
    assert (tty_relay.keyboard.waits, screen.kept) == (keyboard.POLLS, b"name? ")
    screen.sent = screen.made
    screen.acknowledge(screen.made)
    screen.append(b"from another thread")
    demand.look(tty_relay)
    assert tty_relay.keyboard.waits == keyboard.READS
