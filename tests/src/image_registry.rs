//! A local mock registry of container images, which can be configured to misbehave.

use std::collections::HashMap;
use std::io::{BufRead as _, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use serde_json::{Value, json};

use crate::Cluster;
use crate::command::run;

/// How the registry responds.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Behavior {
    /// Correctly.
    #[default]
    Normal,
    /// Only to requests with this Authorization header, `Basic …`.
    RequiresAuth(String),
    /// With layers whose content does not match their digest.
    Corrupt,
    /// With layers that take twenty seconds.
    Slow,
    /// With layers that never end.
    Endless,
    /// With the first half of a manifest.
    Truncated,
    /// Not at all, until the behavior is changed.
    Silent,
}

/// A slow layer is sent in this many chunks, each after a pause.
const PIECES: usize = 100;
const PAUSE: Duration = Duration::from_millis(200);

/// A running registry. Dropping it stops it.
pub struct ImageRegistry {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Blobs by digest, manifests by tag and by digest.
    objects: HashMap<String, Vec<u8>>,
    behavior: Behavior,
    /// The requested paths.
    requests: Vec<String>,
    is_stopped: bool,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics with it")
    }
}

impl ImageRegistry {
    /// Starts an empty registry.
    pub fn start() -> ImageRegistry {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it listens");
        let shared = Arc::new(Shared::default());
        let of_thread = shared.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                if of_thread.state().is_stopped {
                    return;
                }
                let shared = of_thread.clone();
                // The client may disconnect at any time.
                std::thread::spawn(move || stream.and_then(|stream| respond(&shared, stream)));
            }
        });
        ImageRegistry { address, shared }
    }

    /// The reference of the image with this tag.
    pub fn image(&self, tag: &str) -> String {
        format!("{}/app:{tag}", self.address)
    }

    /// Sets how the registry responds from now on.
    pub fn set_behavior(&self, behavior: Behavior) {
        self.shared.state().behavior = behavior;
        self.shared.changed.notify_all();
    }

    /// The paths requested so far.
    pub fn requests(&self) -> Vec<String> {
        self.shared.state().requests.clone()
    }

    /// Adds an image whose only layer is the archive `layer`, for an architecture such as `amd64`.
    #[track_caller]
    pub fn add(&self, tag: &str, architecture: &str, layer: &Path) {
        let LinuxImage { manifest, blobs } = LinuxImage::new(architecture, layer);
        let mut state = self.shared.state();
        state.objects.insert(digest_of(&manifest), manifest.clone());
        state.objects.insert(tag.to_owned(), manifest);
        state.objects.extend(blobs);
    }

    /// Adds an index with one such image, for this architecture.
    #[track_caller]
    pub fn add_index(&self, tag: &str, architecture: &str, layer: &Path) {
        let only = format!("{tag}-{architecture}");
        self.add(&only, architecture, layer);
        let mut state = self.shared.state();
        let manifest = &state.objects[&only];
        let entry = json!({"mediaType": MANIFEST, "digest": digest_of(manifest), "size": manifest.len(),
                           "platform": {"os": "linux", "architecture": architecture}});
        let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [entry]});
        let index = index.to_string().into_bytes();
        state.objects.insert(digest_of(&index), index.clone());
        state.objects.insert(tag.to_owned(), index);
    }
}

impl Drop for ImageRegistry {
    fn drop(&mut self) {
        self.shared.state().is_stopped = true;
        self.set_behavior(Behavior::Normal);
        // Wakes the accept thread, which then exits.
        drop(TcpStream::connect(self.address));
    }
}

/// A single-layer image, as a registry stores it.
pub struct LinuxImage {
    manifest: Vec<u8>,
    /// By digest.
    blobs: [(String, Vec<u8>); 2],
}

