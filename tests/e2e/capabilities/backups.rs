//! Scheduled backups to S3.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::{Command, Stdio};

use isopod_tests::command::{Running, isopod};
use isopod_tests::lan::succeeded;
use isopod_tests::{eventually, run};

use super::backends::{PASSWORD, WRONG_PASSWORD, isolated};

#[test]
#[ignore = "needs root"]
fn s3_server_keeps_scheduled_backups() {
    isolated(|_, backends| {
        let (_s3, directory) = (backends.s3(), tempfile::tempdir().unwrap());
        let directory = directory.path();
        fs::write(directory.join("passphrase"), "correct horse").unwrap();
        let member = |password| {
            let line = "server --init --data-dir data --listen 127.0.0.1:7443 --peer-listen 127.0.0.1:0 --backup-to s3://archive/cluster \
                        --backup-s3-endpoint http://192.0.2.1:8333 --backup-interval 2s --backup-keep 2 --backup-passphrase-file passphrase";
            let mut command = Command::new(isopod());
            command.current_dir(directory).args(line.split_whitespace()).stdout(Stdio::null());
            command.env("AWS_ACCESS_KEY_ID", "app").env("AWS_SECRET_ACCESS_KEY", password);
            Running(command.stderr(File::create(directory.join("log")).unwrap()).spawn().unwrap())
        };
        let log = || fs::read_to_string(directory.join("log")).unwrap();
        let refused = member(WRONG_PASSWORD);
        eventually("the refusal is logged", || log().contains("403 Forbidden").then_some(()).ok_or_else(log));
        assert!(!log().contains(WRONG_PASSWORD));
        // A custom section of 16 MiB, so that the upload has more than one part.
        let mut large = include_bytes!("../../../samples/hello/hello.wasm").to_vec();
        large.extend([0, 0x80, 0x80, 0x80, 0x08]);
        large.resize(large.len() + (16 << 20), 0);
        fs::write(directory.join("large.wasm"), large).unwrap();
        let push = ["push", "large.wasm", "--kubeconfig", "data/admin.kubeconfig"];
        run(Command::new(isopod()).current_dir(directory).args(push), "").ok();
        drop(refused);

        let _member = member(PASSWORD);
        let mut seen = BTreeSet::new();
        eventually("three were written, and the two newest are left", || {
            let listing = run(&mut backends.s3_request("", "archive?prefix=cluster"), "").ok();
            let keys = listing
                .split("<Key>")
                .skip(1)
                .filter_map(|rest| Some(rest.split_once("</Key>")?.0.to_owned()));
            let keys: Vec<_> = keys.filter(|key| key.ends_with(".backup")).collect();
            seen.extend(keys.clone());
            if seen.len() < 3 || !seen.iter().skip(seen.len() - 2).eq(&keys) {
                return Err(format!("{keys:?} of {seen:?}\n{}", log()));
            }
            let file = directory.join("file");
            succeeded(run(
                &mut backends.s3_request(&format!("-o {}", file.display()), &format!("archive/{}", keys[1])),
                "",
            ))?;
            (fs::metadata(file).unwrap().len() > 16 << 20).then_some(()).ok_or_else(log)
        });
        let verify = ["backup", "verify", "file", "--passphrase-file", "passphrase"];
        run(Command::new(isopod()).current_dir(directory).args(verify), "").ok();
    });
}
