"""What the cases do with a program.  A route is the node where it begins, and those to which it is sent."""

from __future__ import annotations

import os
from functools import cache

from tools.machines.qemu import until
from tools.processors import cluster, nodes
from tools.processors.job import Job, Process, mentions, same


@cache
def unmoved(node: str, command: str) -> str:
    """What a program prints without omview."""
    return nodes.run(node, f"cd /srv/victims; yes '' | {command}").replace("waits\n", "")


def travels(route: str, command: str, options: str = "", returns: bool = False) -> None:
    """It works on each node, and its output is exact.  `returns`: it has to go back from the last one by itself."""
    with Job(route[0], command, options) as job:
        for node in route[1:]:
            job.move(node)
            job.go()
        job.go()
        job.ends_with(unmoved("x", command))
        job.is_on(route[-1 - returns], len(route) - 1 + returns)


def is_tossed(route: str, command: str) -> None:
    """It makes all moves while it works, and its output is exact."""
    with Job(route[0], command) as job:
        for node in route[1:]:
            job.move(node)
        job.ends_with(unmoved("x", command))
        job.is_on(route[-1], len(route) - 1)


def stays(route: str, command: str, reason: str) -> None:
    """The move is refused for this reason, and does no harm."""
    with Job(route[0], command) as job:
        job.is_refused(route[1], reason)
        job.go("\n\n")
        job.ends_with(unmoved(route[0], command))
        job.is_on(route[0], 0)


def goes_back(route: str, command: str) -> None:
    """It returns for an instruction and notices nothing; `omview why` tells of it, and it is not sent there again."""
    first, second = route[0], route[1]
    with Job(first, command) as job:
        job.move(second)
        job.go()
        job.waits()
        until("its move is over", nodes.PATIENCE_S, lambda: job.facts()["state"] == "running")
        job.is_on(first, 2)
        mentions(nodes.run("x", f"omview why {job.name}"), f"from {second} to {first} .* needed an instruction")
        job.is_refused(second, "needed an instruction")
        job.ends_with(unmoved(first, command))


def as_part(route: str, command: str) -> None:
    """It is the child of a job, and moves alone."""
    with Job(route[0], f"sh -c '{command}; echo status $?'") as job:
        job.waits()
        child = nodes.run(route[0], f"pgrep -P {job.facts()['pid']}").strip()
        nodes.run("x", f"omview migrate {job.name}/{child} {route[1]}")
        nodes.run(route[1], f"pgrep -fx '{command}'")
        job.ends_with(f"{unmoved('x', command)}status 0\n")
        job.is_on(route[0], 0)


def is_restored(route: str, command: str) -> None:
    """It is lost with its node, and goes on from a checkpoint on the second node."""
    with Job(route[0], command, "--checkpoint 1h --restart ask") as job:
        job.waits()
        nodes.run("x", f"omview checkpoint {job.name}")
        cluster.feign_reboot(route[0], pod=int(nodes.run(route[0], f"ps -o ppid= {job.facts()['pid']}")))
        until("it is lost", 60, lambda: job.facts()["state"] == "lost")
        nodes.run("x", f"omview restore --yes --on {route[1]} {job.name}")
        status, _ = nodes.tries("x", f"printf '\\n\\n' | omview attach {job.name}")
        output = nodes.run("x", f"omview logs {job.name}").replace("waits\n", "")
        same("ended with", (status, output), (0, unmoved("x", command)))
        same("ended on", job.facts()["node"], route[1])


def is_saved(route: str, command: str) -> None:
    """It is saved in a file on one node, and resumes from that on the second."""
    name = f"saved-{os.urandom(3).hex()}"
    with Process(route[0], f"cd /srv/victims; omview run --name {name} -- {command}") as first:
        first.waits()
        nodes.run(route[0], f"omview save {name} /srv/{name}")
        _, before = first.result()
    with Process(route[1], f"omview resume /srv/{name}; exit $?") as second:
        second.go("\n\n")
        second.ends_with(unmoved("x", command).removeprefix(before))


def is_adopted(route: str, command: str) -> None:
    """It was started without omview.  This case has a cluster of its own, whose engines are root's."""
    # Root on x may have fewer capabilities.  And a process is not adopted while its shell has the same input.
    line = f"cd /srv/victims; setpriv --bounding-set=-all {command} <&0 & exec </dev/null; wait $!"
    with cluster.of_root(route), Process(route[0], line, "root") as process:
        process.waits()
        nodes.run(route[0], f"omview migrate $(pgrep -nfx '{command}') {route[1]}", "root")
        nodes.run(route[1], f"pgrep -fx '{command}'")
        process.ends_with(unmoved("x", command))
