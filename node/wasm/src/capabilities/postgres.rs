//! Spin's PostgreSQL.

mod convert;

use std::sync::Arc;

use isopod_capabilities::postgres::{Connection, Value};
use isopod_capabilities::{Capabilities, Reservation};
use wasmtime::Result;
use wasmtime::component::{FutureReader, Linker, Resource, StreamReader};

use self::fermyon::spin::{postgres as spin2, rdbms_types as types2};
use self::spin::postgres3_0_0::postgres as spin3;
use self::spin::postgres4_2_0::postgres as spin4;
use super::handles::{self, Access, Outcome, cloned, outcome};
use crate::wasi::guest::{Guest, HasGuest};

wasmtime::component::bindgen!({
    path: "wit/postgres.wit",
    imports: { default: async | trappable },
    with: {
        "fermyon:spin/postgres.connection": Shared,
        "spin:postgres/postgres.connection": Shared,
        "spin:postgres/postgres.connection-builder": Builder,
    },
});

/// The target of a guest's connection handle.
pub type Shared = Arc<Connection>;
type Handle = Resource<Shared>;

/// The settings of a connection that is not open yet. They count against the component's memory budget.
#[derive(Clone)]
pub struct Builder {
    address: Arc<(String, Reservation)>,
    authority: Option<Arc<(String, Reservation)>>,
}

pub(super) fn add_to_linker(linker: &mut Linker<Guest>, concurrent: bool) -> Result<()> {
    Postgres::add_to_linker::<Guest, HasGuest>(
        linker,
        LinkOptions::default().concurrent(concurrent),
        |guest| guest,
    )
}

fn values(parameters: Vec<impl Into<Value>>) -> Vec<Value> {
    parameters.into_iter().map(Into::into).collect()
}

macro_rules! connection {
    ($interface:ident, $types:ident) => {
        impl $interface::Host for Guest {}

        impl $interface::HostConnection for Guest {
            async fn open(&mut self, address: String) -> Outcome<Handle, $types::Error> {
                let opened = self.capabilities()?.clone().postgres.open(&address, None).await;
                self.push_opened(opened.map(Arc::new))
            }

            async fn query(
                &mut self,
                handle: Handle,
                sql: String,
                parameters: Vec<$types::ParameterValue>,
            ) -> Outcome<$types::RowSet, $types::Error> {
                outcome(self.table.get(&handle)?.query(&sql, &values(parameters)).await.map(Into::into))
            }

            async fn execute(
                &mut self,
                handle: Handle,
                sql: String,
                parameters: Vec<$types::ParameterValue>,
            ) -> Outcome<u64, $types::Error> {
                outcome(self.table.get(&handle)?.execute(&sql, &values(parameters)).await)
            }

            async fn drop(&mut self, handle: Handle) -> Result<()> {
                self.drop_handle(handle)
            }
        }
    };
}

connection!(spin2, types2);
connection!(spin3, spin3);
connection!(spin4, spin4);

impl types2::Host for Guest {}

impl spin4::HostConnectionWithStore<Guest> for HasGuest {
    async fn open_async(access: &Access, address: String) -> Outcome<Handle, spin4::Error> {
        let opened = handles::capabilities(access)?.postgres.open(&address, None).await;
        handles::push_opened(access, opened.map(Arc::new))
    }

    async fn query_async(
        access: &Access,
        handle: Handle,
        sql: String,
        parameters: Vec<spin4::ParameterValue>,
    ) -> Outcome<
        (Vec<spin4::Column>, StreamReader<Vec<spin4::DbValue>>, FutureReader<Result<(), spin4::Error>>),
        spin4::Error,
    > {
        let (bytes, spin4::RowSet { columns, rows }) =
            match cloned(access, &handle)?.query(&sql, &values(parameters)).await {
                Ok(result) => (result.bytes, result.into()),
                Err(error) => return Ok(Err(error.into())),
            };
        let reserved = handles::capabilities(access)?
            .reserve(bytes)
            .map_err(|error| spin4::Error::Other(error.to_string()));
        let (rows, end) = handles::stream(access, reserved.map(|reservation| (rows, reservation)))?;
        Ok(Ok((columns, rows, end)))
    }

    async fn execute_async(
        access: &Access,
        handle: Handle,
        sql: String,
        parameters: Vec<spin4::ParameterValue>,
    ) -> Outcome<u64, spin4::Error> {
        outcome(cloned(access, &handle)?.execute(&sql, &values(parameters)).await)
    }
}

impl Builder {
    fn hold(capabilities: &Capabilities, text: String) -> Result<Arc<(String, Reservation)>> {
        let reservation = capabilities.reserve(text.len())?;
        Ok(Arc::new((text, reservation)))
    }

    async fn open(self, capabilities: Arc<Capabilities>) -> Result<Shared, spin4::Error> {
        let authority = self.authority.as_ref().map(|held| held.0.as_str());
        Ok(Arc::new(capabilities.postgres.open(&self.address.0, authority).await?))
    }
}

impl spin4::HostConnectionBuilder for Guest {
    async fn new(&mut self, address: String) -> Result<Resource<Builder>> {
        let address = Builder::hold(self.capabilities()?, address)?;
        Ok(self.table.push(Builder { address, authority: None })?)
    }

    async fn set_ca_root(
        &mut self,
        builder: Resource<Builder>,
        certificate: String,
    ) -> Outcome<(), spin4::Error> {
        let authority = Builder::hold(self.capabilities()?, certificate)?;
        self.table.get_mut(&builder)?.authority = Some(authority);
        Ok(Ok(()))
    }

    async fn build(&mut self, builder: Resource<Builder>) -> Outcome<Handle, spin4::Error> {
        let opening = self.table.get(&builder)?.clone().open(self.capabilities()?.clone());
        let opened = opening.await;
        self.push_opened(opened)
    }

    async fn drop(&mut self, builder: Resource<Builder>) -> Result<()> {
        self.drop_handle(builder)
    }
}

impl spin4::HostConnectionBuilderWithStore<Guest> for HasGuest {
    async fn build_async(access: &Access, builder: Resource<Builder>) -> Outcome<Handle, spin4::Error> {
        let opened = cloned(access, &builder)?.open(handles::capabilities(access)?).await;
        handles::push_opened(access, opened)
    }
}
