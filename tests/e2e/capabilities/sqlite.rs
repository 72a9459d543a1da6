//! Spin's SQLite on a volume.

use isopod_tests::Cluster;
use serde_json::json;

use super::App;

#[test]
fn sqlite_databases_live_on_a_volume() {
    let cluster = Cluster::shared();
    let annotations =
        json!({"isopod.dev/sqlite-databases": "default=/data/db/app.db, unmounted=/etc/app.db"});
    let [spin2, spin3] =
        ["spin2", "spin3"].map(|guest| App::deploy(&cluster, guest, guest, &annotations, json!({})));
    for app in [&spin2, &spin3] {
        app.ok(&["sqlite", "default", "CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT UNIQUE)"]);
        app.fails(&["sqlite", "default", "SELECT * FROM absent"], "no such table: absent");
        app.fails(&["sqlite", "default", "ATTACH 'other.db' AS other"], "not authorized");
        app.fails(&["sqlite", "unnamed", "SELECT 1"], "NoSuchDatabase");
        app.fails(&["sqlite", "unmounted", "SELECT 1"], "/etc/app.db is not on a writable volume");
        app.await_log("SQLite database \"unnamed\": no such database; name it in the pod's annotation");
    }

    let insert = ["sqlite-insert", "default", "INSERT INTO notes (text) VALUES (?)", "it's"];
    assert_eq!(spin2.ok(&insert), "1 1");
    spin2.fails(&insert, "UNIQUE constraint failed");
    spin2.ok(&["sqlite", "default", "BEGIN", "DELETE FROM notes"]);
    assert_eq!(
        spin2.ok(&["sqlite", "default", "SELECT id, text, 0.5, x'07', NULL FROM notes"]),
        r#"[RowResult { values: [Value::Integer(1), Value::Text("it's"), Value::Real(0.5), Value::Blob([7]), Value::Null] }]"#
    );
    assert_eq!(
        spin3.ok(&["sqlite", "default", "INSERT INTO notes (text) VALUES ('a'), ('b') RETURNING id"]),
        "[RowResult { values: [Value::Integer(1)] }, RowResult { values: [Value::Integer(2)] }] 2"
    );
    assert_eq!(spin3.ok(&["sqlite", "default", "SELECT 1 WHERE false"]), "[] 0");
}
