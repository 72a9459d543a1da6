"""Validating and mutating admission policies."""

from collections.abc import Iterator
from contextlib import contextmanager

from api import REFERENCE, REGISTRATION, Answer, Client, Json, check, named, pod, rule, run

api = Client()
NS = api.namespace("policies", tier="gold")
MAPS, PODS = f"{NS}/configmaps", f"{NS}/pods"
DENIED = "configmaps \"a\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'b' denied request:"


def policy(kind: str, spec: Json) -> Json:
    defaults = {"matchConstraints": {"resourceRules": [rule("configmaps pods")]}}
    return named("p") | {"spec": defaults | ({"reinvocationPolicy": "Never"} if kind == "mutating" else {}) | spec}


@contextmanager
def installed(kind: str, spec: Json, **binding: Json) -> Iterator[None]:
    path = f"{REGISTRATION}/{kind}admissionpolic"
    defaults = {"policyName": "p", "matchResources": {"namespaceSelector": {"matchLabels": {"tier": "gold"}}}}
    actions = {"validationActions": ["Deny"]} if kind == "validating" else {}
    api.must("POST", f"{path}ies", policy(kind, spec))
    api.must("POST", f"{path}ybindings", named("b") | {"spec": defaults | actions | binding})
    yield
    api.must("DELETE", f"{path}ybindings/b")
    api.must("DELETE", f"{path}ies/p")


def rules(*expressions: str, **spec: Json) -> Json:
    return {"validations": [{"expression": expression} for expression in expressions]} | spec


def create(**data: str) -> Answer:
    return api.send("POST", f"{MAPS}?dryRun=All", named("a") | {"data": data})


def validation() -> None:
    size = [{"name": "size", "expression": "int(object.data.size)"}]
    validations = [
        {"expression": "variables.size < 100", "messageExpression": "string(variables.size) + ' is huge'", "reason": "Forbidden"},
        {"expression": "variables.size < 10", "message": "too large"},
        {"expression": "variables.size > 0"},
    ]
    conditions = [{"name": "checked", "expression": "!has(object.data) || !('skip' in object.data)"}]
    with installed("validating", {"variables": size, "validations": validations, "matchConditions": conditions}):
        check("valid", create(size="5").status, "ok")
        check("messageExpression", create(size="500").status, f"403 {DENIED} 500 is huge")
        check("message", create(size="50").status, f"422 {DENIED} too large")
        check("no message", create(size="0").status, f"422 {DENIED} failed expression: variables.size > 0")
        check("condition", create(size="0", skip="").status, "ok")
        failed = "expression 'variables.size < 100' resulted in error: composited variable \"size\" fails to evaluate: no such key: size"
        check("error", create(other="").status, f"422 {DENIED} {failed}")
        check("other namespace", api.send("POST", "/api/v1/namespaces/default/configmaps?dryRun=All", named("a")).status, "ok")
    with installed("validating", rules("object.data.missing == ''", failurePolicy="Ignore")):
        check("ignored error", create(a="").status, "ok")
    with installed("validating", rules("false"), validationActions=["Warn", "Audit"]):
        answer, warning = create(), "Validation failed for ValidatingAdmissionPolicy 'p' with binding 'b': failed expression: false"
        check("warning", [answer.status, answer.warnings], ["ok", [warning]])
    facts = [
        "namespaceObject.metadata.labels.tier == 'gold'",
        "request.operation == 'CREATE' && request.dryRun && !has(request.subResource) && oldObject == null",
        "request.userInfo.username == 'isopod-admin' && request.resource.resource == 'configmaps'",
        "authorizer.requestResource.check('delete').allowed() && authorizer.path('/healthz').check('get').allowed()",
        "!authorizer.serviceAccount('policies', 'default').group('').resource('secrets').namespace('policies').check('get').allowed()",
        "quantity('1Gi').isGreaterThan(quantity('1G')) && object.metadata.name.matches('^[a-z]$')",
    ]
    with installed("validating", rules(*facts)):
        check("inputs", create().status, "ok")
    api.must("POST", MAPS, named("kept") | {"data": {"a": "1"}})
    with installed("validating", rules("oldObject == null || object != null && object.data == oldObject.data")):
        check("same data", api.send("PATCH", f"{MAPS}/kept", named("kept", a="b")).status, "ok")
        check("other data", api.send("PATCH", f"{MAPS}/kept", {"data": {"a": "2"}}).code, 422)
        check("delete", api.send("DELETE", f"{MAPS}/kept").code, 422)
    excluded = {"resourceRules": [rule("configmaps")], "excludeResourceRules": [rule("configmaps") | {"resourceNames": ["a"]}]}
    with installed("validating", rules("false", matchConstraints=excluded)):
        check("excluded", [create().code, api.send("POST", MAPS, named("b")).code], [201, 422])


