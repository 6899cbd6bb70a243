"""What a part and a program that an ordinary user adopts have in common: a process tree leaves its parent."""
