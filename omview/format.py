"""Numbers, sizes and times as text of limited width.  Pure.

None means "not known" and becomes `?`.  Zero becomes `·` in tables that hold many zeros.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import lru_cache

lazy from rich.cells import cell_len, set_cell_size  # 18 ms, which a listing in plain letters can do without

from omcore.types import MoveView

ZERO = "·"
UNKNOWN = "?"
WIDE_FROM = "\u0300"  # all printable characters before it take one cell


def load(value: float | None) -> str:
    """Format runnable threads per core in at most four cells: `2.31`, `12.3`, `123`."""
    if value is None:
        return UNKNOWN
    if value < 9.995:
        return f"{value:.2f}"
    return f"{value:.1f}" if value < 99.95 else f"{value:.0f}"


def cores(value: float) -> str:
    """Format how many cores a node may use: `8`, `0.67`."""
    return f"{round(value, 2):g}"


def percent(value: float | None) -> str:
    """Format a percentage without the percent sign: `99`."""
    return UNKNOWN if value is None else f"{value:.0f}"


def cpu(value: float | None) -> str:
    """Format a process's CPU use in percent of one core: `398`, `12`, `<1`, and `·` for nothing."""
    if value is None:
        return UNKNOWN
    if value < 0.05:
        return ZERO
    return "<1" if value < 1 else f"{value:.0f}"


def mem(size: int | None) -> str:
    """Format bytes for a table, in powers of 1024, at most four cells: `8M`, `210M`, `1.2G`, `31G`."""
    if size is None:
        return UNKNOWN
    if size <= 0:
        return ZERO
    if size < 1024:
        return f"{size}B"
    value, unit = size / 1024, "K"
    for following in "MGTP":
        if value < 999.5:
            break
        value, unit = value / 1024, following
    if unit in "KM" or value >= 9.95:
        return f"{value:.0f}{unit}"
    return f"{value:.1f}{unit}"


def size(value: int | None) -> str:
    """Format bytes for a sentence: `1.2 GiB`, `84 MiB`."""
    if value is None:
        return UNKNOWN
    if value < 1024:
        return f"{value} bytes"
    amount, unit = value / 1024, "KiB"
    for following in ("MiB", "GiB", "TiB", "PiB"):
        if amount < 999.5:
            break
        amount, unit = amount / 1024, following
    return f"{amount:.1f} {unit}" if unit[0] not in "KM" and amount < 99.95 else f"{amount:.0f} {unit}"


def gib(value: int | None) -> str:
    """Format bytes as a bare number of GiB, whole from 100 on: `41.2`, `224`."""
    if value is None:
        return UNKNOWN
    amount = value / 1024**3
    return f"{amount:.1f}" if amount < 99.95 else f"{amount:.0f}"


def rate_unit(bytes_per_second: float) -> tuple[float, str]:
    """Return the size and name of the unit in which a rate has at most three digits."""
    for unit, name in ((1.0, "B/s"), (1e3, "kB/s"), (1e6, "MB/s")):
        if bytes_per_second < 999.5 * unit:
            return unit, name
    return 1e9, "GB/s"


def rate(bytes_per_second: float | None) -> tuple[str, str]:
    """Format a rate as number and unit: `400`, `kB/s`."""
    if bytes_per_second is None:
        return UNKNOWN, ""
    unit, name = rate_unit(bytes_per_second)
    value = bytes_per_second / unit
    return f"{value:.1f}" if value < 9.95 and unit > 1 else f"{value:.0f}", name


def short_rate(bytes_per_second: float | None) -> str:
    """Format a rate in at most four cells: `400k`, `1.2M`."""
    number, unit = rate(bytes_per_second)
    return number + unit[:1]


def with_pid(name: str, pid: int | None) -> str:
    """Format a name with its PID, if it has one: `nap (PID 22)`."""
    return name + pid_suffix(pid)


def pid_suffix(pid: int | None) -> str:
    """Format a PID to follow a name.  Without its label it would read as part of the name."""
    return f" (PID {pid})" if pid and pid > 0 else ""


def freeze(seconds: float | None) -> str:
    """Format how long a job was frozen: `0.42 s`, from ten seconds on `11 s`."""
    if seconds is None:
        return UNKNOWN
    return f"{seconds:.2f} s" if seconds < 9.995 else f"{seconds:.0f} s"


def about(seconds: float) -> str:
    """Format a forecast duration, with fewer digits: `0.6 s`, `11 s`."""
    return f"{seconds:.1f} s" if seconds < 9.95 else f"{seconds:.0f} s"


def gain(seconds: float) -> str:
    """Format the time a job is expected to save: `9.0 s`, `2 h 10 m`; `<0.1 s` for one that has just begun."""
    return age(seconds) if seconds >= 0.05 else "<0.1 s"


