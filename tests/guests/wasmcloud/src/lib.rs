//! Calls `wasi:keyvalue`, `wasi:config`, `wasi:logging` and `wasi:blobstore` through wasmCloud's component crate.
//!
//! `/kv/default/increment/hits` adds one to a counter and responds with the sum.

#[path = "../../route.rs"]
mod route;

use route::{done, sorted, text, Reply};
use wasmcloud_component::http;
use wasmcloud_component::wasi::blobstore::blobstore;
use wasmcloud_component::wasi::blobstore::container::Container;
use wasmcloud_component::wasi::blobstore::types::{IncomingValue, ObjectId, OutgoingValue};
use wasmcloud_component::wasi::config;
use wasmcloud_component::wasi::keyvalue::{atomics, batch, store};

struct Component;

http::export!(Component);

impl http::Server for Component {
    fn handle(request: http::IncomingRequest) -> http::Result<http::Response<impl http::OutgoingBody>> {
        let words = route::words(request.uri().path());
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let (status, body) = route::status_and_body(call(&words));
        Ok(http::Response::builder().status(status).body(body).expect("the status is valid"))
    }
}

fn call(words: &[&str]) -> Reply {
    Ok(match words {
        [""] => done(()),
        ["kv", name, rest @ ..] => key_value(&store::open(name)?, rest)?,
        ["config"] => format!("{:?}", config::store::get_all()?),
        ["config", key] => text(config::store::get(key)?.map(String::into_bytes)),
        ["log", context, message] => done(wasmcloud_component::warn!(context: context, "{message}")),
        ["blob", name, "create"] => blobstore::create_container(&name.to_string())?.name()?,
        ["blob", name, "exists"] => blobstore::container_exists(&name.to_string())?.to_string(),
        ["blob", name, "remove"] => done(blobstore::delete_container(&name.to_string())?),
        ["blob", name, "copy", from, other, to] => done(blobstore::copy_object(&id(name, from), &id(other, to))?),
        ["blob", name, "move", from, other, to] => done(blobstore::move_object(&id(name, from), &id(other, to))?),
        ["blob", name, rest @ ..] => blob(&blobstore::get_container(&name.to_string())?, rest)?,
        _ => route::unknown()?,
    })
}

fn key_value(bucket: &store::Bucket, words: &[&str]) -> Reply {
    let owned = |keys: &[&str]| keys.iter().map(|key| key.to_string()).collect::<Vec<_>>();
    Ok(match words {
        ["get", key] => text(bucket.get(key)?),
        ["set", key, value] => done(bucket.set(key, value.as_bytes())?),
        ["set-zeros", key, length] => done(bucket.set(key, &vec![0; length.parse()?])?),
        ["delete", key] => done(bucket.delete(key)?),
        ["exists", key] => bucket.exists(key)?.to_string(),
        ["increment", key] => atomics::increment(bucket, key, 1)?.to_string(),
        ["get-many", keys @ ..] => {
            let found = batch::get_many(bucket, &owned(keys))?.into_iter();
            found.map(|entry| text(entry.map(|(_, value)| value))).collect::<Vec<_>>().join(",")
        }
        ["fill", prefix, count] => {
            let entry = |index: u32| (format!("{prefix}{index}"), index.to_string().into_bytes());
            done(batch::set_many(bucket, &(0..count.parse()?).map(entry).collect::<Vec<_>>())?)
        }
        ["delete-many", keys @ ..] => done(batch::delete_many(bucket, &owned(keys))?),
        ["count"] => {
            let (mut keys, mut cursor) = (std::collections::BTreeSet::new(), None);
            loop {
                let page = bucket.list_keys(cursor)?;
                keys.extend(page.keys);
                cursor = page.cursor;
                if cursor.is_none() {
                    break keys.len().to_string();
                }
            }
        }
        _ => route::unknown()?,
    })
}

fn id(container: &str, object: &str) -> ObjectId {
    ObjectId { container: container.to_owned(), object: object.to_owned() }
}

fn blob(container: &Container, words: &[&str]) -> Reply {
    Ok(match words {
        // Applications call `write-data` either before or after they write the body.
        [order @ ("put" | "put-late" | "abandon"), name, piece, times] => {
            let (name, value) = (name.to_string(), OutgoingValue::new_outgoing_value());
            let body = value.outgoing_value_write_body()?;
            if *order != "put-late" {
                container.write_data(&name, &value)?;
            }
            for chunk in piece.repeat(times.parse()?).as_bytes().chunks(4096) {
                body.blocking_write_and_flush(chunk)?;
            }
            drop(body);
            if *order == "put-late" {
                container.write_data(&name, &value)?;
            }
            done(if *order != "abandon" { OutgoingValue::finish(value)? })
        }
        ["get", name, start, end] => {
            let value = container.get_data(&name.to_string(), start.parse()?, end.parse()?)?;
            text(Some(IncomingValue::incoming_value_consume_sync(value)?))
        }
        ["stream", name] => {
            let value = container.get_data(&name.to_string(), 0, u64::MAX)?;
            let (size, body) = (value.size(), IncomingValue::incoming_value_consume_async(value)?);
            let (mut length, mut sum) = (0, 0_u64);
            while let Ok(chunk) = body.blocking_read(1 << 16) {
                length += chunk.len();
                sum += chunk.iter().copied().map(u64::from).sum::<u64>();
            }
            format!("{size} {length} {sum}")
        }
        ["size", name] => container.object_info(&name.to_string())?.size.to_string(),
        ["has", name] => container.has_object(&name.to_string())?.to_string(),
        ["delete", name] => done(container.delete_object(&name.to_string())?),
        ["clear"] => done(container.clear()?),
        ["list"] => {
            let (listing, mut names) = (container.list_objects()?, Vec::new());
            loop {
                let (more, is_end) = listing.read_stream_object_names(2)?;
                names.extend(more);
                if is_end {
                    break sorted(names);
                }
            }
        }
        _ => route::unknown()?,
    })
}
