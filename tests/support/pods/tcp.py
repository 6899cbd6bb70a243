"""Programs that hold TCP connections."""

from __future__ import annotations

ASK_OUTSIDE = """
import socket, sys
server = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
for line in sys.stdin:
    try:
        server.sendall(line.encode())
        sys.stdout.write(server.recv(100).decode() or "closed\\n")
    except OSError as error:
        sys.stdout.write(f"{type(error).__name__}\\n")
    sys.stdout.flush()
"""
TALK_TO_ITSELF = """
import socket, sys, threading, os
listener = socket.create_server(("127.0.0.1", 0))
if os.fork() == 0:
    near = socket.create_connection(listener.getsockname())
    near.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.close()
    while data := near.recv(65536):
        near.sendall(data.upper())
    os._exit(0)
far, _ = listener.accept()
back = far.makefile("rb")
print("up", flush=True)
for number, line in enumerate(sys.stdin):
    far.sendall(line.encode())
    sys.stdout.write(f"{number} {back.readline().decode()}")
    sys.stdout.flush()
"""
