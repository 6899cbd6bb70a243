"""`make test-kernels`: tests in one small machine under QEMU, which boots each of Debian's kernels in turn."""
