//! Spin's outbound Redis.

use std::sync::Arc;

use isopod_capabilities::redis::{Connection, Error, Reply};
use wasmtime::Result;
use wasmtime::component::{Linker, Resource};

use self::fermyon::spin::redis::{self as spin2, RedisParameter, RedisResult};
use self::spin::redis::redis as spin3;
use super::handles::{self, Access, Outcome, cloned, outcome};
use crate::wasi::guest::{Guest, HasGuest};

wasmtime::component::bindgen!({
    path: "wit/redis.wit",
    imports: { default: async | trappable },
    with: { "fermyon:spin/redis.connection": Shared, "spin:redis/redis.connection": Shared },
});

/// The target of a guest's connection handle.
pub type Shared = Arc<Connection>;
type Handle = Resource<Shared>;

pub(super) fn add_to_linker(linker: &mut Linker<Guest>, concurrent: bool) -> Result<()> {
    Redis::add_to_linker::<Guest, HasGuest>(linker, LinkOptions::default().concurrent(concurrent), |guest| {
        guest
    })
}

impl From<Error> for spin2::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::InvalidAddress(_) => Self::InvalidAddress,
            Error::TooManyConnections(_) => Self::TooManyConnections,
            Error::Type => Self::TypeError,
            Error::Other(text) => Self::Other(text),
        }
    }
}

async fn execute(
    connection: &Connection,
    command: String,
    arguments: Vec<RedisParameter>,
) -> Result<Vec<RedisResult>, Error> {
    let argument = |argument| match argument {
        RedisParameter::Int64(number) => number.to_string().into_bytes(),
        RedisParameter::Binary(bytes) => bytes,
    };
    let result = |reply| match reply {
        Reply::Nil => RedisResult::Nil,
        Reply::Status(text) => RedisResult::Status(text),
        Reply::Integer(number) => RedisResult::Int64(number),
        Reply::Binary(bytes) => RedisResult::Binary(bytes),
    };
    let arguments: Vec<_> = arguments.into_iter().map(argument).collect();
    Ok(connection.execute(&command, &arguments).await?.into_iter().map(result).collect())
}

fn words(key: Option<String>, rest: Vec<String>) -> Vec<Vec<u8>> {
    key.into_iter().chain(rest).map(String::into_bytes).collect()
}

/// Implements both versions from one list of methods, each with the call that it makes on `$connection`.
macro_rules! connection {
    ($connection:ident; $(fn $name:ident($($argument:ident: $kind:ty),*) -> $result:ty = $call:expr;)*) => {
        impl spin2::HostConnection for Guest {
            async fn open(&mut self, address: String) -> Outcome<Handle, spin2::Error> {
                let opened = self.capabilities()?.clone().redis.open(&address).await;
                self.push_opened(opened.map(Arc::new))
            }

            async fn drop(&mut self, handle: Handle) -> Result<()> {
                self.drop_handle(handle)
            }

            $(async fn $name(&mut self, handle: Handle, $($argument: $kind),*) -> Outcome<$result, spin2::Error> {
                let $connection: &Connection = self.table.get(&handle)?;
                outcome($call.await)
            })*
        }

        impl spin3::HostConnectionWithStore<Guest> for HasGuest {
            async fn open(access: &Access, address: String) -> Outcome<Handle, spin2::Error> {
                let opened = handles::capabilities(access)?.redis.open(&address).await;
                handles::push_opened(access, opened.map(Arc::new))
            }

            $(async fn $name(access: &Access, handle: Handle, $($argument: $kind),*) -> Outcome<$result, spin2::Error> {
                let $connection = &*cloned(access, &handle)?;
                outcome($call.await)
            })*
        }
    };
}

connection! {
    connection;
    fn publish(channel: String, payload: Vec<u8>) -> () = connection.call("PUBLISH", &[channel.into(), payload]);
    fn get(key: String) -> Option<Vec<u8>> = connection.call("GET", &[key.into()]);
    fn set(key: String, value: Vec<u8>) -> () = connection.call("SET", &[key.into(), value]);
    fn incr(key: String) -> i64 = connection.call("INCR", &[key.into()]);
    fn del(keys: Vec<String>) -> u32 = connection.call("DEL", &words(None, keys));
    fn sadd(key: String, values: Vec<String>) -> u32 = connection.call("SADD", &words(Some(key), values));
    fn smembers(key: String) -> Vec<String> = connection.call("SMEMBERS", &[key.into()]);
    fn srem(key: String, values: Vec<String>) -> u32 = connection.call("SREM", &words(Some(key), values));
    fn execute(command: String, arguments: Vec<RedisParameter>) -> Vec<RedisResult> = execute(connection, command, arguments);
}

impl spin2::Host for Guest {}

impl spin3::Host for Guest {}

impl spin3::HostConnection for Guest {
    async fn drop(&mut self, handle: Handle) -> Result<()> {
        self.drop_handle(handle)
    }
}
