# An openssl pipeline that works before and after each of two moves. Each piece is larger than the pipes.
exec 3>&1
for hop in 0 1 2; do
    [ $hop = 0 ] || { echo waits >&3; read -r _; }
    seq 100000
done | openssl enc -chacha20 -nosalt -pbkdf2 -k a | openssl sha256
