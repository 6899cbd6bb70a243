#!/bin/bash
# Build the small deputy and the CPU clocks for the processors that omview knows. What comes of it is kept: nobody needs a compiler.
# Usage: deputy.sh [DIRECTORY], for an absolute path other than that of the sources.
# tests/moves/parts/test_binaries.py records the compiler of the committed binaries.
set -eu
out=${1:-.}
clocks=${1:-../../capture/kinds/time/cpu}
cd "$(dirname "$0")/../../omcore/moves/parts"
flags="-std=gnu11 -Wall -Wextra -Werror -Os -static -nostdlib -nostartfiles -ffreestanding -fno-stack-protector
  -fno-asynchronous-unwind-tables -fno-pie -no-pie -Wl,--build-id=none,-z,norelro,-z,noseparate-code,-z,max-page-size=4096"
for machine in x86_64 aarch64; do
  tools="$machine-linux-gnu-"
  "${tools}gcc" $flags -o "$out/deputy-$machine" deputy.c
  "${tools}strip" -s -R .comment -R .note.gnu.property "$out/deputy-$machine"
done
# The wrappers and the clocks are each one flat piece of code that runs at any address.
flat() {
  x86_64-linux-gnu-gcc -std=gnu11 -Wall -Wextra -Werror -Os -nostdlib -ffreestanding -fpie -fno-stack-protector -static \
    -fno-asynchronous-unwind-tables -mgeneral-regs-only -fcf-protection=none -o "$1" "$2" \
    -Wl,--build-id=none,--oformat=binary,-T,<(echo 'SECTIONS { .text 0 : { *(.entries) *(.text*) *(.rodata*) } /DISCARD/ : { *(*) } }')
  chmod 644 "$1"
}
flat "$out/wrappers-x86_64" wrappers.c
flat "$clocks/clocks-x86_64" ../../capture/kinds/time/cpu/clocks.c
ls -l "$out"/deputy-* "$out"/wrappers-* "$clocks"/clocks-*
