"""Resource quotas. With the kubeconfigs of several members as arguments, it races writes through all of them instead."""

import sys
from concurrent.futures import ThreadPoolExecutor

from api import Client, Json, check, eventually, named, pod, run

api = Client()


def limited(name: str, hard: Json, **spec: Json) -> str:
    namespace = api.namespace(name)
    api.must("POST", f"{namespace}/resourcequotas", named("q") | {"spec": {"hard": hard} | spec})
    return namespace


def await_used(namespace: str, used: Json) -> None:
    eventually("status.used", lambda: api.must("GET", f"{namespace}/resourcequotas/q")["status"].get("used"), used)


def compute() -> None:
    namespace = limited("compute", {"pods": "3", "requests.cpu": "1", "limits.memory": "1Gi"})
    pods = f"{namespace}/pods"

    def sized(name: str, cpu: str, memory: str) -> Json:
        return pod(name, {"resources": {"requests": {"cpu": cpu}, "limits": {"memory": memory}}})

    unstated = "failed quota: q: must specify limits.memory for: main; requests.cpu for: main"
    check("unstated", api.send("POST", pods, pod("a")).status, f'403 pods "a" is forbidden: {unstated}')
    api.must("POST", f"{pods}?dryRun=All", sized("a", "600m", "512Mi"))
    api.must("POST", pods, sized("a", "600m", "512Mi"))
    exceeded = (
        '403 pods "b" is forbidden: exceeded quota: q, requested: limits.memory=600Mi,requests.cpu=500m, '
        "used: limits.memory=512Mi,requests.cpu=600m, limited: limits.memory=1Gi,requests.cpu=1"
    )
    for query in "", "?dryRun=All":
        check(f"exceeded {query}", api.send("POST", pods + query, sized("b", "500m", "600Mi")).status, exceeded)
    await_used(namespace, {"pods": "1", "requests.cpu": "600m", "limits.memory": "512Mi"})
    resize = {"spec": {"containers": [{"name": "main", "resources": {"requests": {"cpu": "2"}}}]}}
    resized = api.send("PATCH", f"{pods}/a/resize", resize, content_type="application/strategic-merge-patch+json")
    check("resize", resized.status, "403 ...requested: requests.cpu=1400m, used: requests.cpu=600m...")
    api.must("PATCH", f"{namespace}/resourcequotas/q", {"spec": {"hard": {"pods": "0"}}})
    check("an update of what is over quota", api.send("PATCH", f"{pods}/a", named("a", a="b")).status, "ok")
    check("a lowered quota", api.send("POST", pods, sized("b", "1m", "1Mi")).status, "403 ...used: pods=1, limited: pods=0")
    api.must("PATCH", f"{pods}/a/status", {"status": {"phase": "Succeeded"}})
    await_used(namespace, {"pods": "0", "requests.cpu": "0", "limits.memory": "0"})
    api.must("DELETE", f"{namespace}/resourcequotas/q")
    check("a deleted quota", api.send("POST", pods, pod("b")).status, "ok")


def counts() -> None:
    fast = "fast.storageclass.storage.k8s.io/requests.storage"
    hard = {"secrets": "1", "count/roles.rbac.authorization.k8s.io": "0", "services.nodeports": "1", "requests.storage": "3Gi", fast: "1Gi"}
    namespace = limited("counts", hard)
    api.must("POST", f"{namespace}/secrets", named("a"))
    check("secrets", api.send("POST", f"{namespace}/secrets", named("b")).status, "403 ...requested: secrets=1, used: secrets=1, limited: secrets=1")
    check("roles", api.send("POST", "/apis/rbac.authorization.k8s.io/v1/namespaces/counts/roles", named("a")).code, 403)
    api.must("POST", f"{namespace}/services", named("a") | {"spec": {"ports": [{"name": "a", "port": 1}, {"name": "b", "port": 2}]}})
    check("node ports", api.send("PATCH", f"{namespace}/services/a", {"spec": {"type": "NodePort"}}).status, "403 ...requested: services.nodeports=2...")
    for name, kind, expected in ("a", "fast", f"403 ...requested: {fast}=2Gi..."), ("b", "slow", "ok"), ("c", "slow", "403 ...used: requests.storage=2Gi..."):
        spec = {"storageClassName": kind, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}}
        check(f"claim {name}", api.send("POST", f"{namespace}/persistentvolumeclaims", named(name) | {"spec": spec}).status, expected)
    api.must("DELETE", f"{namespace}/secrets/a")
    await_used(namespace, dict.fromkeys(hard, "0") | {"requests.storage": "2Gi"})
    check("freed", api.send("POST", f"{namespace}/secrets", named("b")).status, "ok")


def scopes() -> None:
    namespace = limited("scopes", {"pods": "1"}, scopes=["Terminating"])
    pods = f"{namespace}/pods"
    api.must("POST", pods, pod("forever"))
    api.must("POST", pods, pod("a", activeDeadlineSeconds=99))
    check("in scope", api.send("POST", pods, pod("b", activeDeadlineSeconds=99)).code, 403)
    check("entering the scope", api.send("PATCH", f"{pods}/forever", {"spec": {"activeDeadlineSeconds": 99}}).code, 403)
    await_used(namespace, {"pods": "1"})
    invalid = named("r") | {"spec": {"hard": {"cpu": "1"}, "scopes": ["BestEffort"]}}
    check("scope of another resource", api.send("POST", f"{namespace}/resourcequotas", invalid).status, "422 ...unsupported scope applied to resource...")


def controllers() -> None:
    namespace, sets = limited("controllers", {"pods": "3"}), "/apis/apps/v1/namespaces/controllers/replicasets"
    template = {"metadata": {"labels": {"a": "b"}}, "spec": pod("a")["spec"]}
    api.must("POST", sets, named("web") | {"spec": {"replicas": 20, "selector": {"matchLabels": {"a": "b"}}, "template": template}})
    eventually("the failure is reported", lambda: str(api.must("GET", f"{sets}/web")["status"]), "...exceeded quota: q...")
    await_used(namespace, {"pods": "3"})
    check("pods", len(api.must("GET", f"{namespace}/pods")["items"]), 3)


def race() -> None:
    members = [Client(kubeconfig) for kubeconfig in sys.argv[1:]]
    namespace = api.namespace("race")
    secrets, quotas = f"{namespace}/secrets", f"{namespace}/resourcequotas"

    def create(index: int) -> int:
        return members[index % len(members)].send("POST", secrets, {"metadata": {"generateName": "s-"}}).code

    def fill(limit: int, free: int) -> None:
        with ThreadPoolExecutor(24) as pool:
            codes = list(pool.map(create, range(free + 30)))
        check(f"responses up to {limit}", [codes.count(201), codes.count(403)], [free, 30])
        check("stored", len(api.must("GET", secrets)["items"]), limit)

    # No pause follows a write of the quota, so other members may not have applied it yet.
    api.must("POST", quotas, named("q") | {"spec": {"hard": {"secrets": "1"}}})
    fill(1, 1)
    api.must("PATCH", f"{quotas}/q", {"spec": {"hard": {"secrets": "60"}}})
    fill(60, 59)
    api.must("DELETE", secrets)
    api.must("PATCH", f"{quotas}/q", {"spec": {"hard": {"secrets": "17"}}})
    fill(17, 17)
    await_used(namespace, {"secrets": "17"})


run(*([race] if sys.argv[1:] else [compute, counts, scopes, controllers]))
