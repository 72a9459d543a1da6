"""Conversion webhooks: `v1` has `spec.address`, and `v2` has `spec.host` and `spec.port`."""

import json

from api import DEFINITIONS, REFERENCE, REGISTRATION, Client, Json, check, eventually, named, rule, run
from server import Server, review

api, server = Client(), Server()
DEFINITION = f"{DEFINITIONS}/servers.example.com"
V1, V2 = (f"/apis/example.com/{version}/namespaces/default/servers" for version in ("v1", "v2"))


def convert(request: Json) -> Json:
    def converted(old: Json) -> Json:
        spec = old["spec"]
        if "address" in spec:
            spec = dict(zip(["host", "port"], spec["address"].split(":"), strict=True))
        else:
            spec = {"address": f"{spec['host']}:{spec['port']}"}
        return old | {"apiVersion": request["desiredAPIVersion"], "spec": spec}

    return {"result": {"status": "Success"}, "convertedObjects": [converted(old) for old in request["objects"]]}


def versions(storage: str) -> Json:
    def version(name: str, *fields: str) -> Json:
        spec = {"type": "object", "properties": {field: {"type": "string"} for field in fields}}
        schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}
        selectable = [{"jsonPath": f".spec.{fields[0]}"}]
        return {"name": name, "served": True, "storage": name == storage, "schema": schema, "selectableFields": selectable}

    return [version("v1", "address"), version("v2", "host", "port")]


def newer(name: str) -> Json:
    return named(name) | {"apiVersion": "example.com/v2", "kind": "Server", "spec": {"host": name, "port": "1"}}


def reads_and_writes() -> None:
    webhook = {"conversionReviewVersions": ["v1"], "clientConfig": server.client_config("/convert", review(convert))}
    spec = {"group": "example.com", "scope": "Namespaced", "names": {"plural": "servers", "kind": "Server"}, "versions": versions("v1")}
    api.define(named("servers.example.com") | {"spec": spec | {"conversion": {"strategy": "Webhook", "webhook": webhook}}})
    check("preferred", api.must("GET", "/apis/example.com")["preferredVersion"]["version"], "v2")
    check("create", api.must("POST", V2, newer("a"))["spec"], {"host": "a", "port": "1"})
    check("stored", api.must("GET", f"{V1}/a")["spec"], {"address": "a:1"})
    with api.open("GET", f"{V2}?watch=true") as watch:
        events = [json.loads(watch.readline())]
        api.must("PATCH", f"{V1}/a", {"spec": {"address": "a:2"}})
        check("patch", api.must("PATCH", f"{V2}/a", {"spec": {"port": "3"}})["spec"], {"host": "a", "port": "3"})
        api.must("DELETE", f"{V2}/a")
        events += [json.loads(watch.readline()) for _ in range(3)]
    seen = [f"{event['type']} {event['object']['spec']['port']}" for event in events]
    check("watch", seen, ["ADDED 1", "MODIFIED 2", "MODIFIED 3", "DELETED 3"])
    for name in "abcd":
        api.must("POST", V2, newer(name))
    page = api.must("GET", f"{V2}?limit=3")
    rest = api.must("GET", f"{V2}?limit=3&continue={page['metadata']['continue']}")
    check("pages", [item["spec"]["host"] for item in page["items"] + rest["items"]], list("abcd"))
    selected = api.must("GET", f"{V2}?limit=1&fieldSelector=spec.host=c")["items"]
    check("a field of the converted object", [item["metadata"]["name"] for item in selected], ["c"])
    constraints = {"resourceRules": [rule("servers", "UPDATE", "example.com", "v1")]}
    policy = {"matchConstraints": constraints, "validations": [{"expression": "!object.spec.address.endsWith(':22')"}]}
    api.must("POST", f"{REGISTRATION}/validatingadmissionpolicies", named("v1") | {"spec": policy})
    api.must("POST", f"{REGISTRATION}/validatingadmissionpolicybindings", named("v1") | {"spec": {"policyName": "v1", "validationActions": ["Deny"]}})
    check("a policy sees its version", api.send("PATCH", f"{V2}/a", {"spec": {"port": "22"}}).status, "422 ...failed expression...")
    api.must("DELETE", f"{REGISTRATION}/validatingadmissionpolicybindings/v1")


def migration() -> None:
    api.must("PATCH", f"{V1}/d", {"metadata": {"finalizers": ["example.com/held"]}})
    api.must("PATCH", DEFINITION, {"spec": {"versions": versions("v2")}})
    api.must("POST", V2, newer("e"))
    api.must("DELETE", f"{V1}/d")
    check("mixed storage, v2", [item["spec"]["host"] for item in api.must("GET", V2)["items"]], list("abcde"))
    check("mixed storage, v1", [item["spec"]["address"][0] for item in api.must("GET", V1)["items"]], list("abcde"))
    for item in api.must("GET", V2)["items"]:
        api.must("PUT", f"{V2}/{item['metadata']['name']}", item)
    server.calls.clear()
    check("migrated", [api.must("GET", f"{V2}/{name}")["spec"]["host"] for name in "abcde"], list("abcde"))
    check("without the webhook", server.calls, [])
    api.must("PATCH", f"{V2}/d", {"metadata": {"finalizers": []}})


def failures() -> None:
    def renamed(request: Json) -> Json:
        return convert(request | {"objects": [old | {"metadata": old["metadata"] | {"name": "x"}} for old in request["objects"]]})

    failed = "500 conversion webhook for example.com/v2, Kind=Server ..."
    for handler, expected in [
        (lambda _: (200, "garbage"), failed),
        (review(lambda _: {"result": {"status": "Failure", "message": "cannot"}}), f"{failed}cannot"),
        (review(lambda _: {"result": {"status": "Success"}}), f"{failed}returned 0 objects, expected 1"),
        (review(lambda request: {"result": {"status": "Success"}, "convertedObjects": request["objects"]}), f"{failed}index 0..."),
        (review(renamed), f"{failed}must have the same name..."),
    ]:
        server.handlers["/convert"] = handler
        check(expected, api.send("GET", f"{V1}/a").status, expected)
    check("a failed write", api.send("PATCH", f"{V1}/a", {"spec": {"address": "x:1"}}).code, 500)
    check("changes nothing", api.must("GET", f"{V2}/a")["spec"], {"host": "a", "port": "1"})
    if not REFERENCE:
        api.must("DELETE", DEFINITION)
        eventually("the definition is deleted without its webhook", lambda: api.send("GET", DEFINITION).code, 404)


run(reads_and_writes, migration, failures)
