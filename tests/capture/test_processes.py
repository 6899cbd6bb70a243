"""What a pod finds out about its processes."""

import os
import socket

import pytest

from omcore.capture import pod_processes
from omcore.capture.kind import Changed
from omcore.capture.state import CarriedState
from omcore.capture.tracing import in_child
from omcore.capture.tracing.interrupted_calls import Waits

PAPERS = ["1000 1000 1000 1000", "100 100 100 100", "4 27", "0000000000000000", "1"]


def test_a_living_process_of_another_user_is_overprivileged_and_a_zombie_is_not(children):
    child, user = children.holding(), os.getuid() + 1
    assert pod_processes.overprivileged(child.tasks, user) == ["cat"]
    assert pod_processes.overprivileged(child.kill().tasks, user) == []


def test_a_zombie_has_no_credentials(children):
    child = children.holding()
    thread = f"{child.pid}/{child.pid}"
    assert pod_processes.credentials(child.tasks)[thread][0].split() == [str(os.getuid())] * 4
    assert pod_processes.credentials(child.kill().tasks) == {thread: []}


@pytest.mark.parametrize(
    ("came", "groups", "said"),
    [
        ({"2/2": PAPERS}, None, ""),
        ({"2/2": []}, None, ""),
        ({}, None, "its task 2/2 is missing"),
        ({"2/2": PAPERS, "2/3": PAPERS}, None, "it has a task 2/3 that the original lacked"),
        ({"2/2": [*PAPERS[:4], "0"]}, None, "NoNewPrivs of its task 2/2 was 1 and would be 0"),
        ({"2/2": [*PAPERS[:2], "", *PAPERS[3:]]}, None, "Groups of its task 2/2 was 4 27 and would be empty"),
        ({"2/2": [*PAPERS[:2], "9", *PAPERS[3:]]}, "9", ""),
    ],
)
def test_a_copy_must_have_the_credentials_of_its_original(came, groups, said):
    assert pod_processes.difference({"2/2": PAPERS}, came, groups) == said


def test_a_job_with_an_ipc_namespace_of_its_own_counts_as_having_a_segment(children):
    child = children.python("failed = libc.unshare(0x10000000 | 0x08000000)")
    if child.ask("failed"):
        pytest.skip("no user namespaces")
    assert pod_processes.system_v(child.pid) == (1, 0, 0)


def test_a_helper_of_the_pod_gets_its_descriptors_and_is_not_the_jobs():
    def as_pod():
        ours, theirs = os.pipe()
        pid = pod_processes.start_own("helper", [theirs], lambda: os.write(theirs, b"done"))
        counted = pid in pod_processes.pids()
        with open(ours, "rb") as answer:
            return [answer.read(), counted, os.waitpid(pid, 0)[1]]

    assert list(in_child.run(as_pod)) == [b"done", False, 0]


def test_what_is_no_open_socket_is_not_borrowed(children, keep):
    sock = keep(socket.socket(socket.AF_UNIX))
    child = children.holding(sock)
    places = [(child.pid, fd) for fd in (0, sock.fileno() + 1, sock.fileno())]
    assert [fd for _, fd, _ in pod_processes.borrow_sockets(places)] == [sock.fileno()]


def test_a_process_that_was_stopped_on_its_way_to_the_dump_has_changed(children, images):
    child = children.holding()
    state = CarriedState(child.pid)
    state.collect(child.tasks, Waits())
    images.put(f"core-{child.pid}.img", {3: {1: 1}})
    state.collect_again(images.fd, child.tasks)
    images.put(f"core-{child.pid}.img", {3: {1: 3}})
    with pytest.raises(Changed, match="just stopped or continued"):
        state.collect_again(images.fd, child.tasks)
