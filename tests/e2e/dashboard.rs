//! The dashboard: the gateway's sign-in and guards, the routes' authorization, the page in a browser, and drills of the
//! user's own application.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use isopod_tests::command::{Running, isopod};
use isopod_tests::{Cluster, Outcome, Ranges, run};
use serde_json::{Value, json};

const ROUTES: &str = "/isopod/v1/dashboard";

fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// The status, and the response with its headers.
fn curl(url: &str, args: &[&str]) -> (u16, String) {
    let mut command = Command::new("curl");
    let response = run(command.args(["-sik", "--path-as-is", "--max-time", "60", url]).args(args), "").ok();
    (response.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status line"), response)
}

fn body(response: &str) -> Value {
    serde_json::from_str(response.split_once("\r\n\r\n").expect("a body").1).expect("JSON")
}

fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {}", token.trim())
}

/// Exchanges a link's code for a session.
fn sign_in(link: &str) -> (u16, String) {
    let (page, code) = link.trim().split_once("#code=").expect("a link has a code");
    curl(&format!("{page}session"), &["-X", "POST", "-H", &bearer(code)])
}

#[test]
fn the_gateway_serves_only_its_own_page_and_links_expire() {
    let cluster = Cluster::start();
    let link = cluster.banner_field("dashboard");
    let (origin, _) = link.split_once("/ui/").expect("the link names the page");
    for base in [origin.to_owned(), cluster.banner_field("api")] {
        let (status, page) = curl(&format!("{base}/ui/"), &[]);
        assert!(status == 200 && page.contains("default-src 'none'; script-src 'self'"), "{page}");
        assert_eq!(curl(&format!("{base}{ROUTES}/viewer"), &[]).0, 401);
    }
    let token = bearer(body(&sign_in(&link).1)["token"].as_str().expect("a session token"));
    assert_eq!(sign_in(&link).0, 401, "a link works once");
    let own = format!("Origin: {origin}");
    for (path, headers, expected) in [
        ("/api/v1/secrets", vec![token.as_str(), own.as_str()], 200),
        ("/api/v1/secrets", vec![], 401),
        ("/ui/../api/v1/secrets", vec![], 401),
        ("/api/v1/secrets", vec![token.as_str(), "Origin: http://web.default.localhost:8080"], 403),
        ("/api/v1/secrets", vec![token.as_str(), "Origin: null"], 403),
        ("/api/v1/secrets", vec![token.as_str(), "Sec-Fetch-Site: same-site"], 403),
        ("/ui/", vec!["Host: web.default.localhost"], 403),
    ] {
        let args: Vec<&str> = headers.iter().flat_map(|header| ["-H", *header]).collect();
        assert_eq!(curl(&format!("{origin}{path}"), &args).0, expected, "{path} {headers:?}");
    }
    assert_eq!(curl(&format!("{origin}/ui/session"), &["-X", "DELETE", "-H", &token]).0, 200);
    assert_eq!(curl(&format!("{origin}/api"), &["-H", &token]).0, 401, "signed out");

    // The "browser" saves its argument.
    let (browser, opened) = (cluster.data_dir().join("browser"), cluster.data_dir().join("opened"));
    let script = format!("#!/bin/sh\necho \"$1\" >{}\n", opened.display());
    run(Command::new("sh").args(["-c", "cat >\"$0\" && chmod +x \"$0\""]).arg(&browser), &script).ok();
    let mut command = Command::new(isopod());
    command
        .args(["dashboard", "--link-ttl", "1s", "--kubeconfig", &cluster.banner_field("kubeconfig")])
        .env("BROWSER", browser);
    let mut gateway =
        Running(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("isopod starts"));
    let mut link = String::new();
    BufReader::new(gateway.0.stdout.take().expect("piped")).read_line(&mut link).expect("a link");
    let printed = std::time::Instant::now();
    isopod_tests::eventually("the browser has the link, and its second is over", || {
        let text = std::fs::read_to_string(&opened).unwrap_or_default();
        if text == link && printed.elapsed().as_secs() >= 1 { Ok(()) } else { Err(text) }
    });
    assert!(sign_in(&link).1.contains("has expired"));
}

