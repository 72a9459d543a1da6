//! `wasi:blobstore` on a volume and on S3.

use isopod_tests::{Cluster, run};
use serde_json::json;

use super::backends::{PASSWORD, WRONG_PASSWORD, isolated};
use super::{App, secret};

/// Exercises the store `tested`, which is empty, together with the store `local`.
fn objects_are_stored_whole_or_not_at_all(app: &App<'_>) {
    for (words, expected) in [
        ("exists", "true"),
        ("create", "tested"),
        ("list", ""),
        ("put a/b%ü 0123456789 1", "ok"),
        ("put-late late x 3", "ok"),
        ("put empty x 0", "ok"),
        ("get a/b%ü 2 4", "234"),
        ("get a/b%ü 8 99", "89"),
        ("get a/b%ü 10 99", ""),
        ("abandon late y 300000", "ok"),
        ("get late 0 99", "xxx"),
        ("stream empty", "0 0 0"),
        // Larger than one part of an S3 multipart upload.
        ("put large ab 3000000", "ok"),
        ("size large", "6000000"),
        ("move large local moved", "ok"),
        ("has large", "false"),
        ("copy late tested copy", "ok"),
        ("delete late", "ok"),
        ("delete late", "ok"),
        ("list", "a/b%ü,copy,empty"),
        ("clear", "ok"),
        ("list", ""),
    ] {
        assert_eq!(
            app.ok(&[vec!["blob", "tested"], words.split(' ').collect()].concat()),
            expected,
            "{words}"
        );
    }
    assert_eq!(
        app.ok(&["blob", "local", "stream", "moved"]),
        format!("6000000 6000000 {}", (97 + 98) * 3_000_000)
    );
    app.fails(&["blob", "tested", "get", "absent", "0", "1"], "does not exist");
    app.fails(&["blob", "tested", "put", "../out", "x", "1"], "invalid object name");
    app.fails(&["blob", "unnamed", "create"], "isopod.dev/blob-stores");
}

#[test]
fn blob_stores_live_on_a_volume() {
    let cluster = Cluster::shared();
    let annotations = json!({"isopod.dev/blob-stores": "tested=/data/photos, local=/data/other"});
    objects_are_stored_whole_or_not_at_all(&App::deploy(
        &cluster,
        "app",
        "wasmcloud",
        &annotations,
        json!({}),
    ));
}

#[test]
#[ignore = "needs root"]
fn s3_server_backs_blob_stores() {
    isolated(|cluster, backends| {
        let server = backends.s3();
        for (name, password) in [("s3", PASSWORD), ("wrong", WRONG_PASSWORD)] {
            let data = json!({"endpoint": "http://servers:8333", "bucket": "archive", "prefix": "shop",
                "access-key-id": "app", "secret-access-key": password});
            secret(cluster, name, &data);
        }
        let annotations =
            json!({"isopod.dev/blob-stores": "tested=secret:s3, wrong=secret:wrong, local=/data"});
        let app = App::deploy(cluster, "app", "wasmcloud", &annotations, json!({}));
        app.fails(&["blob", "wrong", "put", "a", "x", "1"], "access denied");
        app.fails(&["blob", "wrong", "list"], "access denied");
        app.await_log("blob store \"wrong\": access denied; check the keys in the store's Secret");
        objects_are_stored_whole_or_not_at_all(&app);
        app.ok(&["blob", "tested", "put", "greeting", "hello", "1"]);
        assert_eq!(run(&mut backends.s3_request("", "archive/shop/greeting"), "").ok(), "hello");
        assert_eq!(
            run(&mut backends.s3_request("", "archive/foreign"), "").ok(),
            "other",
            "clear keeps to its prefix"
        );
        drop(server);
        app.fails(&["blob", "tested", "has", "a"], "servers:8333");
    });
}
