#!/bin/sh
# As root: fill the new directory $1 with files of another user, for tests/kernels/test_foreign_files.py.
set -e
mkdir -m 1777 "$1"
cd "$1"
ln -s own/precious link-of-root
setpriv --reuid 61236 --regid 61236 --clear-groups sh -ec '
    umask 0
    mkdir open
    touch file open/file
    mkfifo pipe
    ln -s own/precious link
    ln -s own directory-link
    ln -s ../own/precious open/link'
