"""Lines of `who`."""

from omcore.host.sensors.logins import parse_who

DEBIAN_13 = """\
ana      sshd pts/0   Dec 25 02:51 (10.98.1.2)
ana      sshd         Dec 25 02:50 (10.98.1.2)
"""


def test_the_terminal_is_found_with_and_without_a_service_before_it() -> None:
    assert parse_who(DEBIAN_13) == {"pts/0": "10.98.1.2"}
    assert parse_who("ben      pts/3        2026-12-25 02:51 (ash)\nben      tty1  2026-12-25 02:00") == {
        "pts/3": "ash"
    }
