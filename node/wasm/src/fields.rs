//! The calls by which a guest takes values out of a set of headers.
//!
//! A map of headers keeps the room of a name's further values when these are gone, and does not tell of it. So that
//! [`held`](super::held) can count it, it is made anew then.

use http::HeaderMap;
use isopod_spec::component::{WASI_VERSION, WASI3_VERSION};
use wasmtime::component::{Linker, Resource};
use wasmtime_wasi_http::p2::bindings::http::types as p2;
use wasmtime_wasi_http::p3::bindings::http::types as p3;
use wasmtime_wasi_http::{FieldMap, WasiHttpCtxView, WasiHttpView as _};

use super::guest::Guest;

/// Names and values of one set at most.
pub(super) const FIELDS_BYTES: usize = 128 << 10;

type Named = (Resource<FieldMap>, String);
type Valued = (Resource<FieldMap>, String, Vec<Vec<u8>>);

/// Does `change`, and gives back the room of the values that it took out. `tell` makes its error one for the guest, or a trap.
fn tidily<'a, T, E, Told>(
    guest: &'a mut Guest,
    fields: Resource<FieldMap>,
    change: impl FnOnce(&mut WasiHttpCtxView<'a>, Resource<FieldMap>) -> Result<T, E>,
    tell: fn(&mut WasiHttpCtxView<'a>, E) -> wasmtime::Result<Told>,
) -> wasmtime::Result<(Result<T, Told>,)> {
    let further = |fields: &FieldMap| fields.len() - fields.keys_len();
    let (mut http, same) = (guest.http(), Resource::<FieldMap>::new_borrow(fields.rep()));
    let before = further(http.table.get(&same)?);
    let changed = match change(&mut http, fields) {
        Ok(changed) => changed,
        Err(error) => return Ok((Err(tell(&mut http, error)?),)),
    };
    let fields = http.table.get_mut(&same)?;
    if further(fields) < before {
        *fields = FieldMap::new_immutable(http.hooks, HeaderMap::clone(fields));
        fields.set_mutable(FIELDS_BYTES);
    }
    Ok((Ok(changed),))
}

/// In the place of those of WASI 0.2.
pub(super) fn add_preview_2(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    use p2::{Host, HostFields};
    let mut types = linker.instance(&format!("wasi:http/types@{WASI_VERSION}"))?;
    types.func_wrap("[method]fields.set", |mut store, (fields, name, values): Valued| {
        tidily(
            store.data_mut(),
            fields,
            |http, fields| http.set(fields, name, values),
            Host::convert_header_error,
        )
    })?;
    types.func_wrap("[method]fields.delete", |mut store, (fields, name): Named| {
        tidily(
            store.data_mut(),
            fields,
            |http, fields| HostFields::delete(http, fields, name),
            Host::convert_header_error,
        )
    })
}

/// In the place of those of WASI 0.3.
pub(super) fn add_preview_3(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    use p3::{Host, HostFields};
    let mut types = linker.instance(&format!("wasi:http/types@{WASI3_VERSION}"))?;
    types.func_wrap("[method]fields.set", |mut store, (fields, name, values): Valued| {
        tidily(
            store.data_mut(),
            fields,
            |http, fields| http.set(fields, name, values),
            Host::convert_header_error,
        )
    })?;
    types.func_wrap("[method]fields.delete", |mut store, (fields, name): Named| {
        tidily(
            store.data_mut(),
            fields,
            |http, fields| HostFields::delete(http, fields, name),
            Host::convert_header_error,
        )
    })?;
    types.func_wrap("[method]fields.get-and-delete", |mut store, (fields, name): Named| {
        tidily(
            store.data_mut(),
            fields,
            |http, fields| http.get_and_delete(fields, name),
            Host::convert_header_error,
        )
    })
}
