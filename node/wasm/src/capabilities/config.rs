//! `wasi:config` and Spin's variables.

use isopod_capabilities::config::VariableError;
use wasmtime::Result;
use wasmtime::component::Linker;

use self::fermyon::spin::variables as spin2;
use self::spin::variables::variables as spin3;
use self::wasi::config::store;
use super::handles::{Access, Outcome};
use crate::wasi::guest::{Guest, HasGuest};

wasmtime::component::bindgen!({ path: "wit/config.wit", imports: { default: trappable } });

/// Earlier names of `wasi:config/store`.
const DRAFTS: &[&str] = &[
    "wasi:config/store@0.2.0-draft",
    "wasi:config/store@0.2.0-draft-2024-09-27",
    "wasi:config/runtime@0.2.0-draft",
];

pub(super) fn add_to_linker(linker: &mut Linker<Guest>, concurrent: bool) -> Result<()> {
    for name in DRAFTS {
        store::add_to_linker_instance::<Guest, HasGuest>(&mut linker.instance(name)?, |guest| guest)?;
    }
    Config::add_to_linker::<Guest, HasGuest>(linker, LinkOptions::default().concurrent(concurrent), |guest| {
        guest
    })
}

impl store::Host for Guest {
    fn get(&mut self, key: String) -> Outcome<Option<String>, store::Error> {
        Ok(Ok(self.capabilities()?.config.get(&key)))
    }

    fn get_all(&mut self) -> Outcome<Vec<(String, String)>, store::Error> {
        Ok(Ok(self.capabilities()?.config.all()))
    }
}

impl spin2::Host for Guest {
    fn get(&mut self, name: String) -> Outcome<String, spin2::Error> {
        Ok(self.capabilities()?.config.variable(&name).map_err(|error| match error {
            VariableError::InvalidName => spin2::Error::InvalidName(format!("{name}: {error}")),
            VariableError::Undefined(_) => spin2::Error::Undefined(format!("{name}: {error}")),
        }))
    }
}

impl spin3::Host for Guest {}

impl spin3::HostWithStore<Guest> for HasGuest {
    async fn get(access: &Access, name: String) -> Outcome<String, spin2::Error> {
        access.with(|mut guest| spin2::Host::get(guest.get(), name))
    }
}
