"""An operator built with kopf. It runs in a pod, serves its webhooks over TLS, and registers them itself."""

import base64
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import kopf

CERTIFICATE, KEY, PORT = "/tls/tls.crt", "/tls/tls.key", 8443


async def serve(handle: Any) -> AsyncIterator[Any]:
    async for _ in kopf.WebhookServer(addr="0.0.0.0", port=PORT, certfile=CERTIFICATE, pkeyfile=KEY)(handle):
        service = {"namespace": "default", "name": "kopf", "port": 443}
        yield {"service": service, "caBundle": base64.b64encode(Path(CERTIFICATE).read_bytes()).decode()}


@kopf.on.startup()
def configure(settings: kopf.OperatorSettings, **_: Any) -> None:
    settings.admission.server = serve
    settings.admission.managed = "kopf.example.com"


@kopf.on.mutate("configmaps", labels={"kind": "order"}, operations=["CREATE"])
def defaults(patch: kopf.Patch, userinfo: Any, **_: Any) -> None:
    patch["data"] = {"customer": userinfo["username"]}


@kopf.on.validate("configmaps", labels={"kind": "order"}, operations=["CREATE"])
def size(body: kopf.Body, warnings: list[str], **_: Any) -> None:
    warnings.append("orders are final")
    if int(body["data"]["size"]) > 9:
        raise kopf.AdmissionError("the order is too large", code=403)


@kopf.on.create("configmaps", labels={"kind": "order"})
def accept(patch: kopf.Patch, **_: Any) -> None:
    patch["data"] = {"state": "accepted"}
