//! The projects of `isopod new` build with their languages' tools and serve, and the tutorial works as written.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use isopod_tests::Cluster;
use isopod_tests::command::{isopod, run};

use crate::run::{command, fetch};

/// The directory that caches builds between test runs.
fn cache() -> PathBuf {
    let cache =
        std::env::var_os("GUEST_TARGET_DIR").map_or(env!("CARGO_TARGET_TMPDIR").into(), PathBuf::from);
    fs::create_dir_all(cache.join("templates")).unwrap();
    cache.join("templates")
}

fn new(directory: &Path, name: &str, template: &str) -> PathBuf {
    let project = directory.join(name);
    run(Command::new(isopod()).arg("new").arg(&project).args(["--template", template]), "").ok();
    project
}

#[track_caller]
fn deploy(cluster: &Cluster, path: &Path, flags: &[&str]) -> String {
    let tools = std::env::var("ISOPOD_TEST_TOOLS").unwrap_or_default();
    let search =
        format!("{}/bin:{tools}/go/bin:{}", env!("CARGO_MANIFEST_DIR"), std::env::var("PATH").unwrap());
    let mut command = command(cluster, &["run"]);
    for variable in ["RUSTUP_TOOLCHAIN", "CARGO", "RUSTFLAGS", "CARGO_TARGET_DIR"] {
        command.env_remove(variable);
    }
    run(command.arg(path).args(flags).env("PATH", search), "").ok()
}

#[track_caller]
fn assert_greets(printed: &str, name: &str) {
    assert_eq!(fetch(printed, "", &[]), format!("Hello from {name}!\n"));
    assert_eq!(fetch(printed, "absent", &["--output", "/dev/null", "--write-out", "%{http_code}"]), "404");
}

/// Builds a template once for each version of its files, because that takes up to a minute.
fn check_cached(template: &str) {
    let (cluster, directory, name) =
        (Cluster::start(), tempfile::tempdir().unwrap(), format!("my-{template}"));
    let project = new(directory.path(), &name, template);
    let checksum = "find . -type f | sort | xargs cat | cksum | cut -d' ' -f1";
    let checksum = run(Command::new("sh").args(["-c", checksum]).current_dir(&project), "").ok();
    let cached = cache().join(format!("{name}-{}.wasm", checksum.trim()));
    if cached.exists() {
        return assert_greets(&deploy(&cluster, &cached, &["--name", &name]), &name);
    }
    assert_greets(&deploy(&cluster, &project, &[]), &name);
    fs::copy(project.join("app.wasm"), cached).unwrap();
}

#[test]
fn the_javascript_template_serves() {
    check_cached("js");
}

#[test]
fn the_python_template_serves() {
    check_cached("python");
}

/// Relays each request to the path /echo of its own Service, which describes what it received.
const GO_ROUTES: &str = r#"
	mux.HandleFunc("/echo", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Header().Set("X-Seen", r.Method+" "+r.URL.RawQuery+" "+r.Header.Get("X-Test"))
		w.WriteHeader(http.StatusCreated)
		w.Write(body)
	})
	mux.HandleFunc("/relay", func(w http.ResponseWriter, r *http.Request) {
		request, _ := http.NewRequest(r.Method, "http://my-go/echo?a=b", r.Body)
		request.Header.Set("X-Test", r.Header.Get("X-Test"))
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		defer response.Body.Close()
		length, _ := io.Copy(io.Discard, response.Body)
		fmt.Fprintln(w, response.StatusCode, response.Header.Get("X-Seen"), length)
	})
	wasihttp.Handle(mux)"#;

#[test]
fn the_template_in_go_serves_and_sends_requests() {
    let (cluster, directory) = (Cluster::start(), tempfile::tempdir().unwrap());
    let project = new(directory.path(), "my-go", "go");
    let main = fs::read_to_string(project.join("main.go")).unwrap();
    let main = main.replace("\twasihttp.Handle(mux)", GO_ROUTES).replace("\"log\"", "\"io\"\n\t\"log\"");
    fs::write(project.join("main.go"), main).unwrap();
    let printed = deploy(&cluster, &project, &[]);
    assert_greets(&printed, "my-go");
    let body = directory.path().join("body");
    fs::write(&body, vec![b'x'; 1_000_000]).unwrap();
    let upload = ["-X", "PUT", "-H", "X-Test: yes", "--data-binary", &format!("@{}", body.display())];
    assert_eq!(fetch(&printed, "relay", &upload), "201 PUT a=b yes 1000000\n");
}