def parameters() -> None:
    for name, limit in ("loose", "9"), ("tight", "3"):
        api.must("POST", MAPS, named(name, role="limit") | {"data": {"max": limit}})
    spec = rules("int(object.data.size) <= int(params.data.max)", paramKind={"apiVersion": "v1", "kind": "ConfigMap"})
    missing = f"422 {DENIED} failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction"
    cases: list[tuple[Json, str, str]] = [
        ({"name": "loose"}, "Deny", "ok"),
        ({"name": "tight", "namespace": "policies"}, "Deny", f"422 {DENIED} failed expression: ..."),
        ({"selector": {"matchLabels": {"role": "limit"}}}, "Deny", f"422 {DENIED} failed expression: ..."),
        ({"name": "none"}, "Allow", "ok"),
        ({"name": "none"}, "Deny", missing),
    ]
    for reference, action, expected in cases:
        with installed("validating", spec, paramRef=reference | {"parameterNotFoundAction": action}):
            check(f"params {reference} {action}", create(size="5").status, expected)


def mutations(*expressions: str, **spec: Json) -> Json:
    def mutation(expression: str) -> Json:
        kind, field = ("JSONPatch", "jsonPatch") if expression.startswith("[") else ("ApplyConfiguration", "applyConfiguration")
        return {"patchType": kind, field: {"expression": expression}}

    return {"mutations": [mutation(expression) for expression in expressions]} | spec


def mutation() -> None:
    sidecar = "Object{spec: Object.spec{containers: [Object.spec.containers{name: 'sidecar', image: variables.image}]}}"
    label = "[JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('a.b/count'), value: string(size(object.spec.containers))}]"
    skipped = "[JSONPatch{op: 'test', path: '/metadata/name', value: 'other'}, JSONPatch{op: 'remove', path: '/spec'}]"
    with installed("mutating", mutations(sidecar, label, skipped, variables=[{"name": "image", "expression": "'proxy:1'"}])):
        made = api.must("POST", f"{PODS}?dryRun=All", pod("a") | named("a", app="x"))
        containers = {own["name"]: own["imagePullPolicy"] for own in made["spec"]["containers"]}
        check("merged by key, with defaults", containers, {"main": "Always", "sidecar": "IfNotPresent"})
        check("in order", made["metadata"]["labels"], {"app": "x", "a.b/count": "2"})
    denied = "403 policy 'p' with binding 'b' denied request: "
    for expression, expected in [
        ("Object{spec: Object.spec{tolerations: [Object.spec.tolerations{key: 'a'}]}}", "...may not mutate atomic arrays, maps or structs: .spec.tolerations"),
        ("[JSONPatch{op: 'remove', path: '/no/such'}]", "JSON Patch: ..."),
        ("Object{spec: Object.spec{hostNam: 'a'}}", "...hostNam..."),
    ]:
        with installed("mutating", mutations(expression)):
            check(expression, api.send("POST", f"{PODS}?dryRun=All", pod("a")).status, denied + expected)
    with installed("mutating", mutations("[JSONPatch{op: 'remove', path: '/no/such'}]", failurePolicy="Ignore")):
        check("ignored", create().status, "ok")


def bad_input() -> None:
    for expression, cause in ("object.", "ERROR: <input>:1:8"), ("objct.a", "undeclared reference to 'objct'"):
        answer = api.send("POST", f"{REGISTRATION}/validatingadmissionpolicies", policy("validating", rules(expression)))
        check(expression, answer.status, f"422 ...spec.validations[0].expression: Invalid value: ...compilation failed: ...{cause}...")
    with installed("validating", rules("object.data.all(a, object.data.all(b, object.data.all(c, a + b != c)))")):
        check("cost", create(**{f"key{index}": "" for index in range(400)}).status, f"422 {DENIED} ...cost limit exceeded")
    # Leaving the block deletes a policy that denies everything.
    with installed("validating", rules("false", matchConstraints={"resourceRules": [rule("*/*", group="*")]}), matchResources={}):
        check("everything", api.send("POST", "/api/v1/namespaces", named("a")).code, 422)
    if not REFERENCE:
        check("removed at once", create().status, "ok")


run(validation, parameters, mutation, bad_input)
