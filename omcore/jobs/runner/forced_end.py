"""Ends a job at once, without waiting for its processes or for its home's files."""

from __future__ import annotations

import signal

from omcore.handoff import inputs
from omcore.handoff.records import CopyState, End, How, bounded
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.protocol.frames import STREAMS


def force_end(copy: LocalCopy, lost: str = "") -> bool:
    """Kill a running job, as cancelled or, with a reason, as `lost`.  Return False if it is not running."""
    record, pod = copy.record, copy.pod
    if record is None or pod is None or record.state is not CopyState.RUNNING or record.rebuild or copy.beginning:
        return False
    output = copy.streams.undelivered(())
    totals = tuple(output.counters.acked[name] + len(output.data[name]) if output else 0 for name in STREAMS)
    pod.signal(pod.counters.signals_taken + 1, signal.SIGKILL, others=signal.SIGKILL)
    end = (
        End(How.LOST, 255, totals, bounded(lost)) if lost else End(How.KILLED, -signal.SIGKILL, totals, cause="cancel")
    )
    copy.feed(inputs.JobExited(record.pod, end))
    copy.ending.hurry.set()
    return True
