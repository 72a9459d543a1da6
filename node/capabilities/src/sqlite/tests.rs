//! SQLite's confinement to its volume, its limits and its pool.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use tempfile::TempDir;

use super::*;
use crate::testing::{context, volume_path};

fn databases(volume: &Path, file: &str) -> Databases {
    Databases::new(BTreeMap::from([("db".to_owned(), Ok(volume_path(volume, file)))]), context().0)
}

async fn run(connection: &Connection, sql: &str) -> Result<Vec<Vec<Value>>, String> {
    let result = connection.execute(sql.to_owned(), Vec::new()).await;
    result.map(|result| result.rows).map_err(|error| error.to_string())
}

fn files(directory: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[tokio::test]
async fn statements_reach_no_other_file() {
    let (volume, outside) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let connection = databases(volume.path(), "app.db").open("db").await.unwrap();
    let directory = outside.path().display();
    for sql in [
        format!("ATTACH '{directory}/a.db' AS a"),
        format!("ATTACH '{directory}/' || 'a.db' AS a"),
        format!("VACUUM INTO '{directory}/a.db'"),
        format!("PRAGMA temp_store_directory = '{directory}'"),
        "PRAGMA mmap_size = 1000000".to_owned(),
        "PRAGMA hard_heap_limit = 1".to_owned(),
        "PRAGMA busy_timeout = 1000000".to_owned(),
        "SELECT fts3_tokenizer('simple')".to_owned(),
    ] {
        let error = run(&connection, &sql).await.unwrap_err();
        assert!(error.contains("authoriz"), "{sql}: {error}");
    }
    assert_eq!(files(outside.path()), [""; 0]);
    let ordinary = "CREATE VIRTUAL TABLE t USING fts5(a); INSERT INTO t VALUES ('b c'); VACUUM; \
                    PRAGMA foreign_keys = ON; SELECT a FROM t('c')";
    assert_eq!(run(&connection, ordinary).await.unwrap(), [[Value::Text("b c".into())]]);
    assert_eq!(files(volume.path()), ["app.db", "app.db-wal"], "no file is mapped");
}

#[tokio::test]
async fn symbolic_links_are_not_followed() {
    let (volume, outside) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    // Closing a connection while another is open leaves a descriptor that SQLite would reuse.
    let neighbour = databases(outside.path(), "a.db");
    let (kept, closed) =
        (neighbour.open("db").await.unwrap(), Session::open(&volume_path(outside.path(), "a.db")));
    run(&kept, "CREATE TABLE t (a)").await.unwrap();
    std::thread::spawn(move || drop(closed)).join().unwrap();
    symlink(outside.path(), volume.path().join("directory")).unwrap();
    symlink(outside.path().join("a.db"), volume.path().join("file.db")).unwrap();
    for file in ["directory/b.db", "file.db"] {
        let error = databases(volume.path(), file).open("db").await.err().unwrap();
        assert!(error.to_string().contains("symbolic link"), "{file}: {error}");
    }

    let connection = databases(volume.path(), "real/app.db").open("db").await.unwrap();
    isopod_fs::rename(&volume.path().join("real"), &volume.path().join("moved")).unwrap();
    symlink(outside.path(), volume.path().join("real")).unwrap();
    run(&connection, "PRAGMA journal_mode = PERSIST; CREATE TABLE t (a)").await.unwrap();
    assert_eq!(files(outside.path()), ["a.db", "a.db-wal"]);
}

#[test]
fn other_processes_are_locked_out_until_the_last_connection_closes() {
    let volume = TempDir::new().unwrap();
    let file = volume.path().join("app.db");
    let outside = || {
        let script = "import sqlite3, sys\n\
                      print(*sqlite3.connect(sys.argv[1], timeout=0).execute('SELECT count(*) FROM t').fetchone())";
        let output = std::process::Command::new("python3").args(["-c", script]).arg(&file).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let open = || Session::open(&volume_path(volume.path(), "app.db")).unwrap();
    let (mut first, mut second) = (open(), open());
    first.connection_mut().execute_batch("CREATE TABLE t (a)").unwrap();
    second.connection_mut().execute_batch("INSERT INTO t VALUES (1)").unwrap();
    // As a guest with a mount of the volume does.
    fs::read(&file).unwrap();
    assert!(outside().contains("database is locked"), "after a read of the file");
    drop(first);
    assert!(outside().contains("database is locked"), "without the connection that took the lock");
    open().connection_mut().execute_batch("INSERT INTO t VALUES (2)").unwrap();
    drop(second);
    assert_eq!(outside(), "2\n");
}

#[tokio::test]
async fn an_endless_query_ends_when_its_caller_gives_up() {
    let volume = TempDir::new().unwrap();
    let connection = databases(volume.path(), "app.db").open("db").await.unwrap();
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
    assert!(tokio::time::timeout(Duration::from_millis(100), run(&connection, endless)).await.is_err());
    let next = tokio::time::timeout(STATEMENT_TIMEOUT / 2, run(&connection, "SELECT 1")).await;
    assert_eq!(next.unwrap().unwrap(), [[Value::Integer(1)]]);
}

#[tokio::test]
async fn results_values_and_texts_are_bounded() {
    let volume = TempDir::new().unwrap();
    let connection = databases(volume.path(), "app.db").open("db").await.unwrap();
    let rows =
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT zeroblob(1000000) FROM n";
    assert!(run(&connection, rows).await.unwrap_err().contains("larger than 32 MiB"));
    assert!(run(&connection, "SELECT zeroblob(100000000)").await.unwrap_err().contains("too big"));
    assert!(run(&connection, &"SELECT 1;".repeat(10_000)).await.is_ok());
}

#[tokio::test]
async fn a_later_connection_inherits_no_transaction_or_temporary_table() {
    let volume = TempDir::new().unwrap();
    let databases = databases(volume.path(), "app.db");
    for sql in ["CREATE TABLE t (a)", "BEGIN; INSERT INTO t VALUES (1)", "CREATE TEMP TABLE t AS SELECT 2"] {
        run(&databases.open("db").await.unwrap(), sql).await.unwrap();
        let later = databases.open("db").await.unwrap();
        assert_eq!(run(&later, "SELECT count(*) FROM t").await.unwrap(), [[Value::Integer(0)]], "{sql}");
    }
}