#[test]
fn dashboard_routes_need_the_right_to_what_they_summarize() {
    let cluster = Cluster::start();
    super::commands::check(
        &cluster,
        &[
            ("create namespace team", "created"),
            ("create serviceaccount viewer -n team", "created"),
            ("create rolebinding viewer -n team --clusterrole=view --serviceaccount=team:viewer", "created"),
            ("create deployment web -n team --image=registry.local/missing:v1", "created"),
        ],
    );
    let token = bearer(&cluster.kubectl(&["create", "token", "viewer", "-n", "team"]).ok());
    let get =
        |route: &str| curl(&format!("{}{ROUTES}/{route}", cluster.banner_field("api")), &["-H", &token]);
    isopod_tests::eventually("the pod fails", || {
        let (_, pods) = get("pods?namespace=team&detail=true");
        if pods.contains(r#""failing"]"#) { Ok(()) } else { Err(pods) }
    });
    let viewer = body(&get("viewer").1);
    assert_eq!((&viewer["namespaces"], &viewer["members"]), (&json!(["team"]), &json!(false)));
    assert_eq!(body(&get("timeline?namespace=team").1)["entries"], json!([]));
    for (route, expected, text) in [
        ("why?apiVersion=apps/v1&kind=Deployment&namespace=team&name=web", 200, "has 0 of 1 pod ready"),
        ("why?apiVersion=v1&kind=Service&namespace=default&name=kubernetes", 403, "forbidden"),
        ("why?apiVersion=v1&kind=Nothing&name=a", 400, "no kind"),
        ("traffic?namespace=team", 200, "points"),
        ("traffic", 403, "forbidden"),
        ("traffic?namespace=team&seconds=-1", 400, "seconds"),
        ("pods?namespace=default", 403, "forbidden"),
        ("pods?namespaces=team", 400, "unknown field"),
        ("timeline", 403, "forbidden"),
        ("nothing", 404, "NotFound"),
    ] {
        let (status, response) = get(route);
        assert!(status == expected && response.contains(text), "{route}: {response}");
    }
}

/// Drills the greeter sample, whose `front` calls `back`.
fn drill_greeter(args: &[&str]) -> Outcome {
    let ranges = Ranges::claim();
    let mut command = Command::new(isopod());
    command.current_dir(repository("samples/greeter")).args(["drill", "-o", "json", "-f", "greeter.yaml"]);
    run(command.args(["--artifact", "greeter.wasm=greeter:v1"]).args(args).args(ranges.args()), "")
}

#[test]
fn a_drill_of_an_application_fails_when_too_many_requests_do() {
    assert!(drill_greeter(&[]).err().contains("they have back.greeter, front.greeter"));
    assert!(
        drill_greeter(&["--url", "http://front/", "--report", "/nonexistent/r"])
            .err()
            .contains("cannot write")
    );
    assert!(drill_greeter(&["--max-failed", "101"]).err().contains("not a percentage"));

    // With one pod, requests fail from the loss of its node until it is replaced.
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (report, ranges) = (directory.path().join("report.html"), Ranges::claim());
    let manifest = std::fs::read_to_string(repository("samples/hello/hello.yaml")).expect("the sample");
    let mut command = Command::new(isopod());
    command.current_dir(repository("samples/hello")).args([
        "drill",
        "-f",
        "-",
        "--artifact",
        "hello.wasm=hello:v1",
    ]);
    command.args(["--members", "1", "--faults", "kill-nodes", "--max-failed", "0", "--report"]).arg(&report);
    let error = run(command.args(ranges.args()), &manifest.replace("replicas: 3", "replicas: 1")).err();
    assert!(error.contains("of the requests failed, and --max-failed allows 0%"), "{error}");
    assert!(std::fs::read_to_string(report).expect("a report").contains("--max-failed allows 0%"));
}

#[test]
#[ignore = "needs root"]
fn chromium_drives_the_dashboard_and_opens_a_drill_report() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let report = directory.path().join("report.html").display().to_string();
    let args = "--url http://front.greeter/you --faults kill-leader,kill-nodes --max-failed 50 --report";
    let drilled = drill_greeter(&args.split(' ').chain([report.as_str()]).collect::<Vec<_>>()).ok();
    let drilled: Value = serde_json::from_str(&drilled).expect("one JSON object");
    assert!(drilled["requests"]["sent"].as_u64() > Some(100), "{drilled}");

    let mut task = Command::new(repository("control/dashboard/web/task"));
    let output =
        task.args(["test", &report]).env("ISOPOD_BIN", isopod()).output().expect("the script starts");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && stdout.contains("ok aDrillReport"), "{stdout}\n{stderr}");
}
