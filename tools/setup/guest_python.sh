#!/usr/bin/env bash
# Give the files of a test's machine the Python that omview needs, which Debian lacks: conda-forge's, in /usr/local/python.
# usage: guest_python.sh ROOT [ARCHITECTURE [PACKAGE...]]    With packages, it gets those and omview's dependencies.
set -euo pipefail
root=$(realpath "$1")
architecture=${2:-$(uname -m)}
cd "$(dirname "$0")/../.."
version=$(.venv/bin/python -c 'import sysconfig; print(sysconfig.get_python_version())')
prefix=/usr/local/python

umask 022
micromamba create -qy --always-copy --no-pyc --override-channels -c conda-forge --platform "linux-${architecture#x86_}" \
    --relocate-prefix $prefix -p "$root$prefix" "python=$version" >/dev/null
chmod -R go-w "$root$prefix" # or root's service would refuse this Python
mkdir -p "$root/usr/local/bin"
ln -sf "../python/bin/python$version" "$root/usr/local/bin"
if [ $# -gt 2 ]; then
    .venv/bin/python -c 'import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["project"]["dependencies"], sep="\n")' |
        .venv/bin/python -m pip install -qq --disable-pip-version-check --no-compile --no-warn-conflicts --only-binary=:all: \
            --platform=manylinux{_2_34,_2_28,_2_17,2014}_"$architecture" \
            --target="$root$prefix/lib/python$version/site-packages" -r /dev/stdin "${@:3}"
fi
# Here, because an emulated machine takes minutes for it.  Some files of libraries are invalid on purpose.
.venv/bin/python -m compileall -qq -j0 --invalidation-mode unchecked-hash -s "$root" -p / "$root$prefix/lib/python$version" || true
