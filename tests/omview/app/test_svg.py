"""The pictures of `make screenshots`."""

from xml.etree import ElementTree

from rich.segment import Segment

from tests.support import demo
from tests.support.appkit import running
from tools.demo import svg


def parsed(*frames):
    return ElementTree.fromstring(svg.picture(frames, 80, "#000"))


async def test_a_picture_has_the_dialog_and_the_screen_behind_it():
    async with running(demo.DemoClient(), "R", *"<b>&") as (app, _):
        words = " ".join(parsed(svg.frame_of(app)).itertext())
    assert all(one in words for one in ("Run a new job", "<b>&", "Cluster"))


def test_only_rows_that_change_are_animated():
    same, before, after = (svg.row_of((Segment(word),)) for word in ("same", "before", "after"))
    rows = parsed((same, before), *[(same, after)] * 3).findall("{*}g")
    times = [("".join(row.itertext()), *(one.get("keyTimes") for one in row.findall("{*}animate"))) for row in rows]
    assert times == [("same",), ("before", "0;0.0000;0.2500"), ("after", "0;0.2500;1.0000")]
