"""Answers every request with the pod's name, the path, and what Python this is.

With BACKEND in its environment it calls that Service and passes on the response.
"""

import os
import platform

from componentize_py_types import Err, Ok
from wit_world import exports
from wit_world.imports import outgoing_handler
from wit_world.imports.streams import StreamError_Closed
from wit_world.imports.types import (
    Fields,
    IncomingRequest,
    OutgoingBody,
    OutgoingRequest,
    OutgoingResponse,
    ResponseOutparam,
    Scheme_Http,
)

# The most that one blocking write may take.
CHUNK_BYTES = 4096


class IncomingHandler(exports.IncomingHandler):
    def handle(self, request: IncomingRequest, response_out: ResponseOutparam) -> None:
        status, text = serve(request.path_with_query() or "/")
        response = OutgoingResponse(Fields.from_list([("content-type", b"text/plain; charset=utf-8")]))
        response.set_status_code(status)
        body = response.body()
        ResponseOutparam.set(response_out, Ok(response))
        data = text.encode()
        with body.write() as stream:
            for start in range(0, len(data), CHUNK_BYTES):
                stream.blocking_write_and_flush(data[start : start + CHUNK_BYTES])
        OutgoingBody.finish(body, None)


def serve(path: str) -> tuple[int, str]:
    pod = os.environ.get("POD_NAME", "somewhere")
    backend = os.environ.get("BACKEND")
    if not backend:
        return 200, f"Hello from {pod}, in Python {platform.python_version()}! You asked for {path}\n"
    try:
        return 200, f"{pod} says: {get(backend, path)}"
    except Err as error:
        return 502, f"{pod} cannot reach {backend}: {error.value}\n"


def get(host: str, path: str) -> str:
    """Returns the body of a 200 response, or raises Err."""
    request = OutgoingRequest(Fields())
    request.set_scheme(Scheme_Http())
    request.set_authority(host)
    request.set_path_with_query(path)
    with outgoing_handler.handle(request, None) as future:
        with future.subscribe() as ready:
            ready.block()
        result = future.get().value
    if isinstance(result, Err):
        raise result
    with result.value as response, response.consume() as body, body.stream() as stream:
        if response.status() != 200:
            raise Err(f"status {response.status()}")
        data = bytearray()
        try:
            while True:
                data += stream.blocking_read(CHUNK_BYTES)
        except Err as error:
            if not isinstance(error.value, StreamError_Closed):
                raise
    return data.decode(errors="replace")
