//! Implements `wasi:sockets/ip-name-lookup` through the proxy, for cluster names and for hosts that egress rules allow.

use std::net::IpAddr;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use wasmtime::component::{Accessor, Resource};
use wasmtime_wasi::async_trait;
use wasmtime_wasi::p2::bindings::sockets::ip_name_lookup::{self, ResolveAddressStream};
use wasmtime_wasi::p2::bindings::sockets::network::{self, ErrorCode, IpAddress, Network};
use wasmtime_wasi::p2::{DynPollable, Pollable, SocketError, SocketResult, subscribe};
use wasmtime_wasi::p3::bindings::sockets as p3;
use wasmtime_wasi::sockets::WasiSocketsView as _;

use crate::wasi::guest::{Guest, HasGuest};

/// The result of a lookup.
type Found = Option<Vec<IpAddr>>;

/// The addresses to return to the guest.
enum Addresses {
    /// A lookup of an external host that is in progress.
    Pending(BoxFuture<'static, Found>),
    Left(std::vec::IntoIter<IpAddr>),
}

impl Addresses {
    fn of(found: Found) -> Result<Self, ErrorCode> {
        found.map(|addresses| Addresses::Left(addresses.into_iter())).ok_or(ErrorCode::NameUnresolvable)
    }

    fn next(&mut self) -> Result<Option<IpAddr>, ErrorCode> {
        if let Addresses::Pending(asked) = self {
            *self = Addresses::of(asked.now_or_never().ok_or(ErrorCode::WouldBlock)?)?;
        }
        match self {
            Addresses::Pending(_) => Err(ErrorCode::WouldBlock),
            Addresses::Left(addresses) => Ok(addresses.next()),
        }
    }
}

#[async_trait]
impl Pollable for Addresses {
    async fn ready(&mut self) {
        if let Addresses::Pending(asked) = self {
            let found = asked.await;
            *self = Addresses::Pending(Box::pin(std::future::ready(found)));
        }
    }
}

/// Maximum length of a name, including its trailing dot (RFC 1035 §2.3.4).
const NAME_BYTES_MAX: usize = 254;

impl Guest {
    fn resolve(&self, name: &str) -> BoxFuture<'static, Found> {
        match name.trim_start_matches('[').trim_end_matches(']').parse() {
            Ok(addr) => Box::pin(std::future::ready(Some(vec![addr]))),
            Err(_) if name.len() > NAME_BYTES_MAX => Box::pin(std::future::ready(None)),
            Err(_) => self.grants.outbound.resolve(&self.grants.pod, name),
        }
    }
}

impl p3::ip_name_lookup::Host for Guest {}

impl<T: 'static> p3::ip_name_lookup::HostWithStore<T> for HasGuest {
    async fn resolve_addresses(
        guest: &Accessor<T, Self>,
        name: String,
    ) -> wasmtime::Result<Result<Vec<p3::types::IpAddress>, p3::ip_name_lookup::ErrorCode>> {
        let asked = guest.with(|mut guest| guest.get().resolve(&name));
        let addresses = asked.await.ok_or(p3::ip_name_lookup::ErrorCode::NameUnresolvable);
        Ok(addresses.map(|found| found.into_iter().map(Into::into).collect()))
    }
}

impl ip_name_lookup::Host for Guest {
    fn resolve_addresses(
        &mut self,
        network: Resource<Network>,
        name: String,
    ) -> SocketResult<Resource<ResolveAddressStream>> {
        // The network handle is the capability for lookups.
        self.table.get(&network)?;
        let mut asked = self.resolve(&name);
        let addresses = match (&mut asked).now_or_never() {
            Some(found) => Addresses::of(found)?,
            None => Addresses::Pending(asked),
        };
        Ok(foreign(self.table.push(addresses)?))
    }
}

impl ip_name_lookup::HostResolveAddressStream for Guest {
    fn resolve_next_address(
        &mut self,
        stream: Resource<ResolveAddressStream>,
    ) -> SocketResult<Option<IpAddress>> {
        Ok(self.table.get_mut(&own(&stream))?.next()?.map(IpAddress::from))
    }

    fn subscribe(
        &mut self,
        stream: Resource<ResolveAddressStream>,
    ) -> wasmtime::Result<Resource<DynPollable>> {
        subscribe(&mut self.table, own(&stream))
    }

    fn drop(&mut self, stream: Resource<ResolveAddressStream>) -> wasmtime::Result<()> {
        self.table.delete(own(&stream))?;
        Ok(())
    }
}

// The bindings name a stream type that only wasmtime can construct. A handle is just a table index, and all uses of
// these handles are in this file, so our type can stand in for it.
fn foreign(stream: Resource<Addresses>) -> Resource<ResolveAddressStream> {
    Resource::new_own(stream.rep())
}

fn own(stream: &Resource<ResolveAddressStream>) -> Resource<Addresses> {
    if stream.owned() { Resource::new_own(stream.rep()) } else { Resource::new_borrow(stream.rep()) }
}

// Only what the lookup needs of the network interface; guests get wasmtime's.
impl network::Host for Guest {
    fn convert_error_code(&mut self, error: SocketError) -> wasmtime::Result<ErrorCode> {
        self.sockets().convert_error_code(error)
    }

    fn network_error_code(
        &mut self,
        error: Resource<wasmtime::Error>,
    ) -> wasmtime::Result<Option<ErrorCode>> {
        self.sockets().network_error_code(error)
    }
}

impl network::HostNetwork for Guest {
    fn drop(&mut self, network: Resource<Network>) -> wasmtime::Result<()> {
        network::HostNetwork::drop(&mut self.sockets(), network)
    }
}
