"""Fixtures of the command-line tests."""

import pytest

from omview.cli.root import run_cli
from tests.omview.cli.fake import FakeClient, Omview, Said


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> FakeClient:
    fake = FakeClient()

    async def connect() -> FakeClient:
        return fake

    monkeypatch.setattr("omcore.client.connect", connect)
    return fake


@pytest.fixture
def omview(capsys: pytest.CaptureFixture[str]) -> Omview:
    def call(*words: str) -> Said:
        code = run_cli(words)
        out, err = capsys.readouterr()
        return Said(code, out, err)

    return call
