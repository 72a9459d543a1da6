//! Spin's SQLite.

use isopod_capabilities::sqlite::{Connection, Error, Rows, Value};
use wasmtime::Result;
use wasmtime::component::{FutureReader, Linker, Resource, StreamReader};

use self::fermyon::spin::sqlite::{self as spin2, QueryResult, RowResult};
use self::spin::sqlite::sqlite as spin3;
use super::handles::{self, Access, Outcome, cloned, outcome};
use crate::wasi::guest::{Guest, HasGuest};

wasmtime::component::bindgen!({
    path: "wit/sqlite.wit",
    imports: { default: async | trappable },
    with: {
        "fermyon:spin/sqlite.connection": isopod_capabilities::sqlite::Connection,
        "spin:sqlite/sqlite.connection": isopod_capabilities::sqlite::Connection,
    },
});

type Handle = Resource<Connection>;

pub(super) fn add_to_linker(linker: &mut Linker<Guest>, concurrent: bool) -> Result<()> {
    Sqlite::add_to_linker::<Guest, HasGuest>(linker, LinkOptions::default().concurrent(concurrent), |guest| {
        guest
    })
}

impl From<Error> for spin2::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::NoSuchDatabase => Self::NoSuchDatabase,
            Error::Full => Self::DatabaseFull,
            Error::Statement(text) | Error::Other(text) => Self::Io(text),
        }
    }
}

/// Converts between two enums with the same cases.
macro_rules! convert_value {
    ($from:ident => $to:ident) => {
        |value| match value {
            $from::Integer(number) => $to::Integer(number),
            $from::Real(number) => $to::Real(number),
            $from::Text(text) => $to::Text(text),
            $from::Blob(bytes) => $to::Blob(bytes),
            $from::Null => $to::Null,
        }
    };
}

type GuestValue = spin2::Value;

/// Returns the result, and the memory that it takes.
async fn execute(
    connection: &Connection,
    sql: String,
    parameters: Vec<GuestValue>,
) -> Result<(QueryResult, usize), Error> {
    let parameters = parameters.into_iter().map(convert_value!(GuestValue => Value)).collect();
    let Rows { columns, rows, bytes } = connection.execute(sql, parameters).await?;
    let row = |values: Vec<Value>| RowResult {
        values: values.into_iter().map(convert_value!(Value => GuestValue)).collect(),
    };
    Ok((QueryResult { columns, rows: rows.into_iter().map(row).collect() }, bytes))
}

macro_rules! connection_methods {
    () => {
        async fn open(&mut self, name: String) -> Outcome<Handle, spin2::Error> {
            let opened = self.capabilities()?.clone().sqlite.open(&name).await;
            self.push_opened(opened)
        }

        async fn execute(
            &mut self,
            handle: Handle,
            sql: String,
            values: Vec<GuestValue>,
        ) -> Outcome<QueryResult, spin2::Error> {
            outcome(execute(self.table.get(&handle)?, sql, values).await.map(|(result, _)| result))
        }

        async fn drop(&mut self, handle: Handle) -> Result<()> {
            self.drop_handle(handle)
        }
    };
}

impl spin2::Host for Guest {}

impl spin2::HostConnection for Guest {
    connection_methods!();
}

impl spin3::Host for Guest {}

impl spin3::HostConnection for Guest {
    connection_methods!();

    async fn last_insert_rowid(&mut self, handle: Handle) -> Result<i64> {
        Ok(self.table.get(&handle)?.last_insert_rowid().await)
    }

    async fn changes(&mut self, handle: Handle) -> Result<u64> {
        Ok(self.table.get(&handle)?.changes().await)
    }
}

impl spin3::HostConnectionWithStore<Guest> for HasGuest {
    async fn open_async(access: &Access, name: String) -> Outcome<Handle, spin2::Error> {
        let opened = handles::capabilities(access)?.sqlite.open(&name).await;
        handles::push_opened(access, opened)
    }

    async fn execute_async(
        access: &Access,
        handle: Handle,
        sql: String,
        values: Vec<GuestValue>,
    ) -> Outcome<(Vec<String>, StreamReader<RowResult>, FutureReader<Result<(), spin2::Error>>), spin2::Error>
    {
        let (QueryResult { columns, rows }, bytes) =
            match execute(&cloned(access, &handle)?, sql, values).await {
                Ok(result) => result,
                Err(error) => return Ok(Err(error.into())),
            };
        let reserved = handles::capabilities(access)?
            .reserve(bytes)
            .map_err(|error| spin2::Error::Io(error.to_string()));
        let (rows, end) = handles::stream(access, reserved.map(|reservation| (rows, reservation)))?;
        Ok(Ok((columns, rows, end)))
    }

    async fn last_insert_rowid_async(access: &Access, handle: Handle) -> Result<i64> {
        Ok(cloned(access, &handle)?.last_insert_rowid().await)
    }

    async fn changes_async(access: &Access, handle: Handle) -> Result<u64> {
        Ok(cloned(access, &handle)?.changes().await)
    }
}
