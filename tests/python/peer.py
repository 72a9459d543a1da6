"""A TCP and UDP peer for network tests.

serve PORT...             reply to each line or datagram with "<host name> <client address>"
tcp|udp HOST PORT [FROM]  send a line, optionally from port FROM, and print the reply
large HOST PORT           check that a burst of large datagrams is echoed unchanged
hold HOST PORT            keep an idle connection open
"""

import os
import socket
import socketserver
import sys
import threading


def greeting(client):
    return f"{socket.gethostname()} {client[0]}\n".encode()


class Tcp(socketserver.StreamRequestHandler):
    def handle(self):
        self.rfile.readline()
        self.wfile.write(greeting(self.client_address))


class Udp(socketserver.BaseRequestHandler):
    def handle(self):
        data, sock = self.request
        sock.sendto(data if len(data) > 1000 else greeting(self.client_address), self.client_address)


class UdpServer(socketserver.UDPServer):
    max_packet_size = 65535
    # Lets the client below send from the server's port, as gossip protocols do.
    allow_reuse_address = True


def serve(ports):
    kinds = [(socketserver.ThreadingTCPServer, Tcp), (UdpServer, Udp)]
    servers = [server(("0.0.0.0", int(port)), handler) for port in ports for server, handler in kinds]
    for server in servers:
        threading.Thread(target=server.serve_forever).start()
    threading.Event().wait()


def call(mode, host, port, source=0):
    sock = socket.socket(type=socket.SOCK_STREAM if mode in ("tcp", "hold") else socket.SOCK_DGRAM)
    sock.settimeout(3)
    if source:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(("0.0.0.0", int(source)))
    # A connected socket accepts a reply only from the address that was called.
    sock.connect((host, int(port)))
    if mode == "hold":
        threading.Event().wait()
    elif mode == "large":
        burst = [os.urandom(size) for size in (1400, 9000, 65507)]
        for data in burst:
            sock.send(data)
        assert [sock.recv(65535) for _ in burst] == burst
        print("intact")
    else:
        sock.send(b"hi\n" if mode == "tcp" else b"hi")
        reply = sock.makefile("rb").readline() if mode == "tcp" else sock.recv(1000)
        assert reply, "closed without a reply"
        assert not reply.startswith(b"HTTP/"), "the proxy replied: the Service has no endpoint yet"
        print(reply.decode().strip())


if sys.argv[1] == "serve":
    serve(sys.argv[2:])
else:
    call(*sys.argv[1:])
