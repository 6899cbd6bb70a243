"""Signal masks in the images, an ignored SIGTRAP, and what wait() reports of a stopped child."""

import os
import signal

import pytest

from omcore.capture import pod_processes
from omcore.capture.kinds.signals import early_signals, ignored_traps
from omcore.capture.kinds.signals.stop_reports import StopReports
from omcore.capture.tracing import stops
from omcore.host.linux import kernel, procfs
from tests.support.capturekit import encoded, tree
from tests.support.waiting import wait_for


def test_a_thread_is_restored_with_all_signals_blocked_but_sigcont(images):
    images.put("core-2.img", {1: 1, 3: {1: 1, 5: 2}, 5: {5: 0, 6: 2}})
    early_signals.block(images.fd, [early_signals.Mask(2, 2, 2)])
    held = 2**64 - 1 - (1 << signal.SIGCONT - 1)
    assert images.get("core-2.img") == encoded({1: 1, 3: {1: 1, 5: held}, 5: {5: 0, 6: held}})


def test_sigtrap_is_ignored_again_unless_it_has_got_a_handler(children):
    reset, handling = children.holding().stop().pid, children.python("signal.signal(signal.SIGTRAP, print)").stop().pid
    ignored_traps.ignore_again([reset, handling])
    assert ignored_traps.find([reset, handling]) == [reset]


def loaded(**reports):
    kind, none = StopReports(), dict.fromkeys(("stopped", "continued", "heard", "unread", "pending"), [])
    kind.load(tree(saved={"reports": none | reports}))
    return kind


@pytest.mark.parametrize(("pid", "number"), [(1, signal.SIGTSTP), (2, signal.SIGKILL)])
def test_a_pending_stop_for_the_shim_or_by_another_signal_is_refused(pid, number):
    with pytest.raises(ValueError, match="stop reports are damaged"):
        loaded(pending=[[pid, int(number)]])


class Family:
    """A stopped process, and its stopped child in a group of its own.  The child ends if its handler runs."""

    def __init__(self, children, handles=False):
        self.parent = children.python(
            f"signal.signal(signal.SIGTSTP, (lambda *_: os._exit(0)) if {handles} else signal.SIG_DFL)\n"
            "if not (pid := os.fork()):\n"
            "    os.setpgid(0, 0); os.kill(os.getpid(), signal.SIGSTOP); signal.pause()\n"
            "os.waitid(0, 0, os.WSTOPPED | os.WNOWAIT)"
        )
        self.pid = self.parent.ask("pid")
        self.parent.stop()

    def save(self):
        kind, job = StopReports(), tree(self.parent, self, saved={})
        kind.collect_again(job)
        kind.save(job)
        return [number for _, number, _ in job.saved["reports"]["stopped"]]

    def give(self, number):
        loaded(stopped=[[self.pid, int(number), 1]]).give(tree())

    def reported(self):
        return self.parent.ask("os.waitpid(pid, os.WUNTRACED | os.WNOHANG)[1] >> 8")


@pytest.mark.parametrize("number", [0, signal.SIGSTOP, signal.SIGTSTP])
def test_a_parent_hears_of_the_stop_that_it_had_yet_to_collect(children, number):
    (family := Family(children)).give(number)
    assert family.reported() == number


def test_a_child_that_handles_its_stop_signal_by_now_does_not_get_it(children):
    (family := Family(children, handles=True)).give(signal.SIGTSTP)
    assert not pod_processes.pending(family.pid, signal.SIGTSTP)
    assert int(procfs.status(family.pid)["SigBlk"], 16) == 0
    os.kill(family.pid, signal.SIGCONT)
    wait_for(lambda: procfs.state(family.pid) in "SZ")
    assert procfs.state(family.pid) == "S"


def test_a_restore_fails_if_the_parent_does_not_stop(children, monkeypatch):
    monkeypatch.setattr(stops, "_STANDS_S", 0)
    (family := Family(children)).parent.run("")
    with pytest.raises(ValueError, match="does not stop"):
        family.give(signal.SIGSTOP)


@pytest.mark.skipif(kernel.VERSION < (5, 17), reason="/proc does not show the report")
def test_the_report_is_read_from_proc(children):
    assert Family(children).save() == [signal.SIGSTOP]


def test_under_an_old_kernel_the_parent_is_asked(children, monkeypatch):
    monkeypatch.setattr(kernel, "VERSION", (5, 10))
    family = Family(children)
    assert family.save() == [signal.SIGSTOP]
