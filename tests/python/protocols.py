"""WebSocket, gRPC and server-sent events, by the libraries `websockets` and `grpcio`.

`serve` listens on 8001, 8002 and 8003. `call ADDRESS WS GRPC SSE` holds a conversation at each of three ports.
"""

import asyncio
import http.client
import http.server
import queue
import socket
import sys
import threading
from concurrent import futures

import grpc
import websockets


class Events(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.end_headers()
        self.wfile.write(f"data: {self.client_address[0]}\n\n".encode())
        # The response stays open, so a proxy that buffers delivers nothing.
        self.rfile.read(1)


def shout(requests, context):
    for request in requests:
        yield request.upper()
    context.abort(grpc.StatusCode.NOT_FOUND, "in the trailers")


async def echo(connection):
    async for message in connection:
        await connection.send(message)


async def serve():
    handler = grpc.method_handlers_generic_handler("Test", {"Shout": grpc.stream_stream_rpc_method_handler(shout)})
    server = grpc.server(futures.ThreadPoolExecutor(4), [handler])
    server.add_insecure_port("0.0.0.0:8002")
    server.start()
    threading.Thread(target=http.server.ThreadingHTTPServer(("", 8003), Events).serve_forever).start()
    async with websockets.serve(echo, "0.0.0.0", 8001):
        await asyncio.Future()


async def call(address, ws_port, grpc_port, sse_port):
    tcp = socket.create_connection((address, ws_port), 20)
    async with websockets.connect("ws://ws.plain.default.localhost", sock=tcp, compression=None) as connection:
        for message in ["text", b"x" * 900_000]:
            await connection.send(message)
            assert await connection.recv() == message

    options = [("grpc.default_authority", "grpc.plain.default.localhost")]
    with grpc.insecure_channel(f"{address}:{grpc_port}", options) as channel:
        requests = queue.Queue()
        responses = channel.stream_stream("/Test/Shout")(iter(requests.get, None), timeout=20)
        for message in [b"a", b"b" * 900_000]:
            requests.put(message)
            assert next(responses) == message.upper()
        requests.put(None)
        assert (responses.code(), responses.details()) == (grpc.StatusCode.NOT_FOUND, "in the trailers")

    events = http.client.HTTPConnection(f"{address}:{sse_port}", timeout=20)
    events.request("GET", "/", headers={"Host": "sse.plain.default.localhost"})
    print(events.getresponse().readline().decode().strip())


asyncio.run(serve() if sys.argv[1] == "serve" else call(*sys.argv[2:]))
