"""An HTTPS server on the loopback interface that plays webhooks and extension API servers."""

import base64
import json
import ssl
import subprocess
import tempfile
import threading
from collections.abc import Callable
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from api import Json


@dataclass
class Call:
    method: str
    target: str
    headers: Message
    body: Json
    client: str
    """The common name of the client's certificate."""


Handler = Callable[[Call], tuple[int, Json]]


def certificate(directory: str, names: str) -> tuple[str, str]:
    """Writes a self-signed certificate for these subject alternative names. Returns its path and its key's."""
    crt, key = f"{directory}/tls.crt", f"{directory}/tls.key"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=test".split()
    command += ["-addext", f"subjectAltName={names}", "-out", crt, "-keyout", key]
    subprocess.run(command, check=True, capture_output=True)
    return crt, key


def bundle(path: str) -> str:
    return base64.b64encode(Path(path).read_bytes()).decode()


class Server:
    """Calls the handler of a request's path, and records the call."""

    def __init__(self, names: str = "IP:127.0.0.1", client_authority: str = "") -> None:
        self.handlers: dict[str, Handler] = {}
        self.calls: list[Call] = []
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        with tempfile.TemporaryDirectory() as directory:
            crt, key = certificate(directory, names)
            tls.load_cert_chain(crt, key)
            self.bundle = bundle(crt)
        if client_authority:
            tls.load_verify_locations(cadata=client_authority)
            tls.verify_mode = ssl.CERT_REQUIRED
        server = self

        class Requests(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def do_POST(self) -> None:
                sent = self.rfile.read(int(self.headers.get("content-length", 0)))
                subject = dict(field[0] for field in (self.request.getpeercert() or {}).get("subject", []))
                call = Call(self.command, self.path, self.headers, json.loads(sent or "null"), subject.get("commonName", ""))
                server.calls.append(call)
                handler = server.handlers.get(self.path.split("?")[0])
                code, body = handler(call) if handler else (404, "not found")
                text = (body if isinstance(body, str) else json.dumps(body)).encode()
                self.send_response(code)
                self.send_header("content-type", "application/json")
                self.send_header("content-length", str(len(text)))
                self.end_headers()
                self.wfile.write(text)

            do_GET = do_POST

            def log_message(self, format: str, *args: object) -> None:
                pass

        listener = ThreadingHTTPServer(("127.0.0.1", 0), Requests)
        listener.socket = tls.wrap_socket(listener.socket, server_side=True)
        self.port = listener.server_port
        threading.Thread(target=listener.serve_forever, daemon=True).start()

    def client_config(self, path: str, handler: Handler) -> Json:
        self.handlers[path] = handler
        return {"url": f"https://127.0.0.1:{self.port}{path}", "caBundle": self.bundle}

    def take_requests(self) -> list[Json]:
        """The `request` of each review since the last call."""
        calls, self.calls = self.calls, []
        return [call.body["request"] for call in calls]


def review(respond: Callable[[Json], Json]) -> Handler:
    """Turns a function from a review's request to its response into a handler."""

    def handle(call: Call) -> tuple[int, Json]:
        response = {"uid": call.body["request"]["uid"]} | respond(call.body["request"])
        return 200, {"apiVersion": call.body["apiVersion"], "kind": call.body["kind"], "response": response}

    return handle


def patched(*operations: Json) -> Json:
    return {"allowed": True, "patchType": "JSONPatch", "patch": base64.b64encode(json.dumps(operations).encode()).decode()}