#[test]
fn the_rust_template_serves_and_follows_the_tutorial() {
    let (cluster, directory) = (Cluster::start(), tempfile::tempdir().unwrap());
    let project = new(directory.path(), "notes", "rust");
    fs::create_dir_all(cache().join("target")).unwrap();
    std::os::unix::fs::symlink(cache().join("target"), project.join("target")).unwrap();
    assert_greets(&deploy(&cluster, &project, &[]), "notes");

    let tutorial = include_str!("../../docs/tutorial.md");
    let blocks = |language| tutorial.split("```").filter_map(move |block| block.strip_prefix(language));
    let code = blocks("rust\n").next().unwrap();
    let versions = [code.to_owned(), code.replace("{body}", "Note: {body}")];
    let sessions: Vec<&str> = blocks("console\n").skip(1).collect();
    assert_eq!(sessions.len(), versions.len());
    let port = cluster.banner_field("ingress").rsplit(':').next().unwrap().to_owned();
    for (code, session) in versions.iter().zip(sessions) {
        fs::write(project.join("src/lib.rs"), code).unwrap();
        deploy(&cluster, &project, &[]);
        for (line, expected) in session.split("$ ").filter_map(|step| step.split_once('\n')) {
            assert_eq!(run(Command::new("sh").args(["-c", &line.replace("8080", &port)]), "").ok(), expected);
        }
    }
}

#[test]
fn new_never_overwrites_files() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("README.md"), "mine").unwrap();
    let error = run(Command::new(isopod()).arg("new").arg(directory.path()), "").err();
    assert!(error.contains("is not empty"), "{error}");
    assert_eq!(fs::read_to_string(directory.path().join("README.md")).unwrap(), "mine");
}

#[test]
fn the_guestbook_sample_keeps_moderated_entries() {
    let (cluster, directory) = (Cluster::start(), tempfile::tempdir().unwrap());
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/guestbook");
    run(
        Command::new("sh")
            .args(["-c", r#"tar -C "$0" --exclude target -c . | tar -x"#, sample])
            .current_dir(&directory),
        "",
    )
    .ok();
    fs::create_dir_all(cache().join("target")).unwrap();
    std::os::unix::fs::symlink(cache().join("target"), directory.path().join("target")).unwrap();
    let printed =
        deploy(&cluster, directory.path(), &["--replicas", "2", "--variable", "blocked_words=spam"]);
    assert!(fetch(&printed, "", &[]).contains("<h1>Guestbook</h1>"));
    for (text, response) in [("first", ""), ("Buy SPAM", "The entry was not accepted.\n"), ("second", "")] {
        assert_eq!(fetch(&printed, "api/entries", &["--data", text]), response);
    }
    assert_eq!(fetch(&printed, "api/entries", &[]), "second\nfirst\n");
}

#[test]
fn the_toolchain_of_spins_javascript_sdk_builds_an_application_that_serves() {
    let (cluster, directory) = (Cluster::start(), tempfile::tempdir().unwrap());
    let copy = r#"cp "$0"/* . && cat package.json index.js | cksum | cut -d' ' -f1"#;
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/guests/spin-js");
    let checksum = run(Command::new("sh").args(["-c", copy, source]).current_dir(&directory), "").ok();
    let (cached, built) =
        (cache().join(format!("spin-js-{}.wasm", checksum.trim())), directory.path().join("app.wasm"));
    if cached.exists() {
        fs::copy(&cached, &built).unwrap();
    }
    assert_eq!(fetch(&deploy(&cluster, directory.path(), &[]), "js/a/b", &[]), "/a/b");
    fs::copy(built, cached).unwrap();
}
