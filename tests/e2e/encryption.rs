//! Secrets are encrypted on members' disks: by default, after an upgrade, and through key rotations (docs/encryption.md).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use isopod_tests::command::{Running, isopod, run};
use isopod_tests::control_plane::{ControlPlane, Server, StartMode};
use isopod_tests::eventually;
use isopod_tests::lan::succeeded;

const VALUE: &str = "correct-horse-battery";
/// The same in base64, as a Secret stores it.
pub(crate) const STORED: &str = "Y29ycmVjdC1ob3JzZS1iYXR0ZXJ5";

/// The files below `directory` that contain `text`.
pub(crate) fn files_with(directory: &Path, text: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let search = |path: PathBuf| match fs::read(&path) {
        Ok(bytes) => Vec::from_iter(memchr::memmem::find(&bytes, text.as_bytes()).map(|_| path)),
        Err(_) if path.is_dir() => files_with(&path, text),
        Err(_) => Vec::new(),
    };
    paths.flat_map(search).collect()
}

#[track_caller]
pub(crate) fn await_no_plaintext(directory: &Path, text: &str) {
    eventually("no file has the plaintext", || {
        let files = files_with(directory, text);
        if files.is_empty() { Ok(()) } else { Err(format!("{files:?}")) }
    });
}

#[track_caller]
fn create_secret(server: &Server, name: &str) {
    server.kubectl(&["create", "secret", "generic", name, &format!("--from-literal=value={VALUE}")]).ok();
}

#[track_caller]
fn assert_readable(server: &Server, name: &str) {
    let read = || succeeded(server.kubectl(&["get", "secret", name, "-o", "jsonpath={.data.value}"]));
    assert_eq!(eventually("the Secret is read", read), STORED);
}

fn encryption(data_dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(isopod());
    command.arg("encryption").args(args).arg("--data-dir").arg(data_dir);
    command
}

#[track_caller]
fn refused(data_dir: &Path, args: &[&str]) -> String {
    let begin = StartMode::Resume(args.iter().map(|arg| (*arg).to_owned()).collect());
    Server::start(data_dir, &begin).err().expect("it does not start")
}

#[test]
fn members_encrypt_with_their_own_keys_and_snapshots_need_none() {
    let mut plane = ControlPlane::start(1);
    create_secret(&plane.servers[0], "early");
    plane.grow();
    plane.grow();
    create_secret(&plane.servers[1], "late");
    let key = |server: &Server| fs::read(server.data_dir().join("encryption.key")).unwrap();
    assert_ne!(key(&plane.servers[0]), key(&plane.servers[1]));
    for server in &plane.servers {
        assert_readable(server, "late");
        assert_eq!(files_with(server.data_dir(), STORED), [] as [PathBuf; 0]);
    }

    // A running member rotates its key while it serves writes.
    let (directory, old) = (plane.servers[0].data_dir().to_owned(), key(&plane.servers[0]));
    let mut rotation = Running(encryption(&directory, &["rotate"]).stdout(Stdio::null()).spawn().unwrap());
    let mut written = 0;
    let status = eventually("the rotation ends", || {
        written += 1;
        create_secret(&plane.servers[0], &format!("during-{written}"));
        rotation.0.try_wait().unwrap().ok_or_else(String::new)
    });
    assert!(status.success());
    plane.servers[0].kill();
    let new = key(&plane.servers[0]);
    assert!(new != old && new.len() == old.len());

    // A wrong or missing key stops the member and changes nothing.
    let key_file = directory.join("encryption.key");
    fs::write(&key_file, old).unwrap();
    assert!(refused(&directory, &[]).contains("encryption.key does not contain it"));
    fs::write(&key_file, "hunter2").unwrap();
    assert!(refused(&directory, &[]).contains("line 1 is not a key"));
    fs::remove_file(&key_file).unwrap();
    assert!(refused(&directory, &[]).contains("encryption.key does not exist"));
    let outside = directory.with_extension("key");
    let flag = ["--encryption-key-file", outside.to_str().unwrap()];
    assert!(refused(&directory, &flag).contains("1.key does not exist"));
    fs::write(&outside, new).unwrap();
    plane.servers[0].restart(&flag);
    (1..=written).for_each(|number| assert_readable(&plane.servers[0], &format!("during-{number}")));
    assert!(!key_file.exists() && !plane.servers[0].log().contains("damaged"));

    // The other members restore the data that a lost key protected.
    plane.servers[2].kill();
    fs::remove_file(plane.servers[2].data_dir().join("encryption.key")).unwrap();
    plane.servers[2].restart(&["--reseed"]);
    assert_readable(&plane.servers[2], "early");

    let (file, restored) = (directory.with_extension("snapshot"), plane.new_dir());
    let path = file.to_str().unwrap();
    plane.servers[0].isopod(&["snapshot", "save", path]).ok();
    plane.servers[0].isopod(&["snapshot", "restore", path, "--data-dir", restored.to_str().unwrap()]).ok();
    plane.servers = vec![Server::start(&restored, &StartMode::Resume(Vec::new())).unwrap()];
    assert_readable(&plane.servers[0], "early");
    await_no_plaintext(&restored, STORED);
}

#[test]
fn a_plaintext_store_is_encrypted_with_the_cluster_version_despite_kills() {
    let mut plane = ControlPlane::init(vec!["--max-cluster-version=1".to_owned()]);
    let server = &mut plane.servers[0];
    let directory = server.data_dir().to_owned();
    create_secret(server, "old");
    assert_eq!(files_with(&directory, STORED).len(), 1);
    assert!(run(&mut encryption(&directory, &["status"]), "").ok().contains("plaintext"));
    assert!(run(&mut encryption(&directory, &["rotate"]), "").err().contains("has no encrypted files"));
    assert!(server.isopod(&["ca", "rotate"]).err().contains("needs cluster version 2"));

    // A large file that was set aside keeps the migration busy.
    server.kill();
    fs::write(directory.join("store/log-0000000000000001.seg.aside"), STORED.repeat(1 << 20)).unwrap();
    server.restart(&[]);
    eventually("the migration has begun", || {
        let status = run(&mut encryption(&directory, &["status"]), "").ok();
        status.lines().skip(1).any(|line| !line.ends_with("plaintext")).then_some(()).ok_or(status)
    });
    server.kill();
    server.restart(&[]);
    assert_readable(server, "old");
    await_no_plaintext(&directory, STORED);
    eventually("the metric shows the end", || {
        let metrics = succeeded(server.kubectl(&["get", "--raw", "/metrics"]))?;
        metrics.contains("\nisopod_store_encryption_pending_files 0").then_some(()).ok_or_else(String::new)
    });

    // The command and the member both die once the new key is in the file.
    let keys = || fs::read_to_string(directory.join("encryption.key")).unwrap().lines().count();
    server.signal("STOP");
    let rotation = Running(encryption(&directory, &["rotate"]).spawn().unwrap());
    eventually("the new key is added", || (keys() == 2).then_some(()).ok_or_else(String::new));
    drop(rotation);
    server.signal("CONT");
    server.kill();
    server.restart(&[]);
    assert_readable(server, "old");
    server.kill();
    run(&mut encryption(&directory, &["rotate"]), "").ok();
    assert_eq!(keys(), 1);
    server.restart(&[]);
    assert_readable(server, "old");
}
