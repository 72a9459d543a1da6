//! The CA's files in `<data>/pki`. They change together: all of them are first written into one journal file, from which
//! an interrupted write is completed.

use std::path::Path;
use std::{fs, io};

use isopod_fs::create_private_directory;
use serde::{Deserialize, Serialize};

use super::{Error, read_private, write_private};

pub(super) const CERTIFICATE: &str = "pki/ca.crt";
pub(super) const KEY: &str = "pki/ca.key";
const CROSS: &str = "pki/ca-cross.crt";
const JOURNAL: &str = "pki/ca-next.json";

/// A CA's certificates and key, in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Material {
    /// The signing certificate, followed by other trusted ones.
    pub certificate_pem: String,
    /// The key of the first certificate.
    pub key_pem: String,
    /// A certificate for that key, signed by the previous CA; empty if there was none.
    pub cross_pem: String,
}

impl Material {
    pub(super) fn read(data_dir: &Path) -> Result<Option<Material>, Error> {
        if let Some(material) = Material::journal(data_dir)? {
            return Ok(Some(material));
        }
        let read = |name: &str| read_private(&data_dir.join(name));
        let cross_pem = read(CROSS)?.unwrap_or_default();
        let both = read(CERTIFICATE)?.zip(read(KEY)?);
        Ok(both.map(|(certificate_pem, key_pem)| Material { certificate_pem, key_pem, cross_pem }))
    }

    fn journal(data_dir: &Path) -> Result<Option<Material>, Error> {
        let path = data_dir.join(JOURNAL);
        let parsed = read_private(&path)?.map(|text| serde_json::from_str(&text)).transpose();
        parsed.map_err(|error| Error::Io { path, source: error.into() })
    }

    pub(super) fn write(&self, data_dir: &Path) -> Result<(), Error> {
        let directory = data_dir.join("pki");
        create_private_directory(&directory).map_err(|source| Error::Io { path: directory, source })?;
        write_private(&data_dir.join(JOURNAL), &serde_json::to_vec(self).expect("it has only strings"))?;
        Material::finish_writing(data_dir)
    }

    /// Moves the journal, if there is one, into the files.
    pub(super) fn finish_writing(data_dir: &Path) -> Result<(), Error> {
        let Some(material) = Material::journal(data_dir)? else { return Ok(()) };
        let directory = data_dir.join("pki");
        let failed = |source: io::Error| Error::Io { path: directory.clone(), source };
        // The process that wrote the journal may have ended before it synced the directory.
        let sync = || isopod_fs::sync_directory(&directory).map_err(failed);
        sync()?;
        write_private(&data_dir.join(KEY), material.key_pem.as_bytes())?;
        write_private(&data_dir.join(CERTIFICATE), material.certificate_pem.as_bytes())?;
        if !material.cross_pem.is_empty() || data_dir.join(CROSS).exists() {
            write_private(&data_dir.join(CROSS), material.cross_pem.as_bytes())?;
        }
        sync()?;
        fs::remove_file(data_dir.join(JOURNAL)).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CertificateAuthority;

    #[test]
    fn a_write_that_was_killed_between_two_files_is_completed() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let next = CertificateAuthority::load_or_create(directory.path()).unwrap().successor().unwrap();
        fs::write(path(JOURNAL), serde_json::to_vec(&next).unwrap()).unwrap();
        fs::write(path(KEY), &next.key_pem).unwrap();
        assert!(*CertificateAuthority::load_or_create(directory.path()).unwrap().material() == next);
        assert_eq!(fs::read_to_string(path(CERTIFICATE)).unwrap(), next.certificate_pem);
        assert!(!path(JOURNAL).exists());
    }
}
