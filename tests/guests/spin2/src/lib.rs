//! Calls Spin's synchronous interfaces, `wasi:keyvalue@0.2.0-draft2` and `wasi:config` through Spin's SDK for WASI 0.2.

#[path = "../../route.rs"]
mod route;

use route::{done, sorted, text, Reply};
use spin_sdk::http::{Request, Response};
use spin_sdk::wit::wasi::config;
use spin_sdk::wit::wasi::keyvalue::{atomics, batch, store};
use spin_sdk::wit::{pg3, pg4};
use spin_sdk::{key_value, pg, redis, sqlite, sqlite3, variables};

#[spin_sdk::http_component]
fn handle(request: Request) -> Response {
    let words = route::words(request.path());
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let (status, body) = route::status_and_body(call(&words));
    Response::new(status, body)
}

/// Runs statements on one connection, and returns the rows of the last.
macro_rules! last_rows {
    ($statements:expr, $connection:expr, $method:ident) => {{
        let mut rows = String::new();
        for statement in $statements {
            rows = format!("{:?}", $connection.$method(statement, &[])?.rows);
        }
        rows
    }};
}

fn call(words: &[&str]) -> Reply {
    Ok(match words {
        [""] => done(()),
        ["kv", name, rest @ ..] => spin_store(&key_value::Store::open(name)?, rest)?,
        ["draft2", name, rest @ ..] => wasi_store(&store::open(name)?, rest)?,
        ["variable", name] => variables::get(name)?,
        ["config", key] => text(config::store::get(key)?.map(String::into_bytes)),
        ["sqlite", name, statements @ ..] => {
            let connection = sqlite::Connection::open(name)?;
            last_rows!(statements, connection, execute)
        }
        ["sqlite-insert", name, statement, value] => {
            let connection = sqlite3::Connection::open(name)?;
            connection.execute(statement, &[sqlite3::Value::Text(value.to_string())])?;
            format!("{} {}", connection.last_insert_rowid(), connection.changes())
        }
        ["pg2", address, statements @ ..] => {
            let connection = pg::Connection::open(address)?;
            last_rows!(statements, connection, query)
        }
        ["pg3", address, statements @ ..] => {
            let connection = pg3::Connection::open(address)?;
            last_rows!(statements, connection, query)
        }
        ["pg4", address, statements @ ..] => {
            let connection = pg4::Connection::open(address)?;
            last_rows!(statements, connection, query)
        }
        ["pg-echo", address, literal, kind] => echo(&pg4::Connection::open(address)?, literal, kind)?,
        ["redis", address, rest @ ..] => outbound_redis(&redis::Connection::open(address)?, rest)?,
        _ => route::unknown()?,
    })
}

fn spin_store(store: &key_value::Store, words: &[&str]) -> Reply {
    Ok(match words {
        ["get", key] => text(store.get(key)?),
        ["set", key, value] => done(store.set(key, value.as_bytes())?),
        ["delete", key] => done(store.delete(key)?),
        ["exists", key] => store.exists(key)?.to_string(),
        ["keys"] => sorted(store.get_keys()?),
        _ => route::unknown()?,
    })
}

fn wasi_store(bucket: &store::Bucket, words: &[&str]) -> Reply {
    Ok(match words {
        ["increment", key, delta] => atomics::increment(bucket, key, delta.parse()?)?.to_string(),
        // Appends by compare-and-swap. With `disturb`, another write comes between the read and the first swap.
        ["append", key, suffix, disturb @ ..] => {
            let (mut cas, mut attempts) = (atomics::Cas::new(bucket, key)?, 1);
            if let [value] = disturb {
                bucket.set(key, value.as_bytes())?;
            }
            loop {
                let value = [&cas.current()?.unwrap_or_default(), suffix.as_bytes()].concat();
                match atomics::swap(cas, &value) {
                    Ok(()) => break attempts.to_string(),
                    Err(atomics::CasError::CasFailed(next)) => (cas, attempts) = (next, attempts + 1),
                    Err(atomics::CasError::StoreError(error)) => return Err(error.into()),
                }
            }
        }
        ["get-many", keys @ ..] => {
            let found = batch::get_many(bucket, &keys.iter().map(|key| key.to_string()).collect::<Vec<_>>())?;
            found.into_iter().map(|(key, value)| format!("{key}={}", text(value))).collect::<Vec<_>>().join(",")
        }
        ["keys"] => {
            let mut page = bucket.list_keys(None)?;
            while let Some(cursor) = page.cursor.take() {
                let next = bucket.list_keys(Some(&cursor))?;
                page.keys.extend(next.keys);
                page.cursor = next.cursor;
            }
            sorted(page.keys)
        }
        _ => route::unknown()?,
    })
}

/// Reads a literal, passes the value back as a parameter, and returns the value and whether the server finds both equal.
fn echo(connection: &pg4::Connection, literal: &str, kind: &str) -> Reply {
    let value = connection.query(&format!("SELECT ({literal})::{kind}"), &[])?.rows.remove(0).remove(0);
    macro_rules! parameter {
        ($($case:ident)*) => {
            match value.clone() {
                $(pg4::DbValue::$case(inner) => pg4::ParameterValue::$case(inner),)*
                pg4::DbValue::DbNull | pg4::DbValue::Unsupported(_) => pg4::ParameterValue::DbNull,
            }
        };
    }
    let parameter = parameter!(Boolean Int8 Int16 Int32 Int64 Floating32 Floating64 Str Binary Date Time Datetime Timestamp
        Uuid Jsonb Decimal RangeInt32 RangeInt64 RangeDecimal ArrayInt32 ArrayInt64 ArrayDecimal ArrayStr Interval);
    let statement = format!("SELECT 1 WHERE $1::{kind} IS NOT DISTINCT FROM ({literal})::{kind}");
    Ok(format!("{value:?} {}", connection.execute(&statement, &[parameter])? == 1))
}

fn outbound_redis(connection: &redis::Connection, words: &[&str]) -> Reply {
    let owned = |words: &[&str]| words.iter().map(|word| word.to_string()).collect::<Vec<_>>();
    Ok(match words {
        ["get", key] => text(connection.get(key)?),
        ["set", key, value] => done(connection.set(key, &value.as_bytes().to_vec())?),
        ["incr", key] => connection.incr(key)?.to_string(),
        ["del", keys @ ..] => connection.del(&owned(keys))?.to_string(),
        ["sadd", key, values @ ..] => connection.sadd(key, &owned(values))?.to_string(),
        ["srem", key, values @ ..] => connection.srem(key, &owned(values))?.to_string(),
        ["smembers", key] => sorted(connection.smembers(key)?),
        ["publish", channel, message] => done(connection.publish(channel, &message.as_bytes().to_vec())?),
        ["execute", command, arguments @ ..] => {
            let binary = |word: &&str| redis::RedisParameter::Binary(word.as_bytes().to_vec());
            format!("{:?}", connection.execute(command, &arguments.iter().map(binary).collect::<Vec<_>>())?)
        }
        _ => route::unknown()?,
    })
}
