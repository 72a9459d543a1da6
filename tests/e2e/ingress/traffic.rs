//! Two nodes serve real clients while routes and certificates change.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::mpsc::{TryRecvError, channel};

use isopod_tests::command::Running;
use isopod_tests::lan::{CLIENT, Lan};
use isopod_tests::load::Load;
use isopod_tests::{eventually, run};
use serde_json::json;

use super::{
    Certificate, LISTENERS, PUBLIC_GATEWAY, await_output, await_response, containing, deploy, echo, fetch,
    ingress, python, route,
};
use crate::kubectl::assert_has;

#[test]
#[ignore = "needs root"]
fn public_clients_see_no_failure_while_routes_and_certificates_change() {
    let mut lan = Lan::new(3);
    lan.member(1, &[]);
    lan.node(2, &LISTENERS);
    lan.node(3, &[&LISTENERS[..], &["--trusted-proxies", "192.0.2.100"]].concat());
    let _echo = echo(&lan);
    deploy(&lan, "stable");
    deploy(&lan, "canary");
    let first = Certificate::new(&["shop.test"]);
    let ca = first.save(lan.path("first.pem"));
    lan.apply(&first.secret("shop"));
    lan.apply(&shop("shop"));
    lan.apply(PUBLIC_GATEWAY);
    lan.apply(&weights(1, 0));
    await_output(&lan, "get ingress shop", &["192.0.2.2,192.0.2.3"]);
    for node in [2, 3] {
        await_response(
            &lan,
            node,
            "https://shop.test/",
            &["--cacert", &ca],
            &["HTTP/2 200", "Hello from stable"],
        );
        await_response(&lan, node, "http://app.test/", &[], &["Hello from stable"]);
    }
    addresses(&lan);
    protocols(&lan, &ca);
    let last = changes(&lan, &ca);

    // A node that starts without the API serves the routes and certificates on its disk.
    lan.stop("n2");
    lan.kill("m1");
    lan.start("n2");
    await_response(&lan, 2, "https://shop.test/echo", &["--cacert", &last], &["x-forwarded-proto: https"]);
}

fn shop(secret: &str) -> String {
    let paths =
        [("/", "stable", 80), ("/echo", "echo", 8000), ("/ws", "echo", 8001), ("/Test", "echo", 8002)];
    ingress("shop", "shop.test", &paths, Some(secret)).to_string()
}

fn weights(stable: u32, canary: u32) -> String {
    let backends = json!([{"name": "stable", "port": 80, "weight": stable}, {"name": "canary", "port": 80, "weight": canary}]);
    route("app", &json!([{"backendRefs": backends}]))
}

/// Listening on all addresses leaves port 80 of pods and Services to them, and includes addresses that come later.
fn addresses(lan: &Lan) {
    let service = lan.k("get service stable -o jsonpath={.spec.clusterIP}");
    eventually("the cluster IP responds", || containing(lan.curl(2, &[&service])?, &["Hello from stable"]));
    assert!(!lan.log("n2").contains("failed to listen"), "{}", lan.log("n2"));
    lan.hosts.sh(2, "ip address add 192.0.2.50/24 dev eth0");
    await_response(lan, 50, "http://app.test/", &[], &["Hello from stable"]);
}

