# Run on node x. Symbols are bound lazily, and each call of the C library is a real one.
CFLAGS := -O1 -Wall -fno-builtin -Wl,-z,lazy

all: victim victim-static victim-asan linked sums Sums.class

victim: victim.c waits.h
	$(CC) $(CFLAGS) $< -o $@ -lm
victim-static: victim.c waits.h
	$(CC) $(CFLAGS) -static $< -o $@ -lm
victim-asan: victim.c waits.h
	$(CC) $(CFLAGS) -fsanitize=address $< -o $@ -lm
libwaiting.so: library.c waits.h
	$(CC) $(CFLAGS) -shared -fPIC -mtls-dialect=gnu2 $< -o $@
	cp $@ liblate.so
linked: linked.c libwaiting.so
	$(CC) $(CFLAGS) $< -o $@ -L. -lwaiting -Wl,-rpath,$(CURDIR)
sums: sums.go
	go build $<
Sums.class: Sums.java
	javac $<
