//! Renames a component's imports and exports of WASI release candidates to versions that the linker resolves.

use isopod_spec::component::{is_offered, release_alias};
use wasm_encoder::{Component, ComponentSectionId, Encode as _, RawSection};
use wasmparser::{
    BinaryReader, BinaryReaderError, ComponentExport, ComponentImport, FromReader, SectionLimited,
};

use crate::compile::rewrite::sections::sections;

/// The component with the names replaced; `None` if it has none to replace. Only the outermost level has names that matter.
pub(crate) fn apply(component: &[u8]) -> Result<Option<Vec<u8>>, BinaryReaderError> {
    let mut changed = Vec::new();
    for (id, data) in sections(component)? {
        let renamed = match id {
            // An import that stays unresolved keeps its name, for the message of its trap.
            _ if id == ComponentSectionId::Import as u8 => rename::<ComponentImport<'_>>(data, |name| {
                release_alias(name).filter(|alias| is_offered(alias))
            })?,
            _ if id == ComponentSectionId::Export as u8 => {
                rename::<ComponentExport<'_>>(data, release_alias)?
            }
            _ => None,
        };
        changed.push((id, data, renamed));
    }
    if changed.iter().all(|(_, _, renamed)| renamed.is_none()) {
        return Ok(None);
    }
    let mut copy = Component::new();
    for (id, data, renamed) in changed {
        copy.section(&RawSection { id, data: renamed.as_deref().unwrap_or(data) });
    }
    Ok(Some(copy.finish()))
}

/// Each entry of these sections begins with one byte and its name. All other bytes are copied.
fn rename<'a, Entry: FromReader<'a>>(
    section: &'a [u8],
    alias: impl Fn(&str) -> Option<String>,
) -> Result<Option<Vec<u8>>, BinaryReaderError> {
    let (mut copy, mut copied) = (Vec::new(), 0);
    for entry in SectionLimited::<Entry>::new(BinaryReader::new(section, 0))?.into_iter_with_offsets() {
        let start = entry?.0 + 1;
        let mut reader = BinaryReader::new(&section[start..], 0);
        if let Some(alias) = alias(reader.read_string()?) {
            copy.extend(&section[copied..start]);
            alias.encode(&mut copy);
            copied = start + reader.current_position();
        }
    }
    Ok((copied > 0).then(|| [&copy, &section[copied..]].concat()))
}
