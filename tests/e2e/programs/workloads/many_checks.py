import pytest
from common import *


@pytest.mark.parametrize("n", range(240))
def test_result(n, tmp_path, capsys):
    (tmp_path / "out").write_text(str(crunch(n, 3_000_000)))
    print("done", n)
    assert int((tmp_path / "out").read_text()) == expected(n, 3_000_000)
    assert capsys.readouterr().out == f"done {n}\n"