fn protocols(lan: &Lan, ca: &str) {
    assert_has(&fetch(lan, 2, "http://shop.test/a?b=c", &[]), &["308", "location: https://shop.test/a?b=c"]);
    assert_has(&fetch(lan, 2, "https://shop.test/", &["--cacert", ca, "--http1.1"]), &["HTTP/1.1 200"]);
    assert_has(&fetch(lan, 2, "https://shop.test/", &["--cacert", ca, "-H", "Host: app.test"]), &["421"]);
    assert_has(&fetch(lan, 2, "http://stable.default.localhost/", &[]), &["404", "no route matches"]);

    let forged = ["--cacert", ca, "-H", "X-Forwarded-For: 203.0.113.9"];
    await_response(
        lan,
        2,
        "https://shop.test/echo",
        &forged,
        &["x-forwarded-for: 192.0.2.100\n", "host: shop.test"],
    );
    await_response(
        lan,
        3,
        "https://shop.test/echo",
        &forged,
        &["x-forwarded-for: 203.0.113.9, 192.0.2.100\n"],
    );
    let terminated = ["-H", "X-Forwarded-Proto: https"];
    assert_has(&fetch(lan, 2, "http://shop.test/", &terminated), &["308"]);
    assert_has(&fetch(lan, 3, "http://shop.test/", &terminated), &["200 OK"]);

    let proto = "syntax = \"proto3\"; message Text { string text = 1; } service Test { rpc Echo (Text) returns (Text); rpc Other (Text) returns (Text); }";
    std::fs::write(lan.path("test.proto"), proto).unwrap();
    let call = |method: &str| {
        let tools = PathBuf::from(std::env::var_os("ISOPOD_TEST_TOOLS").expect("tests/run sets it"));
        let mut command = lan.hosts.command(CLIENT, tools.join("grpcurl/bin/grpcurl"));
        command.current_dir(lan.path("")).args([
            "-proto",
            "test.proto",
            "-cacert",
            ca,
            "-authority",
            "shop.test",
        ]);
        run(
            command.args(["-max-time", "30", "-d", r#"{"text": "there and back"}"#, "192.0.2.2:443", method]),
            "",
        )
    };
    assert_has(&call("Test/Echo").ok(), &["there and back"]);
    assert_has(&call("Test/Other").err(), &["Unimplemented", "Method not found"]);
}

/// Returns the file of the last certificate.
fn changes(lan: &Lan, ca: &str) -> String {
    let mut command = python(lan, &["websocket", "192.0.2.2", "shop.test", ca]);
    let mut socket = Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let mut replies = BufReader::new(socket.0.stdout.take().unwrap()).lines();
    let mut converse = |line: &str| {
        writeln!(socket.0.stdin.as_mut().unwrap(), "{line}").unwrap();
        assert_eq!(replies.next().expect("the WebSocket is open").unwrap(), line);
    };
    converse("before");
    let mut load = Load::start(&lan.hosts, CLIENT, &["192.0.2.2:80=app.test", "192.0.2.3:80=app.test"]);
    let last = std::thread::scope(|scope| {
        // Dropping the sender, also during a panic, stops the load.
        let (_running, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                let mut h2load = lan.hosts.command(CLIENT, "h2load");
                h2load.args([
                    "-n",
                    "40",
                    "-c",
                    "4",
                    "-m",
                    "2",
                    "--rps",
                    "40",
                    "--connect-to",
                    "192.0.2.2:443",
                    "https://shop.test/",
                ]);
                assert_has(
                    &run(&mut h2load, "").ok(),
                    &["Application protocol: h2", "40 succeeded, 0 failed", "40 2xx"],
                );
            }
        });
        lan.apply(&weights(1, 1));
        await_response(lan, 2, "http://app.test/", &[], &["Hello from canary"]);
        await_response(lan, 2, "http://app.test/", &[], &["Hello from stable"]);
        lan.apply(&weights(0, 1));
        for number in 0..5 {
            let host = format!("churn{number}.test");
            lan.apply(&ingress("churn", &host, &[("/", "stable", 80)], None).to_string());
            await_response(lan, 2, &format!("http://{host}/"), &[], &["200 OK"]);
        }
        assert_has(&fetch(lan, 2, "http://churn0.test/", &[]), &["404"]);
        (0..10).for_each(|_| assert_has(&fetch(lan, 2, "http://app.test/", &[]), &["Hello from canary"]));
        replace_certificates(lan)
    });
    load.assert_no_failures("the changes");
    converse("after");
    last
}

/// A new certificate in the same Secret, then a mismatched key, then another Secret.
fn replace_certificates(lan: &Lan) -> String {
    let [second, third] = [(); 2].map(|()| Certificate::new(&["shop.test"]));
    let (second_ca, third_ca) = (second.save(lan.path("second.pem")), third.save(lan.path("third.pem")));
    lan.apply(&second.secret("shop"));
    await_response(lan, 2, "https://shop.test/", &["--cacert", &second_ca], &["HTTP/2 200"]);
    lan.apply(&Certificate { chain: third.chain.clone(), key: second.key }.secret("shop"));
    await_output(lan, "get events", &["tls.key does not match"]);
    assert_has(&fetch(lan, 2, "https://shop.test/", &["--cacert", &second_ca]), &["HTTP/2 200"]);
    lan.apply(&third.secret("renamed"));
    lan.apply(&shop("renamed"));
    await_response(lan, 2, "https://shop.test/", &["--cacert", &third_ca], &["HTTP/2 200"]);
    third_ca
}
