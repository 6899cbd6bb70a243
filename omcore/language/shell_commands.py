"""Splits the text of a shell script into its commands, each with all of its lines.

This follows the grammar of sh and bash just far enough to find where a command ends.  Mistakes are left to the shell.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

_RESERVED = r"(?:if|then|elif|else|fi|for|select|while|until|do|done|case|esac|function|time|[{}!])(?![^\s;&|<>])"
_PLAIN = r"""(?>[^\n'"`\\()<;&|\#$]++|\$(?!\{)|\$\{\w++\}|<(?!<)|'[^'\n]*+'|"(?>[^"\n`\\$]|\$(?![({]))*+")"""
_SIMPLE_COMMAND = rf"[ \t]*+(?!{_RESERVED}){_PLAIN}++"
_SIMPLE_LINE = re.compile(rf"{_SIMPLE_COMMAND}(?>(?:&&|\|\||[;&|]){_SIMPLE_COMMAND})*+\n")
"""Fast path: matches a line that is certainly a complete command, as most are."""
_NO_COMMAND = re.compile(r"(?>[^\S\n]*+(?:#.*)?\n)*+")
_BLANKS = re.compile(r"(?>[ \t]++|\\\n(?!\Z))*+(?:#.*)?")
_OPERATOR = re.compile(r"\n|;;&?|;&|&&|\|[|&]?|[;&]|<<<|<<-?|[<>][&>|]?|\([ \t]*\)|[()]")
_IN_WORD = re.compile(r"""[^ \t\n;&|<>()'"`\\$]*+""")
_IN_QUOTES = re.compile(r"""[^"`\\$]*+""")
_IN_BRACES = re.compile(r"""[^}'"`\\$]*+""")
_IN_ARITHMETIC = re.compile(r"""[^()`\\$]*+""")
_BACKQUOTES = re.compile(r"`(?>[^`\\]|\\.)*+`", re.DOTALL)
_C_STRING = re.compile(r"\$'(?>[^'\\\n]|\\.)*+'")
_ARITHMETIC_COMMAND = re.compile(r"\(\((?>[^()\n'\"`\\#]|\([^()\n]*+\))*+\)\)")  # its << is no here-document
_SPOILT_CONTINUATION = re.compile(r"(?<=[ \t])\\[ \t]+\n[ \t]+\S")
_PATTERN_REMOVAL = re.compile(r"\w+[#%]")
_QUOTING = re.compile(r"""\\\n|\\(.)|'([^']*)'|"([^"]*)\"""")
_CLOSERS = {"if": "fi", "while": "done", "until": "done", "for": "done", "select": "done", "{": "}"}
_INSIDE = ("then", "elif", "else", "do")
_LAST = ("fi", "done", "esac", "}")


class Unfinished(ValueError):
    """A shell command is unterminated, or continues one that was never opened; `line` counts from 1."""

    def __init__(self, line: int, what: str) -> None:
        super().__init__(f"line {line}: {what}")
        self.line = line


def commands_of(text: str) -> Iterator[str]:
    """Yield the commands of a script, without the blank lines and comments between them.  Raises `Unfinished`."""
    text = text if text.endswith("\n") else text + "\n"
    scanner, at = _Scanner(text), 0
    while (at := _skip(_NO_COMMAND, text, at)) < len(text):
        simple = _SIMPLE_LINE.match(text, at)
        end = simple.end() if simple else scanner.end_of_command(at)
        yield text[at : end - 1]
        at = end


def _skip(pattern: re.Pattern[str], text: str, at: int) -> int:
    found = pattern.match(text, at)
    return found.end() if found else at


class _Scanner:
    """Reads one command at a time; each method moves `_at` past the construct that it is named after."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0
        self._documents: list[tuple[int, str, bool, bool]] = []  # place, last line, without tabs, quoted

    def end_of_command(self, start: int) -> int:
        """Return the position after the newline that ends the command at `start`."""
        self._at = start
        try:
            self._list("", start)
        except RecursionError:
            raise self._error(start, "the command is nested too deeply") from None
        return self._at

    def _error(self, at: int, what: str) -> Unfinished:
        return Unfinished(self._text.count("\n", 0, at) + 1, what)

    def _token(self) -> tuple[str, bool]:
        """Return the next word or operator, and whether it is an operator; "" at the end of the text."""
        start = self._at = _skip(_BLANKS, self._text, self._at)
        if operator := _OPERATOR.match(self._text, start):
            self._at = operator.end()
            if operator[0] == "\n":
                self._here_documents()
            return operator[0], True
        self._word()
        return self._text[start : self._at], False

    def _list(self, closer: str, opened: int) -> str:
        """Read commands up to `closer`, or without one to the end of the line; return the token that ended them."""
        first = True  # a reserved word counts only at the start of a command
        empty = True
        needs_more = ""
        while True:
            token, operator = self._token()
            at = self._at - len(token)
            if not token:
                what = f"`{closer}` is missing" if closer else f"nothing follows `{needs_more}`"
                raise self._error(opened, what)
            if token == "\n":
                if not closer and not needs_more:
                    return token
                first = True
                continue
            if (operator or first) and (token == closer or (closer == "esac" and token in (";;", ";&", ";;&"))):
                return token
            leads = empty and not closer and token in ("|", "||", "&&")
            if leads or token == ")" or (first and (token in _LAST or (token in _INSIDE and not closer))):  # noqa: S105
                raise self._error(at, f"`{token}` continues a command that is not open")
            empty, needs_more = False, ""
            if operator:
                first, needs_more = self._after_operator(token, at, first)
            elif first:
                first, needs_more = self._after_first_word(token, at)

    def _after_operator(self, operator: str, at: int, first: bool) -> tuple[bool, str]:
        """Read what an operator opens; return whether a command may start next, and the token requiring one, or ""."""
        if operator in ("<<", "<<-"):
            word, _ = self._token()
            last = _QUOTING.sub(lambda found: found[1] or found[2] or found[3] or "", word)
            self._documents.append((at, last, operator == "<<-", last != word))
        elif operator == "(":
            self._parentheses(at)
            return first, ""
        elif operator[0] == "(":  # of a function, unless it is an empty array
            return (False, "") if self._text[at - 1] == "=" else (True, "()")
        return operator[0] not in "<>", operator if operator in ("&&", "||", "|", "|&") else ""

    def _parentheses(self, opened: int) -> None:
        if arithmetic := _ARITHMETIC_COMMAND.match(self._text, opened):
            self._at = arithmetic.end()
        else:
            self._list(")", opened)

    def _after_first_word(self, word: str, at: int) -> tuple[bool, str]:
        """Read what a first word opens; return whether a command may start next, and the token requiring one, or ""."""
        if word in ("for", "select", "function") and self._token()[0] == "(":  # its name; or bash's `for ((`
            self._parentheses(self._at - 1)
        if word in _CLOSERS:
            self._list(_CLOSERS[word], at)
        elif word == "case":
            self._case(at)
        elif word == "function":
            return True, word
        elif word not in (*_INSIDE, "!", "time"):
            return False, ""
        return True, ""

    def _case(self, opened: int) -> None:
        self._token()
        while self._token()[0] == "\n":  # up to `in`
            pass
        while True:
            while (word := self._token()[0]) == "\n":
                pass
            if word == "esac":
                return
            while word != ")":
                if not word:
                    raise self._error(opened, "`esac` is missing")
                word = self._token()[0]
            if self._list("esac", opened) == "esac":
                return

    def _here_documents(self) -> None:
        documents, self._documents = self._documents, []
        for opened, last, without_tabs, quoted in documents:
            line, continued = None, False
            while line != last:
                end = self._text.find("\n", self._at)
                if end < 0:
                    raise self._error(opened, f"the here-document has no line `{last}` to end it")
                whole, self._at = self._text[self._at : end], end + 1
                line = None if continued else whole.lstrip("\t") if without_tabs else whole
                continued = not quoted and (len(whole) - len(whole.rstrip("\\"))) % 2 == 1

    def _word(self) -> None:
        while (sign := self._up_to(_IN_WORD)) and sign in "'\"`\\$":
            self._quoted(sign, in_quotes=False)

    def _up_to(self, plain: re.Pattern[str]) -> str:
        """Skip ordinary characters and return the next special one; "" at the end of the text."""
        self._at = _skip(plain, self._text, self._at)
        return self._text[self._at : self._at + 1]

    def _quoted(self, sign: str, in_quotes: bool) -> None:
        """Read the quotation or expansion that begins with `sign`."""
        text, opened = self._text, self._at
        self._at += 1
        if sign == "\\":
            if not in_quotes and _SPOILT_CONTINUATION.match(text, opened):
                raise self._error(opened, "blanks follow the backslash, so it does not continue the line")
            self._at += 1
            if self._at >= len(text):
                raise self._error(opened, "the last line ends in a backslash")
        elif sign == "'":
            self._at = text.find("'", self._at) + 1
        elif sign == "`":
            self._at = found.end() if (found := _BACKQUOTES.match(text, opened)) else 0
        elif sign == '"':
            self._enclosed(_IN_QUOTES, '"', opened, in_quotes=True)
        elif not in_quotes and (found := _C_STRING.match(text, opened)):
            self._at = found.end()
        elif text.startswith("$((", opened):
            self._at += 1
            self._enclosed(_IN_ARITHMETIC, ")", opened, in_quotes=True)
        elif text.startswith("$(", opened):
            self._at += 1
            outer, self._documents = self._documents, []
            self._list(")", opened)
            self._documents = outer
        elif text.startswith("${", opened):
            self._at += 1
            self._enclosed(_IN_BRACES, "}", opened, in_quotes and not _PATTERN_REMOVAL.match(text, self._at))
        elif text.startswith("$$", opened):
            self._at += 1
        if not self._at:
            raise self._error(opened, f"the closing {sign} is missing")

    def _enclosed(self, plain: re.Pattern[str], closer: str, opened: int, in_quotes: bool) -> None:
        while (sign := self._up_to(plain)) != closer:
            if not sign:
                raise self._error(opened, f"the closing {closer} is missing")
            if sign == "(":
                self._at += 1
                self._enclosed(plain, closer, opened, in_quotes)
            elif sign == "'" and in_quotes:
                self._at += 1
            else:
                self._quoted(sign, in_quotes)
        self._at += 1
