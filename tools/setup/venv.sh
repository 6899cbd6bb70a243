#!/usr/bin/env bash
# Build .venv with the project and its tools; needs nothing but Python 3.15+ and, as root, apt.
set -eu
fail() { echo "omview: $1" >&2; echo "  hint: $2" >&2; exit 1; }
is_new_enough() { "$1" -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null; }

# Each is run, also those further down the PATH: pyenv has a script of each name, which fails unless its version is chosen.
find_python() {
    local candidate
    while read -r candidate; do
        if is_new_enough "$candidate" </dev/null; then
            echo "$candidate"
            return
        fi
    done < <(type -aP python3.15 python3)
    return 1
}

if [ -n "${PYTHON:-}" ]; then
    python=$PYTHON
    is_new_enough "$python" || fail "$python is not Python 3.15 or newer" "make venv PYTHON=/path/to/python3.15"
else
    python=$(find_python) ||
        fail "omview needs Python 3.15 or newer, and the PATH has none" "uv python install 3.15, or: make venv PYTHON=/path/to/python3.15"
fi

if ! "$python" -c 'import ensurepip, venv' 2>/dev/null; then
    version=$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')
    package=python$version-venv
    [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null ||
        fail "this Python cannot make virtual environments (no ensurepip)" "as root: apt-get install $package"
    echo "installing $package ..."
    { apt-get -qq update && apt-get -qq -y install --no-install-recommends "$package"; } </dev/null >/dev/null ||
        fail "apt-get could not install $package" "look at: apt-get install $package"
fi

# By its own path: a link to it, as pyenv makes, may be where the other accounts of some tests cannot look.
python=$("$python" -c 'import os, sys; print(os.path.realpath(sys.executable))')
pip() { .venv/bin/python -m pip "$@"; }
pip --version >/dev/null 2>&1 || { rm -rf .venv; "$python" -m venv .venv; } # a half-made one is replaced
echo "installing omview and its tools into .venv ..."
# -qq: errors only, no word on this machine's settings.
pip install -qq --disable-pip-version-check -e . --group dev ||
    fail "pip could not install the dependencies" "is there a network, and does pip reach its index?"
