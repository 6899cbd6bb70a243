"""What a job has done on its node tells how long it would wait for its home's files."""

from omcore.decisions.balancing_rules import MOSTLY_FILES
from omcore.decisions.file_cost import Done, FileCost

NOTHING = Done()


def after(seconds, each_second, first=NOTHING, waiting=0):
    cost, found = FileCost(0.0), None
    for now in range(1, seconds + 1):
        found = cost.measure(Done(*(a + now * b for a, b in zip(first, each_second, strict=True))), waiting, now)
    return found


def test_a_job_that_makes_many_small_files_or_streams_mostly_uses_its_files():
    assert after(3, Done(1.0, write_calls=5000, disk_written_bytes=5000 * 4096)) > MOSTLY_FILES
    assert after(3, Done(1.0, disk_read_bytes=400 << 20)) > MOSTLY_FILES


def test_writes_to_a_pipe_or_a_device_cost_nothing_and_a_log_little():
    assert after(3, Done(1.0, write_calls=10**6)) == 0
    assert 0 < after(3, Done(1.0, write_calls=10**6, disk_written_bytes=4096)) < 0.01


def test_what_a_job_has_read_at_its_start_fades():
    loads = Done(disk_read_bytes=1 << 30)
    assert after(2, Done(1.0), loads) > MOSTLY_FILES > 0.05 > after(60, Done(1.0), loads)


def test_a_guest_is_judged_by_the_time_for_which_it_waits():
    assert after(5, Done(0.2), waiting=1) > MOSTLY_FILES
