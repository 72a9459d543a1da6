"""An OpenID Connect provider's discovery endpoints, and tokens signed by PyJWT.

usage: oidc_provider.py DIRECTORY

Writes DIRECTORY/ca.crt and prints its issuer URL. Then, for each line `ALGORITHM KEY_ID CLAIMS` of standard input, it
prints a token. A key is published from its first use, unless its ID is `unpublished`.
"""

import json
import ssl
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, rsa

published: list[dict[str, Any]] = []


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        issuer = f"https://{self.headers['Host']}"
        document = {"keys": published} if self.path == "/keys" else {"issuer": issuer, "jwks_uri": f"{issuer}/keys"}
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def tls_context(directory: Path) -> ssl.SSLContext:
    # The server's certificate is its own CA, and openssl marks it as one.
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=provider -addext subjectAltName=IP:127.0.0.1"
    subprocess.run([*request.split(), "-keyout", "tls.key", "-out", "ca.crt"], cwd=directory, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "ca.crt", directory / "tls.key")
    return context


def new_key(algorithm: str, key_id: str) -> Any:
    key: Any
    if algorithm.startswith("ES"):
        key = ec.generate_private_key(ec.SECP256R1() if algorithm == "ES256" else ec.SECP384R1())
    else:
        key = rsa.generate_private_key(65537, 2048)
    if key_id != "unpublished":
        public = json.loads(jwt.get_algorithm_by_name(algorithm).to_jwk(key.public_key()))
        published.append({**public, "kid": key_id})
    return key


def main() -> None:
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.socket = tls_context(Path(sys.argv[1])).wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    issuer = f"https://127.0.0.1:{server.server_port}"
    print(issuer, flush=True)
    keys: dict[str, Any] = {"none": None}
    for line in sys.stdin:
        algorithm, key_id, claims = line.split(" ", 2)
        if key_id not in keys:
            keys[key_id] = new_key(algorithm, key_id)
        defaults = {"iss": issuer, "aud": "isopod", "sub": "42", "exp": time.time() + 3600}
        print(jwt.encode(defaults | json.loads(claims), keys[key_id], algorithm, {"kid": key_id}), flush=True)


main()
