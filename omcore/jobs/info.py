"""What a runner knows about a guest besides its record: enough to become its home if necessary."""

from __future__ import annotations

from typing import Annotated, get_args

import msgspec

from omcore.common.text import clean
from omcore.preflight.surroundings import ELSEWHERE
from omcore.protocol.messages import Causes
from omcore.runtime.peer_text import plain_name
from omcore.types import CheckpointPolicy, Files, JobId, Resources, replace
from omcore.types.input_mark import InputMark
from omcore.types.leases import Lease

NAME_CHARS = 64
COMMAND_CHARS = 512
CWD_CHARS = 512
WISH_WORDS, WISH_CHARS = 12, 200
OLDEST_S = 100 * 366 * 86400.0


class About(msgspec.Struct, frozen=True):
    """A job's description, sent by its home with a launch or move.  It uses ages, because clocks differ."""

    name: str = ""
    command: tuple[str, ...] = ()
    user: str = ""
    cwd: str = ""
    tty: tuple[int, ...] = ()
    files: Files = "check"
    locked: bool = False
    wishes: tuple[str, ...] = ()  # placement rules, split into words
    moves: int = 0
    age_s: float = 0.0
    noted: float = 0.0  # Unix time of receipt, by the receiver's clock
    checkpoints: CheckpointPolicy | None = None
    uid: Annotated[int, msgspec.Meta(ge=-1, lt=1 << 32)] = -1  # of its owner; told with checkpoints only
    request: Resources | None = None  # what is reserved for it wherever it runs
    input: InputMark | None = None  # in an image only: see `omcore.jobs.home.input_marks`
    detached: bool = False  # it was started without a terminal that waits for its output
    task_of: JobId = JobId("")  # the list of which it is a task
    restarts: bool = False  # also when its node is silent
    lease: Lease | None = None  # on the node that gets this description
    causes: Causes | None = None  # never in an image: a job that resumes from one has not been told to end


def checked_about(about: About) -> About:
    """Return `about` with its texts cleaned and its sizes bounded: another node wrote it."""
    room, words = COMMAND_CHARS, []
    for word in about.command[:COMMAND_CHARS]:
        if room <= 0:
            break
        words.append(clean(word, room))
        room -= len(words[-1]) + 1
    return replace(
        about,
        name=plain_name(about.name[:NAME_CHARS]),
        command=tuple(words),
        user=clean(about.user, NAME_CHARS),
        cwd=clean(about.cwd, CWD_CHARS),
        tty=tuple(sorted({one for one in about.tty if one in (0, 1, 2, ELSEWHERE)})),
        files=about.files if about.files in get_args(Files) else "check",
        wishes=tuple(clean(word, WISH_CHARS) for word in about.wishes[:WISH_WORDS]),
        moves=max(0, min(about.moves, 1 << 31)),
        age_s=max(0.0, min(about.age_s, OLDEST_S)),
        noted=0.0,
        task_of=JobId(plain_name(about.task_of[:32])) if about.task_of else about.task_of,
    )
