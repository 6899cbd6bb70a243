"""Which tests `make test-changed` chooses."""

import subprocess

import pytest

from tools.checks.changed import changed_files, chosen_for


@pytest.mark.parametrize(
    ("file", "tests"),
    [
        ("omcore/handoff/deleted.py", {"tests/handoff"}),
        ("omcore/shim/ahead/skipping.py", {"tests/shim", "tests/pods", "tests/moves", "tests/kinds"}),
        ("omview/batch/run.py", {"tests/omview", "tests/slurm"}),
        ("tests/e2e/conftest.py", {"tests/e2e"}),
        ("tests/test_rules.py", {"tests/test_rules.py"}),
        ("tests/test_deleted.py", set()),
        ("tests/support/tiers.py", set()),
        ("omcore/errors.py", set()),
    ],
)
def test_a_file_leads_to_the_tests_of_its_folder(file, tests):
    assert chosen_for(file) == tests


def test_a_change_is_all_that_the_branch_has_done_whether_committed_or_not(tmp_path):
    script = """
        commit() { git add .; git -c user.name=a -c user.email=a@b -c commit.gpgsign=false commit -qm words; }
        git init -qb trunk; for name in same edited moved; do echo $name >$name; done; commit
        git branch work; touch later; commit; git checkout -q work
        mv moved arrived; commit; echo more >>edited; touch 'new file'
    """
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)
    assert changed_files("trunk", tmp_path) == ["arrived", "edited", "moved", "new file"]
