//! S3 stores against a mock with two of AWS's rules that the server of the end-to-end tests lacks: any key is valid,
//! and Object Lock rejects uploads without a checksum.

use std::fmt;
use std::sync::Mutex;

use tokio::io::{AsyncBufReadExt as _, BufReader, DuplexStream};

use super::*;
use crate::blobs::{Binding, Container, Stores};
use crate::context::Io;

/// As they appear in XML. Only the first two are object names below `shop`.
const KEYS: [&str; 8] = [
    "shop/photos/a.jpg",
    "shop/&#34;b&amp;",
    "shop/",
    "shop/photos/",
    "shop/uploads//c.jpg",
    "shop/../d",
    "shop/e&#xA;",
    "shop/f&#47;",
];

/// Collects the request lines and the log.
#[derive(Default)]
struct Server(Arc<Mutex<Vec<String>>>);

#[async_trait]
impl Pod for Server {
    async fn connect(&self, _: &str, _: u16) -> io::Result<Box<dyn Io>> {
        let (client, server) = tokio::io::duplex(1 << 16);
        tokio::spawn(serve(BufReader::new(server), self.0.clone()));
        Ok(Box::new(client))
    }

    fn report(&self, message: &dyn fmt::Display) {
        self.0.lock().unwrap().push(message.to_string());
    }
}

async fn serve(mut stream: BufReader<DuplexStream>, seen: Arc<Mutex<Vec<String>>>) {
    let mut head = String::new();
    while stream.read_line(&mut head).await.unwrap() > 2 {}
    let Some((line, _)) = head.split_once(" HTTP/1.1") else { return };
    seen.lock().unwrap().push(line.to_owned());
    let error = |code| format!("<Error><Code>{code}</Code></Error>");
    let entry = |key| {
        format!(
            "<Contents><Key>{key}</Key><Size>0</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        )
    };
    let (status, body) = match line.split_once(' ').unwrap() {
        (_, path) if path.starts_with("/absent") => (404, error("NoSuchBucket")),
        (_, path) if path.starts_with("/private") => (403, error("AccessDenied")),
        (_, path) if path.contains("list-type") => {
            (200, format!("<ListBucketResult>{}</ListBucketResult>", KEYS.map(entry).concat()))
        }
        ("PUT", _) if !head.contains("x-amz-checksum-sha256: ") => (400, error("InvalidRequest")),
        ("PUT" | "DELETE", _) => (200, String::new()),
        _ => (404, error("NoSuchKey")),
    };
    let length = body.len();
    let body = if line.starts_with("HEAD") { "" } else { &body };
    let response = format!(
        "HTTP/1.1 {status} X\r\netag: 1\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(response.as_bytes()).await.unwrap();
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.unwrap();
}

fn open(settings: &[(&str, &str)]) -> Result<(Container, Arc<Server>), String> {
    let defaults = [
        ("endpoint", "http://s3.test"),
        ("bucket", "archive"),
        ("prefix", "shop"),
        ("access-key-id", "a"),
        ("secret-access-key", "b"),
    ];
    let data = defaults.iter().chain(settings).map(|&(key, value)| (key.into(), value.into())).collect();
    let (binding, server) = (Binding::S3(Bucket::from_secret(&data)?), Arc::new(Server::default()));
    let stores =
        Stores::new([("s3".to_owned(), binding)].into(), Arc::new(Context::new(server.clone(), None)));
    Ok((stores.open("s3")?, server))
}

#[tokio::test]
async fn only_object_names_are_listed_and_cleared() {
    let (container, server) = open(&[]).unwrap();
    let (names, _) = container.list().await.unwrap().read(100).await.unwrap();
    assert_eq!(names, ["photos/a.jpg", "\"b&"]);
    container.clear().await.unwrap();
    let seen = server.0.lock().unwrap();
    let mut deleted: Vec<_> = seen.iter().filter_map(|line| line.strip_prefix("DELETE ")).collect();
    deleted.sort_unstable();
    assert_eq!(deleted, ["/archive/shop/%22b%26", "/archive/shop/photos/a.jpg"]);
    assert!(seen.iter().any(|line| line.ends_with("such as \"shop/uploads//c.jpg\"")), "{seen:?}");
}

#[tokio::test]
async fn a_missing_bucket_is_not_a_missing_object() {
    let (container, _) = open(&[]).unwrap();
    assert!(container.find("a").await.unwrap().is_none());
    let (container, _) = open(&[("bucket", "absent")]).unwrap();
    for error in [
        container.find("a").await.err(),
        container.read("a", 0, u64::MAX).await.err(),
        container.read("a", 0, 1).await.err(),
        container.delete("a").await.err(),
        container.clear().await.err(),
    ] {
        assert!(error.as_ref().is_some_and(|error| error.contains("bucket does not exist")), "{error:?}");
    }
}

#[tokio::test]
async fn every_operation_reports_denied_access() {
    let (container, _) = open(&[("bucket", "private")]).unwrap();
    let content = |bytes: usize| stream::iter([Ok(vec![0_u8; bytes].into())]).boxed();
    for error in [
        container.backend.info("a").await.err(),
        container.backend.read("a", 0..u64::MAX).await.err(),
        container.backend.write("a", content(1)).await.err(),
        container.backend.write("a", content(PART_BYTES + 1)).await.err(),
        container.backend.delete("a").await.err(),
        container.backend.list().await.unwrap().try_next().await.err(),
    ] {
        assert!(matches!(error, Some(Error::Denied)), "{error:?}");
    }
}

#[test]
fn an_invalid_setting_is_named_by_its_key() {
    for (key, value, rule) in [
        ("bucket", "", "is missing"),
        ("region", "eu west", "may have only letters, digits and -._"),
        ("endpoint", "s3.test", "must have the form http[s]://HOST[:PORT]"),
        ("prefix", "a//b", "is not a valid path"),
    ] {
        assert_eq!(open(&[(key, value)]).err(), Some(format!("key {key:?} {rule}")));
    }
}

#[tokio::test]
async fn uploads_have_a_checksum_unless_the_secret_says_none() {
    for (settings, is_accepted) in [(&[][..], true), (&[("checksum", "none")], false)] {
        let (container, _) = open(settings).unwrap();
        let written = container.backend.write("a", stream::iter([Ok("x".into())]).boxed()).await;
        assert_eq!(written.is_ok(), is_accepted, "{written:?}");
    }
    assert!(open(&[("checksum", "md5")]).err().unwrap().contains("sha256 or none"));
}
