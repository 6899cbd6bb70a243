# numpy with OpenBLAS computes the same and starts openssl, before and after each of two moves.
# The numbers are whole, so that the result does not depend on which code they choose.
exec python3 -uc '
import subprocess, numpy
for hop in range(3):
    if hop:
        print("waits")
        input()
    a = (numpy.arange(40000.0) * 7919 % 101).reshape(200, 200)
    subprocess.run(["openssl", "sha256"], input=numpy.sort(a @ a + numpy.exp(a / 20).round()).tobytes(), check=True)
'
