"""Admission webhooks: what they are sent, what their responses do, and how they fail."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from api import REFERENCE, REGISTRATION, Client, Json, check, eventually, named, pod, rule, run
from server import Call, Handler, Server, patched, review

api, server = Client(), Server()
NS = api.namespace("hooks", hooked="yes")
MAPS = f"{NS}/configmaps"
ALLOW, DENY = review(lambda _: {"allowed": True}), review(lambda _: {"allowed": False})
DENIED = '400 admission webhook "a.example.com" denied the request without explanation'


def hook(name: str, handler: Handler, *rules: Json, **fields: Json) -> Json:
    return {
        "name": f"{name}.example.com",
        "clientConfig": server.client_config(f"/{name}", handler),
        "rules": rules or [rule("configmaps")],
        "namespaceSelector": {"matchLabels": {"hooked": "yes"}},
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    } | fields


@contextmanager
def installed(kind: str, *hooks: Json) -> Iterator[None]:
    path = f"{REGISTRATION}/{kind}webhookconfigurations"
    api.must("POST", path, named("test") | {"webhooks": hooks})
    server.calls.clear()
    yield
    api.must("DELETE", f"{path}/test")


def dry_create(body: Json, path: str = MAPS) -> str:
    return api.send("POST", f"{path}?dryRun=All", body).status


def summary(request: Json) -> str:
    objects = [(request[field] or {}).get("kind", "-") for field in ("object", "oldObject", "options")]
    return " ".join([request["operation"], request.get("subResource", "-"), request["kind"]["kind"], *objects])


def requests() -> None:
    operations = rule("pods", "CREATE UPDATE DELETE"), rule("pods/* serviceaccounts/token", "CREATE CONNECT")
    api.must("POST", f"{NS}/pods", pod("evicted"))
    with installed("validating", hook("a", ALLOW, *operations)):
        api.must("POST", f"{NS}/pods?dryRun=All", pod("a"))
        (sent,) = server.take_requests()
        check("request", [sent[field] for field in ("name", "namespace", "dryRun")], ["a", "hooks", True])
        check("resource", sent["resource"], {"group": "", "version": "v1", "resource": "pods"})
        check("user", "system:masters" in sent["userInfo"]["groups"], True)
        check("defaults", sent["object"]["spec"]["serviceAccountName"], "default")
        api.must("POST", f"{NS}/pods", pod("a"))
        api.must("PATCH", f"{NS}/pods/a", named("a", x="y"))
        api.must("POST", f"{NS}/pods/a/binding", named("a") | {"target": {"name": "elsewhere"}})
        api.must("DELETE", f"{NS}/pods/a?dryRun=All")
        api.must("POST", f"{NS}/pods/evicted/eviction", named("evicted") | {"apiVersion": "policy/v1", "kind": "Eviction"})
        api.must("POST", f"{NS}/serviceaccounts/default/token", {"spec": {}})
        own = [sent for sent in server.take_requests() if sent["userInfo"]["username"] == "isopod-admin"]
        check("operations", [summary(sent) for sent in own], [
            "CREATE - Pod Pod - CreateOptions",
            "UPDATE - Pod Pod Pod UpdateOptions",
            "CREATE binding Binding Binding - CreateOptions",
            "DELETE - Pod - Pod DeleteOptions",
            "CREATE eviction Eviction Eviction - CreateOptions",
            "CREATE token TokenRequest TokenRequest - CreateOptions",
        ])
    with installed("validating", hook("a", DENY, rule("pods/exec pods/proxy", "CONNECT"), rule("configmaps", "DELETE"))):
        check("exec", api.send("POST", f"{NS}/pods/a/exec?command=ls&command=-l&stdout=true").status, DENIED)
        check("proxy", api.send("GET", f"{NS}/pods/a/proxy/x/y").status, DENIED)
        run_command, proxy = server.take_requests()
        check("exec options", [summary(run_command), run_command["object"]["command"]], ["CONNECT exec PodExecOptions PodExecOptions - -", ["ls", "-l"]])
        check("proxy options", proxy["object"]["path"], "/x/y")
        check("deletecollection", api.send("DELETE", MAPS).status, DENIED)


def selection() -> None:
    other = api.namespace("unhooked")
    selector = {"matchLabels": {"pick": "me"}}
    conditions = [{"name": "name", "expression": "object.metadata.name != 'spared'"}]
    api.must("POST", MAPS, named("picked", pick="me"))
    with installed("validating", hook("a", DENY, objectSelector=selector, matchConditions=conditions)):
        check("selected", dry_create(named("a", pick="me")), DENIED)
        check("other labels", dry_create(named("a")), "ok")
        check("other namespace", dry_create(named("a", pick="me"), f"{other}/configmaps"), "ok")
        check("other resource", dry_create(named("a", pick="me"), f"{NS}/secrets"), "ok")
        check("condition", dry_create(named("spared", pick="me")), "ok")
        check("old labels", api.send("PATCH", f"{MAPS}/picked", {"metadata": {"labels": None}}).status, DENIED)
    broken = [{"name": "broken", "expression": "object.data.x == 'y'"}]
    for policy, expected in ("Fail", '403 configmaps "a" is forbidden: ...no such key: data'), ("Ignore", "ok"):
        with installed("validating", hook("a", DENY, matchConditions=broken, failurePolicy=policy)):
            check(f"broken condition, {policy}", dry_create(named("a")), expected)
    with installed("validating", hook("a", DENY, rule("namespaces", "CREATE"))):
        check("a namespace's own labels", dry_create(named("new", hooked="yes"), "/api/v1/namespaces"), DENIED)
        check("its request", server.take_requests()[0].get("namespace"), "new")
        check("an unlabelled namespace", dry_create(named("new"), "/api/v1/namespaces"), "ok")
    scalers = "/apis/autoscaling/v2/namespaces/hooks/horizontalpodautoscalers"
    memory = {"type": "Resource", "resource": {"name": "memory", "target": {"type": "Utilization", "averageUtilization": 5}}}
    scaler = named("a") | {"spec": {"maxReplicas": 9, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}, "metrics": [memory]}}
    cap = review(lambda _: patched({"op": "replace", "path": "/spec/maxReplicas", "value": 3}))
    for policy, versions, replicas in ("Equivalent", ["autoscaling/v1"], 3), ("Exact", [], 9):
        with installed("mutating", hook("a", cap, rule("horizontalpodautoscalers", "CREATE", "autoscaling", "v1"), matchPolicy=policy)):
            spec = api.must("POST", f"{scalers}?dryRun=All", scaler)["spec"]
            check(policy, [spec["maxReplicas"], spec["metrics"][-1]], [replicas, memory])
            check(f"{policy} version", [sent["object"]["apiVersion"] for sent in server.take_requests()], versions)


def mutation() -> None:
    def count(request: Json) -> Json:
        names = " ".join(container["name"] for container in request["object"]["spec"]["containers"])
        return patched({"op": "add", "path": "/metadata/annotations", "value": {"seen": names}}) | {"warnings": ["counted"]}

    inject = review(lambda _: patched({"op": "add", "path": "/spec/containers/-", "value": {"name": "sidecar", "image": "i"}}))
    pods = rule("pods", "CREATE")
    for policy, seen in ("IfNeeded", "main sidecar"), ("Never", "main"):
        with installed("mutating", hook("a", review(count), pods, reinvocationPolicy=policy), hook("b", inject, pods)):
            answer = api.send("POST", f"{NS}/pods?dryRun=All", pod("injected"))
            check(f"reinvocation {policy}", [answer.body["metadata"]["annotations"], answer.warnings], [{"seen": seen}, ["counted"]])
            main, sidecar = answer.body["spec"]["containers"]
            check("a sidecar gets defaults", [sidecar["imagePullPolicy"], sidecar["volumeMounts"]], ["Always", main["volumeMounts"]])
            check("nobody owns it", "sidecar" in str(answer.body["metadata"]["managedFields"]), False)
            check("built-in defaults come first", len(server.take_requests()[0]["object"]["spec"]["volumes"]), 1)
    stamp = review(lambda request: patched({"op": "add", "path": "/data", "value": {"by": request["operation"]}}))
    with installed("mutating", hook("a", stamp, rule("configmaps", "CREATE UPDATE"))):
        check("create", api.must("POST", MAPS, named("stamped"))["data"], {"by": "CREATE"})
        check("patch", api.must("PATCH", f"{MAPS}/stamped", named("stamped", a="b"))["data"], {"by": "UPDATE"})
        config = named("applied") | {"apiVersion": "v1", "kind": "ConfigMap"}
        applied = api.must("PATCH", f"{MAPS}/applied?fieldManager=m", config, content_type="application/apply-patch+yaml")
        check("apply", applied["data"], {"by": "CREATE"})
    sets = "/apis/apps/v1/namespaces/hooks/replicasets"
    template = {"metadata": {"labels": {"a": "b"}}, "spec": pod("a")["spec"]}
    api.must("POST", sets, named("web") | {"spec": {"replicas": 0, "selector": {"matchLabels": {"a": "b"}}, "template": template}})
    one = review(lambda _: patched({"op": "add", "path": "/spec/replicas", "value": 1}))
    with installed("mutating", hook("b", one, rule("replicasets/scale", "UPDATE", "apps")), hook("a", DENY, pods)):
        check("scale", api.must("PATCH", f"{sets}/web/scale", {"spec": {"replicas": 5}})["spec"], {"replicas": 1})
        eventually("a controller is denied", lambda: str(api.must("GET", f"{sets}/web")["status"]), f"...{DENIED[4:]}...FailedCreate...")
    eventually("and recovers", lambda: api.must("GET", f"{sets}/web")["status"]["replicas"], 1)


def failures() -> None:
    released = threading.Event()

    def hang(call: Call) -> tuple[int, Json]:
        released.wait(30)
        return ALLOW(call)

    def responding(**response: Json) -> Handler:
        return review(lambda _: response)

    failed = '500 Internal error occurred: failed calling webhook "a.example.com": '
    invalid = f"{failed}received invalid webhook response: "
    stranger = Server().bundle
    cases: list[tuple[Handler, Json, str]] = [
        (hang, {"timeoutSeconds": 1}, f"{failed}failed to call webhook: Post ...context deadline exceeded"),
        (lambda _: (200, "<html>"), {}, f"{failed}failed to call webhook: ..."),
        (lambda _: (502, "down"), {}, f"{failed}failed to call webhook: ..."),
        (lambda _: (200, {"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview"}), {}, f"{invalid}webhook response was absent"),
        (responding(allowed=True, uid="other"), {}, f'{invalid}expected response.uid=..., got "other"'),
        (responding(allowed=True, patch="W10="), {}, f"{invalid}webhook returned response.patch but not response.patchType"),
        (responding(allowed=True, patch="e30=", patchType="JSONPatch"), {}, f"{failed}received undecodable patch in webhook response: ..."),
        (ALLOW, {"clientConfig": {"url": f"https://127.0.0.1:{server.port}/a", "caBundle": stranger}}, f"{failed}...certificate..."),
        (ALLOW, {"clientConfig": {"url": f"https://localhost:{server.port}/a", "caBundle": server.bundle}}, f"{failed}...certificate..."),
        (ALLOW, {"clientConfig": {"service": {"namespace": "hooks", "name": "none"}}}, f'{failed}...service "none" not found...'),
    ]
    for handler, fields, expected in cases:
        for policy in "Fail", "Ignore":
            with installed("mutating", hook("a", handler, failurePolicy=policy, **fields)):
                check(f"{policy}: {expected}", dry_create(named("a")), expected if policy == "Fail" else "ok")
    released.set()
    for operation, expected in [
        ({"op": "remove", "path": "/no/such"}, "500 Internal error occurred: ..."),
        ({"op": "add", "path": "/data", "value": 5}, "500 Internal error occurred: ..."),
        ({"op": "add", "path": "/data", "value": {"a b": ""}}, '422 ConfigMap "a" is invalid: ...'),
    ]:
        with installed("mutating", hook("a", responding(**patched(operation)), failurePolicy="Ignore")):
            check(f"patch {operation}", dry_create(named("a")), expected)
    denial = responding(allowed=False, status={"code": 409, "message": "no"}, warnings=["why"])
    with installed("validating", hook("a", denial, admissionReviewVersions=["v1beta1"])):
        answer = api.send("POST", MAPS, named("a"))
        check("denial", [answer.status, answer.warnings], ['409 admission webhook "a.example.com" denied the request: no', ["why"]])
        check("one call", [call.body["apiVersion"] for call in server.calls], ["admission.k8s.io/v1beta1"])
    # Leaving the block deletes a configuration that denies everything.
    with installed("validating", hook("a", DENY, rule("*/*", group="*"), namespaceSelector={})):
        check("everything", dry_create(named("a"), "/api/v1/namespaces"), DENIED)
    if not REFERENCE:
        check("removed at once", dry_create(named("a")), "ok")


run(requests, selection, mutation, failures)
