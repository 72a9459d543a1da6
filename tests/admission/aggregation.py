"""An aggregated API: forwarding, the front proxy's identity, discovery and availability."""

import json
import os
import subprocess

from api import REFERENCE, Client, Json, check, eventually, named, run
from server import Server

api = Client()
SERVICES = "/apis/apiregistration.k8s.io/v1/apiservices"
ROOT = "/apis/fruit.example.com/v1"
APPLES = f"{ROOT}/namespaces/default/apples"
AUTHENTICATION = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication"

eventually("the authentication settings", lambda: api.send("GET", AUTHENTICATION).code, 200)
settings = api.must("GET", AUTHENTICATION)["data"]
server = Server("DNS:fruit.default.svc", settings["requestheader-client-ca-file"])


def available(name: str = "v1.fruit.example.com") -> str:
    conditions = api.must("GET", f"{SERVICES}/{name}")["status"].get("conditions", [])
    return " ".join(f"{condition['status']} {condition['reason']}" for condition in conditions)


def discovered() -> Json:
    accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
    groups = api.must("GET", "/apis", accept=accept)["items"]
    versions = [version for group in groups if group["metadata"]["name"] == "fruit.example.com" for version in group["versions"]]
    return [[version["freshness"], *(own["resource"] for own in version.get("resources", []))] for version in versions]


def spec(group: str, version: str) -> Json:
    service = {"namespace": "default", "name": "fruit", "port": server.port}
    fields = {"group": group, "version": version, "groupPriorityMinimum": 100, "versionPriority": 10}
    return named(f"{version}.{group}") | {"spec": fields | {"service": service, "caBundle": server.bundle}}


def availability() -> None:
    api.must("POST", SERVICES, spec("fruit.example.com", "v1"))
    eventually("no Service", available, "False ServiceNotFound")
    check("unavailable", api.send("GET", APPLES).code, 503)
    check("stale", discovered(), [["Stale"]])
    api.must("POST", "/api/v1/namespaces/default/services", named("fruit") | {"spec": {"type": "ExternalName", "externalName": "localhost"}})
    eventually("no discovery", available, "False FailedDiscoveryCheck")
    apples = {"name": "apples", "singularName": "apple", "namespaced": True, "kind": "Apple", "verbs": ["create", "list"]}
    resources = [apples | {"name": "apples/core"}, apples]
    server.handlers[ROOT] = lambda _: (200, {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": ROOT[6:], "resources": resources})
    server.handlers["/openapi/v3"] = lambda _: (200, {"paths": {ROOT[1:]: {"serverRelativeURL": f"/openapi/v3{ROOT}"}}})
    server.handlers[f"/openapi/v3{ROOT}"] = lambda _: (200, {"openapi": "3.0.0"})
    eventually("available", available, "True Passed")
    eventually("current", discovered, [["Current", "apples"]])
    check("group", api.must("GET", "/apis/fruit.example.com")["preferredVersion"]["version"], "v1")
    check("resources", api.must("GET", ROOT)["resources"], resources)


def forwarding() -> None:
    listed = {"apiVersion": ROOT[6:], "kind": "AppleList", "items": [named("gala") | {"apiVersion": ROOT[6:], "kind": "Apple"}]}
    server.handlers[APPLES] = lambda call: (201, call.body) if call.method == "POST" else (200, listed)
    answer = api.send("POST", f"{APPLES}?a=b", named("new"), x_remote_user="forged", x_remote_extra_x="forged")
    check("response", [answer.code, answer.body], [201, named("new")])
    (call,) = [call for call in server.calls if call.method == "POST"]
    check("request", [call.target, call.headers.get_all("x-remote-user"), call.headers["x-remote-extra-x"]], [f"{APPLES}?a=b", ["isopod-admin"], None])
    check("groups", "system:masters" in (call.headers.get_all("x-remote-group") or []), True)
    check("certificate", [call.client], json.loads(settings["requestheader-allowed-names"]))
    check("authorized first", api.send("GET", APPLES, impersonate_user="nobody").code, 403)
    kubectl = subprocess.run([os.environ["KUBECTL"], "get", "apples", "-o", "name"], capture_output=True, text=True, check=False)
    check("kubectl", kubectl.stdout + kubectl.stderr, "apple.fruit.example.com/gala\n")
    if not REFERENCE:
        document = api.must("GET", "/openapi/v3")["paths"][ROOT[1:]]["serverRelativeURL"]
        check("OpenAPI", api.must("GET", document), {"openapi": "3.0.0"})
        warnings = api.send("POST", SERVICES, spec("metrics.k8s.io", "v1beta1")).warnings
        check("built in", " ".join(warnings), "spec.service has no effect: ...")
        eventually("local", lambda: available("v1beta1.metrics.k8s.io"), "True Local")
    api.must("DELETE", f"{SERVICES}/v1.fruit.example.com")
    check("removed", [api.send("GET", APPLES).code, discovered()], [404, []])


run(availability, forwarding)
