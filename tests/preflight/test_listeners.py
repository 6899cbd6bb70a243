"""A job that listens at one address needs that address at its destination."""

import os
import socket

import pytest

from omcore.preflight.preflight import check_needs, examine, needs_of
from omcore.types import replace

pytestmark = pytest.mark.io


def test_a_listener_is_refused_where_its_address_is_missing():
    with socket.create_server(("127.0.0.7", 0)):
        needs = needs_of(examine(os.getpid()))
    assert "127.0.0.7" in needs.listens_at
    elsewhere = replace(needs, datagrams=(), listens_at=("127.0.0.7", "0.0.0.0", "192.0.2.1", "::1", "nonsense"))
    assert [check.text for check in check_needs(elsewhere) if check.code == "address_missing"] == [
        "It listens at the address 192.0.2.1, which this node does not have"
    ]
