//! A component of a Spin application, built with the SDK that uses the WASI release candidate of October 2023.
//!
//! The query is `VERB=ARGUMENT`. The response is the result (200) or the error (500).

use spin_sdk::http::{send, Request, Response};
use spin_sdk::key_value::Store;

#[spin_sdk::http_component]
async fn handle(request: Request) -> Response {
    match call(&request).await {
        Ok(text) => Response::builder().status(200).header("x-guest", "2023").body(text).build(),
        Err(error) => Response::new(500, error),
    }
}

fn failed(error: impl std::fmt::Debug) -> String {
    format!("{error:?}")
}

async fn call(request: &Request) -> Result<String, String> {
    let (verb, argument) = request.query().split_once('=').unwrap_or_default();
    Ok(match verb {
        "header" => request.header(argument).and_then(|value| value.as_str()).unwrap_or("none").to_owned(),
        "env" => std::env::var(argument).map_err(failed)?,
        "file" => std::fs::read_to_string(argument).map_err(failed)?,
        "write" => std::fs::write(argument, "changed").map(|()| String::new()).map_err(failed)?,
        "variable" => spin_sdk::variables::get(argument).map_err(failed)?,
        "count" => {
            let store = Store::open(argument).map_err(failed)?;
            let count = store.get("count").map_err(failed)?.unwrap_or_default().len() + 1;
            store.set("count", &vec![0; count]).map_err(failed)?;
            count.to_string()
        }
        "send" => {
            let response: Response = send(Request::post(argument, request.body().to_vec())).await.map_err(failed)?;
            format!("{} {}", response.status(), String::from_utf8_lossy(response.body()))
        }
        _ => String::from_utf8_lossy(request.body()).into_owned(),
    })
}
