//! Wraps the `fields` functions that remove header values.
//!
//! A header map keeps the capacity of removed values without reporting it. It is rebuilt after a removal, so that
//! [`crate::resources::host_memory`] counts it correctly.

use http::HeaderMap;
use isopod_spec::component::{WASI_VERSION, WASI3_VERSION};
use wasmtime::component::{Linker, Resource};
use wasmtime_wasi_http::p2::bindings::http::types as p2;
use wasmtime_wasi_http::p3::bindings::http::types as p3;
use wasmtime_wasi_http::{FieldMap, WasiHttpCtxView, WasiHttpView as _};

use crate::resources::host_memory::FIELDS_BYTES;
use crate::wasi::guest::Guest;

type Named = (Resource<FieldMap>, String);
type Valued = (Resource<FieldMap>, String, Vec<Vec<u8>>);

/// Applies `change` and frees the capacity of removed values. The last argument converts its error into one for the
/// guest, or a trap.
pub(crate) fn compacting<'a, T, E, GuestError>(
    guest: &'a mut Guest,
    fields: Resource<FieldMap>,
    change: impl FnOnce(&mut WasiHttpCtxView<'a>, Resource<FieldMap>) -> Result<T, E>,
    convert: fn(&mut WasiHttpCtxView<'a>, E) -> wasmtime::Result<GuestError>,
) -> wasmtime::Result<(Result<T, GuestError>,)> {
    let further = |fields: &FieldMap| fields.len() - fields.keys_len();
    let (mut http, same) = (guest.http(), Resource::<FieldMap>::new_borrow(fields.rep()));
    let before = further(http.table.get(&same)?);
    let changed = match change(&mut http, fields) {
        Ok(changed) => changed,
        Err(error) => return Ok((Err(convert(&mut http, error)?),)),
    };
    let fields = http.table.get_mut(&same)?;
    if further(fields) < before {
        *fields = FieldMap::new_immutable(http.hooks, HeaderMap::clone(fields));
        fields.set_mutable(FIELDS_BYTES);
    }
    Ok((Ok(changed),))
}

/// Replaces the functions of WASI 0.2.
pub(crate) fn add_preview_2(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    use p2::{Host, HostFields};
    let mut types = linker.instance(&format!("wasi:http/types@{WASI_VERSION}"))?;
    types.func_wrap("[method]fields.set", |mut store, (fields, name, values): Valued| {
        compacting(
            store.data_mut(),
            fields,
            |http, fields| http.set(fields, name, values),
            Host::convert_header_error,
        )
    })?;
    types.func_wrap("[method]fields.delete", |mut store, (fields, name): Named| {
        compacting(
            store.data_mut(),
            fields,
            |http, fields| HostFields::delete(http, fields, name),
            Host::convert_header_error,
        )
    })
}

/// Replaces the functions of WASI 0.3.
pub(crate) fn add_preview_3(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    use p3::{Host, HostFields};
    let mut types = linker.instance(&format!("wasi:http/types@{WASI3_VERSION}"))?;
    types.func_wrap("[method]fields.set", |mut store, (fields, name, values): Valued| {
        compacting(
            store.data_mut(),
            fields,
            |http, fields| http.set(fields, name, values),
            Host::convert_header_error,
        )
    })?;
    types.func_wrap("[method]fields.delete", |mut store, (fields, name): Named| {
        compacting(
            store.data_mut(),
            fields,
            |http, fields| HostFields::delete(http, fields, name),
            Host::convert_header_error,
        )
    })?;
    types.func_wrap("[method]fields.get-and-delete", |mut store, (fields, name): Named| {
        compacting(
            store.data_mut(),
            fields,
            |http, fields| http.get_and_delete(fields, name),
            Host::convert_header_error,
        )
    })
}
