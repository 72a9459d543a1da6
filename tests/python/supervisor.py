"""Runs a command as systemd runs a service of Type=notify with a file descriptor store and Restart=always.

usage: supervisor.py DIRECTORY COMMAND...

Prints each notification on one line, after the PID of the command and before the number of stored descriptors.
"""

import fcntl
import os
import select
import socket
import sys

notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
address = os.path.join(sys.argv[1], "notify")
notifications.bind(address)
store: list[int] = []


def start() -> int:
    pid = os.fork()
    if pid == 0:
        # Above the range into which they are moved.
        copies = [fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 3 + len(store)) for fd in store]
        for number, fd in enumerate(copies, start=3):
            os.dup2(fd, number)
        os.dup2(2, 1)
        variables = {"NOTIFY_SOCKET": address, "LISTEN_PID": str(os.getpid()), "LISTEN_FDS": str(len(store))}
        os.execvpe("setpriv", ["setpriv", "--pdeathsig", "KILL", *sys.argv[2:]], os.environ | variables)
    return pid


def receive(pid: int) -> None:
    message, fds, _, _ = socket.recv_fds(notifications, 4096, 253)
    words = message.decode().split()
    for fd in fds:
        os.set_inheritable(fd, False)
    if "FDSTORE=1" in words:
        store.extend(fds)
    while "FDSTOREREMOVE=1" in words and store:
        os.close(store.pop())
    print(pid, *words, len(store), flush=True)


child = start()
while True:
    exited = os.waitpid(child, os.WNOHANG)[0] != 0
    while select.select([notifications], [], [], 0.02)[0]:
        receive(child)
    if exited:
        child = start()
