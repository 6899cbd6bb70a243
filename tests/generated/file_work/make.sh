# A parallel build, then edits at once: make must rebuild what is older, by fractions of a second, and nothing else.
unset MAKEFLAGS MAKELEVEL MFLAGS
printf '%s\n' 'sum: main.o parts.a; @echo $@; gcc -o $@ $^' \
    'parts.a: 1.o 2.o 3.o; @echo $@; rm -f $@; ar rcD $@ $^' \
    '%.o: %.c; @echo $@; gcc -O1 -MMD -c $<' '-include *.d' >Makefile
echo '#define FACTOR 1' >factor.h
for n in 1 2 3; do
    printf '#include "factor.h"\nint f%s(void) { return %s * FACTOR; }\n' "$n" "$n" >"$n.c"
done
printf '#include <stdio.h>\nint f1(), f2(), f3();\nint main() { printf("%%d\\n", f1() + f2() + f3()); }\n' >main.c
build() {
    make -rj2 >built
    sort built
    rm built
    ./sum
    make -rq
    sleep 0.05 # the kernel stamps files by its ticks
}
build
echo 'int f2(void) { return 20; }' >2.c
build
echo '#define FACTOR 7' >factor.h
build
touch main.c
build
