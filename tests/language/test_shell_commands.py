"""Where the commands of an `--each` list end."""

import subprocess

import pytest

from omcore.language.shell_commands import Unfinished, commands_of

WHOLE = [
    "echo one \\\n  two",
    "echo even \\\\",
    "echo no # continuation \\",
    "echo it # isn't open",
    "echo a#'\nb'",
    "echo 'a\n\n# no comment\n'",
    'echo "a \\"\n$(echo ")\n")"',
    "echo `echo a\necho b`",
    'echo ${unset:-a\n} "${unset:-it\'s}" $((1 <<\n2)) $# ${#PWD}',
    "echo a |\n\n  # why\n  cat &&\necho b ||\necho c",
    "cat <<A; cat <<-'B C'\nit's \\\nA\n(\nA\n\tfi \\\n\tB C",
    "echo $(cat <<A\n)\nA\n)",
    "if true\nthen echo fi\nelse\n  :\nfi >&2",
    "for word in do done\ndo echo $word\ndone | cat",
    "for word do if true; then :; fi\ndone",
    "while false; do\n  :\ndone",
    "! until true; do\n  :\ndone || :",
    "case a in\n  (b|if) ;;\n  a) echo $(case b in b) echo c;; esac)\nesac",
    "{ echo }\n{ :; } }",
    "(\necho a\n)",
    "greet()\n{\necho a\n}",
    "echo if for { case done",
    "true &",
    "echo a b | cut -f1 -d\\ ",
]


@pytest.mark.parametrize("command", WHOLE)
def test_a_command_is_kept_whole_and_takes_nothing_of_its_neighbours(command):
    assert list(commands_of(f"echo before\n{command}\n\n # note\necho after")) == ["echo before", command, "echo after"]
    shell = subprocess.run(["/bin/sh", "-c", f"{command}\necho after"], capture_output=True, text=True, check=True)
    assert shell.stdout.endswith("after\n")


@pytest.mark.parametrize(
    "rest",
    [
        *("echo \\", "echo a\\\n", "echo don't\necho b", 'echo "a', "echo `a", "echo $(a\nb", "echo ${a", "echo $((1"),
        *("a |\n\n", "a &&\n# b", "cat <<A\n A", "if a; then\nb", "for a in b", "case a in", "case a in b) c", "{ a }"),
        *("(a", "f()", "fi", "do a", "a)", "| b", "&& b", "echo a \\ \n  b", "(" * 5000),
    ],
    ids=lambda rest: rest[:20],
)
def test_a_command_without_its_end_or_beginning_is_named_by_its_line(rest):
    with pytest.raises(Unfinished, match=r"^line 3: "):
        list(commands_of(f"true\n\n{rest}"))


def test_plain_lines_need_no_scanner(monkeypatch):
    monkeypatch.delattr("omcore.language.shell_commands._Scanner.end_of_command")
    lines = [f"convert 'in {n}.png' \"$HOME/{n}\" ${{OUT}} >log 2>&1 && echo ok | cat" for n in range(100_000)]
    assert list(commands_of("\n".join(lines))) == lines
