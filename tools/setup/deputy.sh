#!/bin/bash
# Build the binaries of omcore/host/injected. They are committed, so that no user needs a compiler.
# Usage: deputy.sh [DIRECTORY], for an absolute path other than that of the sources.
# Exits with 3, and builds nothing, without Debian 12's compilers: others give other bytes, which CI would refuse.
set -eu
out=${1:-.}
cd "$(dirname "$0")/../../omcore/host/injected"

refuse() {
  echo "omview: the committed binaries are built with the compilers of Debian 12, and $1" >&2
  echo "  hint: as root on Debian 12, or in a container of it: make deputy" >&2
  exit 3
}
require() { [[ $("$1" --version 2>/dev/null) == *"$2"* ]] || refuse "$1 here is missing or another version"; }
for machine in x86_64 aarch64; do
  require "$machine-linux-gnu-gcc" "(Debian 12.2.0-14"
  require "$machine-linux-gnu-ld" "(GNU Binutils for Debian) 2.40"
  "$machine-linux-gnu-gcc" -E -include sys/syscall.h - </dev/null &>/dev/null || refuse "the C headers for $machine are missing"
done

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
flat "$out/clocks-x86_64" clocks.c
ls -l "$out"/deputy-* "$out"/wrappers-* "$out"/clocks-*
