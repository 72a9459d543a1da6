"""A small API client for the admission scenarios, which report every unexpected answer and then fail.

The scenarios also run against kube-apiserver with kube-controller-manager, to compare answers. Set REFERENCE=1 for that: it
waits for informers, and leaves out what only Isopod does.
"""

import base64
import http.client
import json
import os
import re
import ssl
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any
REFERENCE = "REFERENCE" in os.environ
REGISTRATION = "/apis/admissionregistration.k8s.io/v1"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
PATIENCE_SECONDS = 60

failures: list[str] = []


@dataclass
class Answer:
    code: int
    body: Json
    warnings: list[str]

    @property
    def status(self) -> str:
        """`ok`, or the code and the message of a failure."""
        return "ok" if self.code < 300 else f"{self.code} {self.body['message']}"


class Client:
    def __init__(self, kubeconfig: str = "") -> None:
        fields = dict(re.findall(r"([a-z-]+): \"?([^\s\"]+)", Path(kubeconfig or os.environ["KUBECONFIG"]).read_text()))
        self.host = fields["server"].removeprefix("https://")
        self.authority = base64.b64decode(fields["certificate-authority-data"]).decode()
        self.tls = ssl.create_default_context(cadata=self.authority)
        self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        with tempfile.NamedTemporaryFile() as identity:
            identity.write(b"\n".join(base64.b64decode(fields[f"client-{part}-data"]) for part in ("certificate", "key")))
            identity.flush()
            self.tls.load_cert_chain(identity.name)

    def open(self, method: str, path: str, body: Json = None, **headers: str) -> http.client.HTTPResponse:
        content = "application/merge-patch+json" if method == "PATCH" else "application/json"
        sent = {"content-type": content, "user-agent": "scenario"} | {k.replace("_", "-"): v for k, v in headers.items()}
        connection = http.client.HTTPSConnection(self.host, context=self.tls, timeout=PATIENCE_SECONDS)
        connection.request(method, path, None if body is None else json.dumps(body), sent)
        return connection.getresponse()

    def send(self, method: str, path: str, body: Json = None, **headers: str) -> Answer:
        with self.open(method, path, body, **headers) as response:
            warnings = [json.loads(warning[6:]) for warning in response.headers.get_all("warning") or []]
            text = response.read().decode()
        return Answer(response.status, json.loads(text) if text.startswith("{") else {"message": text}, warnings)

    def must(self, method: str, path: str, body: Json = None, **headers: str) -> Json:
        answer = self.send(method, path, body, **headers)
        assert answer.code < 300, f"{method} {path}: {answer.status}"
        if REFERENCE and method != "GET" and re.search("registration|extensions|quotas|rbac|namespaces$", path):
            time.sleep(1.5)
        return answer.body

    def namespace(self, name: str, **labels: str) -> str:
        """Creates a namespace, and returns its path."""
        self.must("POST", "/api/v1/namespaces", named(name, **labels))
        path = f"/api/v1/namespaces/{name}"
        for made in ("serviceaccounts/default", "configmaps/kube-root-ca.crt"):
            eventually(made, lambda: self.send("GET", f"{path}/{made}").code, 200)
        return path

    def define(self, definition: Json) -> None:
        self.must("POST", DEFINITIONS, definition)
        spec = definition["spec"]
        path = f"/apis/{spec['group']}/{spec['versions'][0]['name']}/{spec['names']['plural']}"
        eventually("the custom resource is served", lambda: self.send("GET", path).code, 200)


def named(name: str, **labels: str) -> Json:
    return {"metadata": {"name": name, "labels": labels}}


def pod(name: str, container: Json = None, **spec: Json) -> Json:
    """A pod that no scheduler handles."""
    containers = [{"name": "main", "image": "image"} | (container or {})]
    return named(name) | {"spec": {"schedulerName": "none", "containers": containers} | spec}


def rule(resources: str, operations: str = "*", group: str = "", version: str = "*") -> Json:
    return {"apiGroups": [group], "apiVersions": [version], "resources": resources.split(), "operations": operations.split()}


def matches(actual: object, expected: object) -> bool:
    """Equality, except that `...` in an expected string stands for any text."""
    if isinstance(actual, str) and isinstance(expected, str):
        return re.fullmatch(".*".join(map(re.escape, expected.split("..."))), actual, re.DOTALL) is not None
    return actual == expected


def check(what: str, actual: object, expected: object) -> None:
    if not matches(actual, expected):
        failures.append(what)
        print(f"{what}:\n  expected {expected!r}\n       got {actual!r}", file=sys.stderr)


def eventually(what: str, look: Callable[[], object], expected: object) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not matches(actual := look(), expected):
        assert time.monotonic() < deadline, f"{what}: expected {expected!r}, got {actual!r}"
        time.sleep(0.05)


def run(*scenarios: Callable[[], None]) -> None:
    for scenario in scenarios:
        scenario()
    sys.exit(f"{len(failures)} unexpected answers" if failures else 0)
