//! Spin's PostgreSQL against a real server.

use isopod_tests::eventually;
use serde_json::json;

use super::App;
use super::backends::{Backends, EXTERNAL, PASSWORD, WRONG_PASSWORD, isolated};

/// A literal, its type, and the value that the guest receives.
const VALUES: &[(&str, &str, &str)] = &[
    ("true", "bool", "Boolean(true)"),
    ("-2", "int2", "Int16(-2)"),
    ("3", "int4", "Int32(3)"),
    ("4", "int8", "Int64(4)"),
    ("0.1", "float4", "Floating32(0.1)"),
    ("'-Infinity'", "float8", "Floating64(-inf)"),
    ("'it''s'", "text", "Str(\"it's\")"),
    ("'\\x00ff'", "bytea", "Binary([0, 255])"),
    ("'0044-03-15 BC'", "date", "Date((-43, 3, 15))"),
    ("'01:02:03.000004'", "time", "Time((1, 2, 3, 4000))"),
    ("'2024-02-29 01:02:03'", "timestamp", "Datetime((2024, 2, 29, 1, 2, 3, 0))"),
    ("'2024-02-29 01:02:03+01'", "timestamptz", "Datetime((2024, 2, 29, 0, 2, 3, 0))"),
    ("'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'", "uuid", "Uuid(\"a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11\")"),
    ("'[]'", "jsonb", "Jsonb([91, 93])"),
    ("-1200000000.050", "numeric", "Decimal(\"-1200000000.050\")"),
    ("0.000000012", "numeric", "Decimal(\"0.000000012\")"),
    ("0", "numeric", "Decimal(\"0\")"),
    ("'[1,)'", "int4range", "RangeInt32((Some((1, RangeBoundKind::Inclusive)), None))"),
    (
        "'empty'",
        "int8range",
        "RangeInt64((Some((0, RangeBoundKind::Inclusive)), Some((0, RangeBoundKind::Exclusive))))",
    ),
    ("'(,2.5]'", "numrange", "RangeDecimal((None, Some((\"2.5\", RangeBoundKind::Inclusive))))"),
    ("'{1,NULL}'", "int4[]", "ArrayInt32([Some(1), None])"),
    ("'{}'", "int8[]", "ArrayInt64([])"),
    ("'{1.5}'", "numeric[]", "ArrayDecimal([Some(\"1.5\")])"),
    (r#"ARRAY['NULL', '",\']"#, "text[]", r#"ArrayStr([Some("NULL"), Some("\",\\")])"#),
    (
        "'-1 month 2 days 3 seconds'",
        "interval",
        "Interval(Interval { micros: 3000000, days: 2, months: -1 })",
    ),
    ("NULL", "int4", "DbNull"),
];

#[test]
#[ignore = "needs root"]
fn postgres_server_is_reached_with_pooling_and_tls() {
    isolated(|cluster, backends| {
        let server = backends.postgres();
        let [spin2, spin3] =
            ["spin2", "spin3"].map(|guest| App::deploy(cluster, guest, guest, &json!({}), json!({})));
        let address = |host: &str, password: &str, mode: &str| {
            format!("postgres://app:{password}@{host}/postgres?sslmode={mode}")
        };
        let plain = address("servers", PASSWORD, "disable");
        for (literal, kind, value) in VALUES {
            assert_eq!(spin2.ok(&["pg-echo", &plain, literal, kind]), format!("DbValue::{value} true"));
        }
        let mixed = "SELECT 1, '2024-02-29'::date, 1.5";
        assert_eq!(
            spin2.ok(&["pg2", &plain, mixed]),
            "[[DbValue::Int32(1), DbValue::Unsupported, DbValue::Unsupported]]"
        );
        assert_eq!(
            spin2.ok(&["pg3", &plain, mixed]),
            "[[DbValue::Int32(1), DbValue::Date((2024, 2, 29)), DbValue::Unsupported]]"
        );
        assert_eq!(
            spin3.ok(&["pg", &plain, "SELECT generate_series(1, 2)"]),
            "[[DbValue::Int32(1)], [DbValue::Int32(2)]]"
        );
        spin2.fails(&["pg4", &plain, "SELECT * FROM absent"], "code: \"42P01\"");
        spin2.fails(&["pg3", &plain, "SELECT $1::int"], "BadParameter");

        // A session is reused, without its state.
        spin2.ok(&["pg4", &plain, "CREATE TABLE t (a int)"]);
        eventually("a session is reused", || {
            let changes = [
                "SET application_name = 'dirty'",
                "CREATE TEMP TABLE t AS SELECT 1",
                "BEGIN",
                "INSERT INTO public.t VALUES (1)",
            ];
            let process = spin2.ok(&[&["pg4", &plain], &changes[..], &["SELECT pg_backend_pid()"]].concat());
            let state = spin2.ok(&[
                "pg4",
                &plain,
                "SELECT pg_backend_pid(), current_setting('application_name'), count(*) FROM t",
            ]);
            assert!(state.ends_with("DbValue::Str(\"\"), DbValue::Int64(0)]]"), "{state}");
            if state.starts_with(process.trim_end_matches(']')) { Ok(()) } else { Err(state) }
        });

        check_certificates(&spin3, backends, &address("servers", PASSWORD, "verify-full"));
        spin3.fails(&["pg", &address("servers", WRONG_PASSWORD, "disable"), "SELECT 1"], "ConnectionFailed");
        spin3.await_log("password authentication failed for user \"app\"");
        spin3.fails(&["pg", &address(EXTERNAL, PASSWORD, "disable"), "SELECT 1"], "isopod.dev/egress");

        // The first is large on the wire, the second only when decoded.
        spin2.fails(&["pg4", &plain, "SELECT repeat('x', 40000000)"], "larger than 32 MiB");
        spin2.fails(&["pg4", &plain, "SELECT array_fill(1e131071, ARRAY[300])"], "larger than 32 MiB");
        drop(server);
        eventually("the server's end is reported", || match spin2.call(&["pg4", &plain, "SELECT 1"]) {
            (500, error) if error.contains("ConnectionFailed") => Ok(()),
            (_, other) => Err(other),
        });
    });
}

/// The server's certificate is verified with its CA, or with itself if it is self-signed.
fn check_certificates(app: &App<'_>, backends: &Backends<'_>, url: &str) {
    let is_encrypted = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    let (authority, yes) = (backends.authority(), "[[DbValue::Boolean(true)]]");
    assert_eq!(app.ok(&["pg", url, is_encrypted, &authority]), yes);
    app.fails(&["pg", url, is_encrypted], "pass the server's certificate authority");

    let own = backends.self_sign();
    app.ok(&["pg", url, "SELECT pg_reload_conf()", &authority]);
    eventually("the new certificate is accepted", || match app.call(&["pg", url, is_encrypted, &own]) {
        (200, body) if body == yes => Ok(()),
        other => Err(format!("{other:?}")),
    });
}