def age(seconds: float | None) -> str:
    """Format an age, idle time or uptime: `0.4 s`, `19 s`, `4 min`, `1 h 50 m`, `41 d`."""
    if seconds is None:
        return UNKNOWN
    seconds = max(0.0, seconds)
    if seconds < 9.95:
        return f"{seconds:.1f} s"
    if seconds < 60:
        return f"{int(seconds)} s"
    if seconds < 3600:
        return f"{int(seconds // 60)} min"
    if seconds < 86400:
        hours, minutes = divmod(int(seconds // 60), 60)
        return f"{hours} h {minutes} m" if minutes else f"{hours} h"
    return f"{int(seconds // 86400)} d"


def cpu_time(seconds: float) -> str:
    """Format the CPU time used so far: `1:09:31`, under an hour `9:31`."""
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02}:{rest:02}" if hours else f"{minutes}:{rest:02}"


def clock(moment: float, seconds: bool = True) -> str:
    """Format the time of day of a Unix time, in the viewer's zone, 24 h."""
    return time.strftime("%H:%M:%S" if seconds else "%H:%M", time.localtime(moment))


def day(moment: float) -> str:
    """Format the day of a Unix time, in the viewer's zone: `27 Nov`."""
    return time.strftime("%d %b", time.localtime(moment)).lstrip("0")


def stamp(moment: float, now: float) -> str:
    """Format a time in eight cells: its time of day, or its day if that was over 20 hours ago."""
    return clock(moment) if now - moment < 20 * 3600 else f"{day(moment):<8}"


def count(number: int, one: str, many: str = "") -> str:
    """Format a number with its noun: `1 guest`, `3 guests`."""
    return f"{number} {one if number == 1 else many or one + 's'}"


def some(names: Sequence[str]) -> str:
    """Join names for a sentence: the first three, and how many more there are."""
    return ", ".join(names[:3]) + (f" and {len(names) - 3} more" if len(names) > 3 else "")


def cells(text: str) -> int:
    """Return the number of terminal cells that a text takes."""
    return len(text) if text.isascii() else _cells(text)


@lru_cache(maxsize=4096)
def _cells(text: str) -> int:
    if max(text) < WIDE_FROM:
        return len(text)
    return cell_len(text)


def crop(text: str, width: int) -> str:
    """Cut a text to `width` cells; a shorter text stays as it is."""
    if width <= 0:
        return ""
    if text.isascii():
        return text[:width]
    if cells(text) <= width:
        return text
    return set_cell_size(text, width)


def pad(text: str, width: int) -> str:
    """Fill a text with blanks to `width` cells."""
    return text + " " * (width - cells(text))


def cut(text: str, width: int) -> str:
    """Cut a sentence at its end with `…`, so that it fits."""
    return text if cells(text) <= width else crop(text, width - 1) + "…" if width > 0 else ""


@lru_cache(maxsize=2048)
def cut_middle(text: str, width: int) -> str:
    """Cut a command or path in the middle, leaving 60 % head and 40 % tail: its end matters as much as its start."""
    if cells(text) <= width:
        return text
    if width < 3:
        return crop(text, width)
    head = max(1, (width - 1) * 6 // 10)
    tail = width - 1 - head
    end = text[-tail:] if text.isascii() else text[-5 * tail :]  # a character has up to four combining marks
    while cells(end) > tail:
        end = end[1:]
    start = crop(text, head)
    return start + "…" + " " * (width - 1 - cells(start) - cells(end)) + end


def with_hint(text: str, hint: str) -> str:
    """Append a hint to an error text, adding the full stop between them if it is missing."""
    return f"{text}{'' if text.endswith(('.', '?', '!', ':')) else '.'} {hint}".strip() if hint else text


def wrap(text: str, width: int, limit: int) -> list[str]:
    """Wrap a text to at most `limit` lines of `width` cells; longer words are broken, the last line is cut."""
    if width < 1 or limit < 1:
        return []
    lines = [""]
    for given in text.split():
        word = given
        if lines[-1] and cells(lines[-1]) + 1 + cells(word) <= width:
            lines[-1] += " " + word
            continue
        if lines[-1]:
            lines.append("")
        while cells(word) > width:
            head = crop(word, width)
            lines[-1] = head
            lines.append("")
            word = word[len(head.rstrip()) :] if head.rstrip() else ""
        lines[-1] = word
    lines = [line for line in lines if line]
    if len(lines) > limit:
        lines = [*lines[: limit - 1], cut(" ".join(lines[limit - 1 :]), width)]
    return lines


def moved(move: MoveView) -> str:
    """Return the bytes of a move so far: `1.4 of 2.2 GiB`, with the rate while it copies ahead; "" for none."""
    if not move.bytes_total:
        return size(move.bytes_done) if move.bytes_done else ""
    done, total = size(move.bytes_done), size(move.bytes_total)
    speed = f", {size(move.ahead.bytes_per_s)}/s" if move.ahead and move.copies_ahead else ""
    return f"{done.removesuffix(total[-4:])} of {total}{speed}"
