"""A minimal key-value server and its client: `serve DIR [--no-fsync]`, `put KEY VALUE` and `get KEY`."""

import os
import socket
import sys

ADDRESS = ("127.0.0.1", 7000)


def fsync(path: str) -> None:
    if "--no-fsync" not in sys.argv:
        descriptor = os.open(path, os.O_RDONLY)
        os.fsync(descriptor)
        os.close(descriptor)


def answer(request: list[str]) -> str:
    if request[0] == "put":
        with open("new", "w") as file:
            file.write(request[2])
        fsync("new")
        os.rename("new", request[1])
        fsync(".")
    if not os.path.exists(request[1]):
        return "(none)"
    with open(request[1]) as file:
        return file.read()


if sys.argv[1] == "serve":
    os.chdir(sys.argv[2])
    listener = socket.create_server(ADDRESS)
    print("listening", flush=True)
    while True:
        with listener.accept()[0] as connection:
            if words := connection.recv(4096).decode().split():
                connection.sendall(answer(words).encode())
else:
    with socket.create_connection(ADDRESS) as connection:
        connection.sendall(" ".join(sys.argv[1:]).encode())
        reply = connection.recv(4096).decode()
    print(reply)
    sys.exit(0 if reply else "no reply")
