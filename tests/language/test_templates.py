"""The placeholders of `run --each FILE -- COMMAND`."""

import shutil
import subprocess

import pytest

from omcore.errors import UsageError
from omcore.language.templates import Template
from omview.cli.list_file import filled_in

LINES = ["a.txt", "d/a.tar.gz", "d.x/a", "/a", "/", "d/e/", "d//e.", ".rc", "d/.rc", "..", "./a b.c d", "a/", "//a"]
LINES += ['it\'s $(echo x) `y` "z".q', "{.}", "*.*", "grün/ö.ü"]
ALL = ("{}", "{.}", "{/}", "{//}", "{/.}", "{#}")


@pytest.mark.io
@pytest.mark.skipif(not shutil.which("parallel"), reason="needs GNU parallel")
@pytest.mark.parametrize(
    "command",
    [("printf", r"<%s>\n", *ALL, "x{/.}.{#}y"), (f"printf '<%s>' {' '.join(ALL)} | cat; echo",), ("echo  a",)],
)
def test_the_placeholders_give_what_they_give_in_gnu_parallel(tmp_path, command):
    (file := tmp_path / "lines").write_text("".join(f"{line}\n" for line in LINES))
    ours = subprocess.check_output(["bash", "-c", "\n".join(filled_in(str(file), command, print))], cwd=tmp_path)
    theirs = ["parallel", "--will-cite", "-k", "-a", file, *["-q"] * (len(command) > 1), *command]
    assert ours == subprocess.check_output(theirs, cwd=tmp_path, env={"PATH": "/usr/bin:/bin", "HOME": tmp_path})


def test_any_placeholder_keeps_the_line_from_coming_last():
    assert Template(("cp", "{/}", "{//}/{/.}.{#}")).filled("d/a.txt", 7) == "cp a.txt d/a.7"


def test_braces_after_a_dollar_are_left_to_the_shell():
    assert Template(("sh", "-c", "echo ${#} ${1}", "sh")).filled("a", 1) == "sh -c 'echo ${#} ${1}' sh a"


@pytest.mark.parametrize("word", ["{1}", "x{2/.}", "{-1}", "{%}", "{= s/a/b/ =}"])
def test_other_placeholders_of_parallel_are_refused_unless_the_command_has_empty_braces(word):
    with pytest.raises(UsageError, match="is not a placeholder"):
        Template(("cp", word, "{.}"))
    assert word in Template(("grep", word, "{}")).filled("a", 1)


@pytest.mark.parametrize(
    "line", ['echo "{}"', "echo 'a {.}'", "echo `cat {}`", 'echo "$(cat {})"', r"echo \{}", "echo ${}"]
)
def test_a_line_for_the_shell_is_refused_if_a_value_would_not_stay_text(line):
    with pytest.raises(UsageError, match="Nothing was run"):
        Template((line,), is_shell_line=True)


def test_a_program_with_a_blank_in_its_name_is_no_line_for_the_shell(tmp_path):
    (program := tmp_path / "my sim").touch(0o755)
    (tmp_path / "lines").write_text("1\n")
    assert filled_in(str(tmp_path / "lines"), (str(program),), print) == [f"'{program}' 1"]


@pytest.mark.io
@pytest.mark.parametrize(
    ("line", "printed"),
    [
        ("echo {1..{}} $(({} * 2 + {#}))", "1 2 5"),
        ("a=(p q r); x=abcd; echo ${a[{}]} ${x:{}}", "r cd"),
        ("x=a x2=b; echo $x{}", "a2"),
        ("echo {}>f; cat f", "2"),
    ],
)
def test_a_number_works_in_a_shells_arithmetic_and_joins_no_name_or_descriptor(tmp_path, line, printed):
    command = Template((line,), is_shell_line=True).filled("2", 1)
    assert subprocess.check_output(["bash", "-c", command], cwd=tmp_path, text=True) == f"{printed}\n"
