//! Calls Spin's asynchronous interfaces through Spin's SDK for WASI 0.3.

#[path = "../../route.rs"]
mod route;

use route::{Reply, done, sorted, text};
use spin_sdk::http::{IntoResponse, Request, StatusCode};
use spin_sdk::{key_value, pg, redis, sqlite, variables};

#[spin_sdk::http_service]
async fn handle(request: Request) -> impl IntoResponse {
    let words = route::words(request.uri().path());
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let (status, body) = route::status_and_body(call(&words).await);
    (StatusCode::from_u16(status).expect("the status is valid"), body)
}

async fn call(words: &[&str]) -> Reply {
    Ok(match words {
        [""] => done(()),
        ["kv", name, rest @ ..] => store(&key_value::Store::open(name).await?, rest).await?,
        ["variable", name] => variables::get(name).await?,
        ["sqlite", name, statement] => {
            let connection = sqlite::Connection::open(name).await?;
            let rows = connection.execute(statement, []).await?.collect().await?;
            format!("{rows:?} {}", connection.changes().await)
        }
        ["pg", address, statement] => query(&pg::Connection::open(*address).await?, statement).await?,
        ["pg", address, statement, authority] => {
            let options = pg::OpenOptions { ca_root: Some(pg::Certificate::Text(authority.to_string())) };
            query(&pg::Connection::open_with_options(*address, options).await?, statement).await?
        }
        ["redis", address, "incr", key] => redis::Connection::open(address).await?.incr(key).await?.to_string(),
        ["redis", address, "get", key] => text(redis::Connection::open(address).await?.get(key).await?),
        _ => route::unknown()?,
    })
}

async fn store(store: &key_value::Store, words: &[&str]) -> Reply {
    Ok(match words {
        ["get", key] => text(store.get(key).await?),
        ["set", key, value] => done(store.set(key, value).await?),
        ["delete", key] => done(store.delete(key).await?),
        ["exists", key] => store.exists(key).await?.to_string(),
        ["keys"] => sorted(store.get_keys().await.collect().await?),
        _ => route::unknown()?,
    })
}

async fn query(connection: &pg::Connection, statement: &str) -> Reply {
    let (_, rows, outcome) = connection.query(statement, []).await?.into_inner();
    let rows = rows.collect().await;
    outcome.await?;
    Ok(format!("{rows:?}"))
}
