"""Which losses a user's consent covers, and how front ends come by it."""

import pytest

from omcore.errors import LOSS, TRANSIENT, Refused
from omcore.preflight.obstacles import first_obstacle
from omcore.types import Check, replace
from omcore.types.losses import ANY_LOSS, for_job, of_job, unaccepted, words_for
from omview.losses import with_consent


def loss(code, text):
    return Check.warning(code, text, "Wait.", loss=True)


LOG = loss("scratch_shared", "sh 41 also has /tmp/log1 open for writing")
OTHER_LOG = loss("scratch_shared", "sh 41 also has /tmp/log2 open for writing")
PORT = loss("tcp_listen", "web 7 listens on 0.0.0.0:80: after the move it is reached at the other node")
CLOSES = loss("tcp_closes", "TCP connection of web 7 to 127.0.0.1:9 closes")


def test_a_loss_is_an_obstacle_until_it_is_accepted():
    found = first_obstacle([LOG], accept=())
    assert (found.error_code, found.text, found.hint) == (LOSS, LOG.text, "Wait. To accept that: omview migrate --yes")
    for accept in (words_for([LOG]), ("scratch_shared",), ANY_LOSS):
        assert first_obstacle([LOG], accept=accept) is None


def test_consent_covers_neither_another_kind_nor_a_second_file_or_port():
    other_port = replace(PORT, text=PORT.text.replace(":80", ":81"))
    assert unaccepted([LOG, OTHER_LOG, PORT], words_for([LOG])) == (OTHER_LOG, PORT)
    assert unaccepted([PORT, other_port], words_for([PORT])) == (other_port,)


def test_consent_outlasts_a_process_and_the_next_directory_of_a_walk():
    assert not unaccepted([replace(LOG, text=LOG.text.replace("sh 41", "sleep 5000"))], words_for([LOG]))
    assert not unaccepted([loss("file_numbers", "find knows /b")], words_for([loss("file_numbers", "find knows /a")]))


def test_tcp_close_accepts_only_its_own_loss_and_only_for_a_person():
    assert unaccepted([CLOSES, PORT]) == (PORT,)
    assert first_obstacle([CLOSES], unasked=True, accept=ANY_LOSS) == CLOSES


def test_consent_overrides_no_refusal():
    for code in ("device", "unknown"):
        assert first_obstacle([LOG, Check.refusal(code, "no")], accept=ANY_LOSS).code == code


def test_a_move_is_tried_again_only_if_all_its_losses_pass():
    passing = replace(PORT, transient=True)
    assert first_obstacle([passing], accept=()).error_code == TRANSIENT
    assert first_obstacle([passing, LOG], accept=()).error_code == LOSS


def test_a_drain_accepts_a_loss_only_for_the_job_that_was_named():
    accept = of_job("a1", words_for([LOG]))
    assert (unaccepted([LOG], for_job("a1", accept)), unaccepted([LOG], for_job("b2", accept))) == ((), (LOG,))
    assert not unaccepted([LOG], for_job("b2", ANY_LOSS))


async def questions(now, answers):
    """Move a job with the losses `now`.  An answer is a no, or a yes with the losses that appear meanwhile."""
    asked = []

    async def attempt(accept):
        if found := first_obstacle(now, accept=accept):
            raise Refused(found.text, code=found.error_code)

    async def checks():
        return now

    async def agrees(losses):
        asked.append(losses)
        now.extend((answer := answers.pop(0)) or ())
        return answer is not False

    await with_consent(attempt, checks, agrees)
    return asked


async def test_a_loss_that_appears_during_the_question_gets_a_question_of_its_own():
    assert await questions([], []) == []
    assert await questions([LOG, PORT], [[OTHER_LOG], []]) == [(LOG, PORT), (OTHER_LOG,)]
    with pytest.raises(Refused, match="log2"):
        await questions([LOG], [[OTHER_LOG], False])
