"""A name server on 127.0.0.1 whose response depends on the first label of the question."""

import socket
import struct

SERVFAIL, NXDOMAIN = 2, 3
CODES = {b"good": 0, b"empty": 0, b"broken": SERVFAIL}
ADDRESS = struct.pack("!HHHIH", 0xC00C, 1, 1, 5, 4) + socket.inet_aton("192.0.2.100")

server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))
while True:
    query, client = server.recvfrom(1500)
    question = query[12 : query.index(0, 12) + 5]
    label = question[1 : 1 + question[0]].lower()
    answers = [ADDRESS] if label == b"good" and question[-4:-2] == b"\0\1" else []
    header = struct.pack("!5H", 0x8180 | CODES.get(label, NXDOMAIN), 1, len(answers), 0, 0)
    if label != b"silent":
        server.sendto(query[:2] + header + question + b"".join(answers), client)
