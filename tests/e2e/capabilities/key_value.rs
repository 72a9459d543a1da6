//! Key-value stores through every interface, and Spin's outbound Redis.

use isopod_tests::{Cluster, eventually, run};
use serde_json::json;

use super::backends::{EXTERNAL, PASSWORD, WRONG_PASSWORD, isolated};
use super::{App, secret};

fn deploy_all<'a>(cluster: &'a Cluster, stores: &str) -> [App<'a>; 3] {
    let annotations = json!({"isopod.dev/key-value-stores": stores});
    ["spin2", "spin3", "wasmcloud"].map(|guest| App::deploy(cluster, guest, guest, &annotations, json!({})))
}

/// Exercises the store `shared`, which is empty.
fn every_interface_sees_the_same_data([spin2, spin3, wasmcloud]: &[App<'_>; 3]) {
    for (writer, reader) in [(spin2, spin3), (spin3, wasmcloud), (wasmcloud, spin2)] {
        writer.ok(&["kv", "shared", "set", "a b/ü", writer.name]);
        assert_eq!(reader.ok(&["kv", "shared", "get", "a b/ü"]), writer.name);
        assert_eq!(reader.ok(&["kv", "shared", "exists", "a b/ü"]), "true");
        writer.ok(&["kv", "shared", "delete", "a b/ü"]);
        assert_eq!(reader.ok(&["kv", "shared", "get", "a b/ü"]), "none");
        reader.fails(&["kv", "unnamed", "get", "a"], "NoSuchStore");
        reader.await_log("key-value store \"unnamed\": no such store; name it in the pod's annotation");
    }

    assert_eq!(wasmcloud.ok(&["kv", "shared", "increment", "hits"]), "1");
    assert_eq!(spin2.ok(&["draft2", "shared", "increment", "hits", "-8"]), "-7");
    assert_eq!(spin3.ok(&["kv", "shared", "get", "hits"]), "-7");
    assert_eq!(spin2.ok(&["draft2", "shared", "append", "text", "a"]), "1");
    assert_eq!(spin2.ok(&["draft2", "shared", "append", "text", "c", "b"]), "2", "the first swap conflicts");
    assert_eq!(spin2.ok(&["draft2", "shared", "get-many", "text", "absent"]), "text=bc,absent=none");
    spin2.fails(&["draft2", "shared", "increment", "text", "1"], "not a decimal 64-bit integer");
    for app in [spin2, spin3] {
        assert_eq!(app.ok(&["kv", "shared", "keys"]), "hits,text");
    }

    for prefix in ["a", "b", "c"] {
        wasmcloud.ok(&["kv", "shared", "fill", prefix, "1000"]);
    }
    wasmcloud.ok(&["kv", "shared", "delete-many", "a0", "absent"]);
    assert_eq!(wasmcloud.ok(&["kv", "shared", "get-many", "a0", "b7"]), "none,7");
    assert_eq!(wasmcloud.ok(&["kv", "shared", "count"]), "3001");
    assert_eq!(spin2.ok(&["draft2", "shared", "keys"]).split(',').count(), 3001);
    assert_eq!(spin3.ok(&["kv", "shared", "keys"]).split(',').count(), 3001);
    wasmcloud.fails(&["kv", "shared", "fill", "d", "1001"], "split it into at most 1000");
    wasmcloud.fails(&["kv", "shared", "get", &"k".repeat(1025)], "the limit is 1024");
}

#[test]
fn the_default_store_is_private_to_its_workload_and_outlives_a_rollout() {
    let cluster = Cluster::shared();
    let apps = deploy_all(&cluster, "shared");
    every_interface_sees_the_same_data(&apps);
    let [spin2, _, wasmcloud] = &apps;
    assert_eq!(wasmcloud.ok(&["kv", "", "increment", "hits"]), "1");
    assert_eq!(spin2.ok(&["kv", "default", "get", "hits"]), "none");
    spin2.fails(&["kv", "deployment.wasmcloud", "get", "hits"], "NoSuchStore");
    wasmcloud.fails(&["kv", "default", "set-zeros", "large", "2000000"], "Other");
    cluster.kubectl(&["set", "env", "deployment/wasmcloud", "VERSION=2"]).ok();
    cluster.kubectl(&["rollout", "status", "deployment/wasmcloud"]).ok();
    eventually("the new pod responds", || {
        Some(wasmcloud.call(&["config", "VERSION"]).1)
            .filter(|version| version == "2")
            .ok_or_else(String::new)
    });
    assert_eq!(wasmcloud.ok(&["kv", "default", "increment", "hits"]), "2");

    cluster.kubectl(&["annotate", "namespace", cluster.namespace(), "isopod.dev/key-value-quota=1Ki"]).ok();
    eventually("the quota refuses a write", || {
        match spin2.call(&["kv", "default", "set", "more", &"x".repeat(2000)]) {
            (500, _) => Ok(()),
            (status, body) => {
                spin2.ok(&["kv", "default", "delete", "more"]);
                Err(format!("{status} {body}"))
            }
        }
    });
    spin2.await_log(&format!("quota of namespace {}", cluster.namespace()));
    assert_eq!(wasmcloud.ok(&["kv", "default", "get", "hits"]), "2");
}

#[test]
#[ignore = "needs root"]
fn redis_server_backs_stores_and_outbound_connections() {
    isolated(|cluster, backends| {
        let server = backends.redis();
        secret(cluster, "plain", &json!({"url": "redis://servers/1", "password": PASSWORD}));
        secret(
            cluster,
            "tls",
            &json!({"url": format!("rediss://:{PASSWORD}@servers:6380"), "ca.crt": backends.authority()}),
        );
        secret(cluster, "wrong", &json!({"url": "redis://servers", "password": WRONG_PASSWORD}));
        let apps = deploy_all(cluster, "default=secret:plain, shared=secret:tls, wrong=secret:wrong");
        every_interface_sees_the_same_data(&apps);
        let [spin2, spin3, wasmcloud] = &apps;
        spin3.ok(&["kv", "default", "set", "greeting", "hello"]);
        assert_eq!(run(&mut backends.redis_cli("-n 1 GET greeting"), "").ok(), "hello\n");
        spin3.fails(&["kv", "wrong", "get", "a"], "AccessDenied");
        spin3.await_log("key-value store \"wrong\": access denied: the server refused the login");

        outbound(spin2, spin3);
        let annotations = json!({"isopod.dev/egress": format!("{EXTERNAL}:6379")});
        let allowed = App::deploy(cluster, "allowed", "spin2", &annotations, json!({}));
        let by_address = ["redis", &format!("redis://:{PASSWORD}@{EXTERNAL}/1"), "get", "greeting"];
        assert_eq!(allowed.ok(&by_address), "hello");
        spin2.fails(&by_address, "isopod.dev/egress");

        run(&mut backends.redis_cli("CONFIG SET maxmemory 1"), "").ok();
        wasmcloud.fails(&["kv", "default", "set", "a", "b"], "store is full");
        drop(server);
        wasmcloud.fails(&["kv", "default", "get", "a"], "store is unavailable");
        let own = backends.self_sign();
        let _server = backends.redis();
        eventually("the store reconnects", || match wasmcloud.call(&["kv", "default", "increment", "a"]) {
            (200, _) => Ok(()),
            (_, error) => Err(error),
        });

        secret(cluster, "own", &json!({"url": "rediss://servers:6380", "password": PASSWORD, "ca.crt": own}));
        let annotations = json!({"isopod.dev/key-value-stores": "default=secret:own"});
        let app = App::deploy(cluster, "self-signed", "spin2", &annotations, json!({}));
        assert_eq!(app.ok(&["kv", "default", "get", "absent"]), "none");

        let pod = json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "unbound", "annotations": {"isopod.dev/key-value-stores": "cache=secret:absent"}},
            "spec": {"containers": [{"name": "app", "image": "registry.local/spin2:v1"}]}});
        cluster.apply(&pod.to_string());
        cluster.await_event("unbound", "key-value store \"cache\": secret \"absent\" not found");
    });
}