impl LinuxImage {
    /// Builds an image from an archive, for an architecture such as `amd64`.
    #[track_caller]
    pub fn new(architecture: &str, layer: &Path) -> LinuxImage {
        let content = std::fs::read(layer).expect("the layer is there");
        let digest = sha256(layer);
        let process = json!({"Cmd": ["sleep", "1000"], "Env": ["PATH=/bin"]});
        let config = json!({"architecture": architecture, "os": "linux", "config": process,
                            "rootfs": {"type": "layers", "diff_ids": [digest]}});
        let config = config.to_string().into_bytes();
        let config_digest = digest_of(&config);
        let part = |kind: &str, digest: &str, size: usize| json!({"mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": size});
        let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST,
                              "config": part("config.v1+json", &config_digest, config.len()),
                              "layers": [part("layer.v1.tar", &digest, content.len())]});
        let blobs = [(config_digest, config), (digest, content)];
        LinuxImage { manifest: manifest.to_string().into_bytes(), blobs }
    }

    /// Pushes it to the cluster's own registry as `name:latest`, with the standard OCI API.
    #[track_caller]
    pub fn push(&self, cluster: &Cluster, name: &str) {
        let send = |method: &str, kind: &str, content: &[u8], path: &str| {
            let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
            file.write_all(content).expect("it can be written");
            let (data, kind) = (format!("@{}", file.path().display()), format!("content-type: {kind}"));
            let status = ["--output", "/dev/null", "--write-out", "%{http_code}"];
            let sent = ["--request", method, "--header", &kind, "--data-binary", &data];
            assert_eq!(cluster.curl_api(&[&status[..], &sent].concat(), path), "201");
        };
        for (digest, content) in &self.blobs {
            let path = format!("/v2/{name}/blobs/uploads/?digest={digest}");
            send("POST", "application/octet-stream", content, &path);
        }
        send("PUT", MANIFEST, &self.manifest, &format!("/v2/{name}/manifests/latest"));
    }
}

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";

fn respond(shared: &Shared, mut stream: TcpStream) -> std::io::Result<()> {
    let mut lines = BufReader::new(stream.try_clone()?).lines();
    let request = lines.next().transpose()?.unwrap_or_default();
    let mut authorization = String::new();
    for line in lines {
        let line = line?;
        if line.is_empty() {
            break;
        }
        if let Some((name, value)) = line.split_once(": ")
            && name.eq_ignore_ascii_case("authorization")
        {
            value.clone_into(&mut authorization);
        }
    }
    let mut words = request.split(' ');
    let (method, path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    shared.state().requests.push(path.to_owned());
    let state = shared.changed.wait_while(shared.state(), |state| state.behavior == Behavior::Silent);
    let state = state.expect("nobody panics with it");
    let (behavior, object) = (state.behavior.clone(), state.objects.get(last(path)).cloned());
    drop(state);
    let head = |status: &str, more: &str| format!("HTTP/1.1 {status}\r\nConnection: close\r\n{more}\r\n");
    if let Behavior::RequiresAuth(wanted) = &behavior
        && authorization != *wanted
    {
        let more = "WWW-Authenticate: Basic realm=\"test\"\r\nContent-Length: 0\r\n";
        return stream.write_all(head("401 Unauthorized", more).as_bytes());
    }
    if path == "/v2/" {
        return stream.write_all(head("200 OK", "Content-Length: 0\r\n").as_bytes());
    }
    let Some(mut object) = object else {
        return stream.write_all(head("404 Not Found", "Content-Length: 0\r\n").as_bytes());
    };
    let is_manifest = path.contains("/manifests/");
    let is_layer = !is_manifest && !object.starts_with(b"{");
    let digest = digest_of(&object);
    if behavior == Behavior::Endless && is_layer {
        stream.write_all(head("200 OK", "").as_bytes())?;
        loop {
            stream.write_all(&[b'x'; 1 << 16])?;
        }
    }
    // Manifests and indexes declare their media type; blobs have none.
    let parsed: Value = serde_json::from_slice(&object).unwrap_or_default();
    let kind = parsed["mediaType"].as_str().unwrap_or("application/octet-stream");
    let more = format!(
        "Content-Type: {kind}\r\nDocker-Content-Digest: {digest}\r\nContent-Length: {}\r\n",
        object.len()
    );
    stream.write_all(head("200 OK", &more).as_bytes())?;
    match behavior {
        Behavior::Truncated if is_manifest => object.truncate(object.len() / 2),
        Behavior::Corrupt if is_layer => object.fill(b'x'),
        _ => {}
    }
    if method == "HEAD" {
        return Ok(());
    }
    if behavior == Behavior::Slow && is_layer {
        for piece in object.chunks(object.len().div_ceil(PIECES)) {
            // It does not matter whether the wait times out or is woken.
            drop(shared.changed.wait_timeout(shared.state(), PAUSE));
            stream.write_all(piece)?;
        }
        return Ok(());
    }
    stream.write_all(&object)
}

fn last(path: &str) -> &str {
    path.split('?').next().and_then(|path| path.rsplit('/').next()).unwrap_or_default()
}

/// The digest of a file, computed independently by `sha256sum`.
#[track_caller]
pub fn sha256(file: &Path) -> String {
    let printed = run(Command::new("sha256sum").arg(file), "").ok();
    format!("sha256:{}", printed.split(' ').next().expect("a digest"))
}

fn digest_of(bytes: &[u8]) -> String {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(bytes).expect("it can be written");
    sha256(file.path())
}
