#!/bin/bash
# Build the small deputy for the processors that omview knows. What comes of it is kept: nobody needs a compiler.
set -eu
cd "$(dirname "$0")/../omcore/parts"
flags="-std=gnu11 -Wall -Wextra -Werror -Os -static -nostdlib -nostartfiles -ffreestanding -fno-stack-protector
  -fno-asynchronous-unwind-tables -fno-pie -no-pie -Wl,--build-id=none,-z,norelro,-z,noseparate-code,-z,max-page-size=4096"
for machine in x86_64 aarch64; do
  tools="$machine-linux-gnu-"
  "${tools}gcc" $flags -o "deputy-$machine" deputy.c
  "${tools}strip" -s -R .comment -R .note.gnu.property "deputy-$machine"
done
ls -l deputy-*