fn outbound(spin2: &App<'_>, spin3: &App<'_>) {
    let url = format!("redis://:{PASSWORD}@servers/2");
    let call = |words: &str| spin2.ok(&[vec!["redis", &url], words.split(' ').collect()].concat());
    for (words, expected) in [
        ("set n 41", "ok"),
        ("incr n", "42"),
        ("sadd s a b c", "3"),
        ("srem s b", "1"),
        ("smembers s", "a,c"),
        ("publish news hello", "ok"),
        ("execute MGET n absent", "[RedisResult::Binary([52, 50]), RedisResult::Nil]"),
        ("execute SET lock a NX", r#"[RedisResult::Status("OK")]"#),
        ("execute SET lock b NX", "[RedisResult::Nil]"),
        // The next connection is in database 2 again.
        ("execute SELECT 3", r#"[RedisResult::Status("OK")]"#),
        ("get n", "42"),
        ("del n absent", "1"),
    ] {
        assert_eq!(call(words), expected, "{words}");
    }
    spin2.fails(&["redis", &url, "get", "s"], "TypeError");
    spin2.fails(&["redis", "servers:6379", "get", "s"], "InvalidAddress");
    assert_eq!(spin3.ok(&["redis", &url, "incr", "n"]), "1");
    call("execute SETRANGE large 40000000 x");
    spin3.fails(&["redis", &url, "get", "large"], "larger than 32 MiB");
    assert_eq!(spin3.ok(&["redis", &url, "get", "n"]), "1");
}
