//! The state of a CA rotation in the store, and what each member derives from it.
//!
//! A rotation starts when its record, with the new CA's key, is written. Each member then signs with the new CA and
//! trusts both. No order is needed, because the old CA has cross-signed the new one. Members and nodes acknowledge the
//! new CA. Finishing removes the key from the record, which makes everyone drop the old CA.

use std::collections::BTreeSet;

use isopod_auth::ca::{self, AuthorityHash, CertificateAuthority, Material};
use isopod_cluster::membership::record::MemberStore;
use isopod_raft_store::{Compare, KeyRange, Op, Revision, Snapshot, Txn};
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

const RECORD: &str = "/isopod/ca/rotation";
/// Followed by `member/ID` or `node/NAME`; the value is the fingerprint of the new CA.
const ACKNOWLEDGED: &str = "/isopod/ca/acknowledged/";

/// The most recent rotation. CAs are identified by their fingerprints.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Rotation {
    previous: String,
    pub(crate) next: String,
    certificate_pem: String,
    cross_pem: String,
    /// Present until the rotation is finished.
    key_pem: Option<String>,
}

/// The SHA-256 of the certificate with which `authority` signs.
pub fn fingerprint(authority: &CertificateAuthority) -> String {
    AuthorityHash::of(&authority.certificate_der()).to_string()
}

impl Rotation {
    /// The record and its revision, unless it concerns other CAs, as after a restore without the `pki` directory.
    pub(crate) fn read(state: &Snapshot, authority: &CertificateAuthority) -> Option<(Rotation, Revision)> {
        let entry = state.get(RECORD.as_bytes())?;
        let rotation: Rotation = serde_json::from_slice(&entry.value).ok()?;
        let own = fingerprint(authority);
        let applies = own == rotation.next || own == rotation.previous && rotation.is_running();
        applies.then_some((rotation, entry.modified))
    }

    pub(crate) fn range() -> KeyRange {
        KeyRange::key(RECORD)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.key_pem.is_some()
    }

    /// A rotation away from `authority`.
    pub(crate) fn new(authority: &CertificateAuthority) -> Result<Rotation, ca::Error> {
        let Material { certificate_pem, key_pem, cross_pem } = authority.successor()?;
        let next = fingerprint(&CertificateAuthority::received(certificate_pem.clone(), key_pem.clone())?);
        Ok(Rotation {
            previous: fingerprint(authority),
            next,
            certificate_pem,
            cross_pem,
            key_pem: Some(key_pem),
        })
    }

    /// Stores the record and removes all acknowledgements, unless the record has changed since `state`.
    pub(crate) fn write(&self, state: &Snapshot) -> Txn {
        let unchanged = match state.get(RECORD.as_bytes()) {
            Some(entry) => Compare::Modified(RECORD.into(), entry.modified),
            None => Compare::Absent(RECORD.into()),
        };
        let mut ops =
            vec![Op::Put(RECORD.into(), serde_json::to_vec(self).expect("it has only strings").into())];
        ops.extend(state.range(&KeyRange::prefix(ACKNOWLEDGED)).map(|(key, _)| Op::Delete(key.clone())));
        Txn { compares: vec![unchanged], ops }
    }

    pub(crate) fn finished(self) -> Rotation {
        Rotation { key_pem: None, ..self }
    }

    /// The material that a member with `authority` should have. It never trusts the old CA again, even if its state is
    /// older than its files.
    pub(crate) fn material(&self, authority: &CertificateAuthority) -> Material {
        let (own, cross_pem) = (authority.material(), self.cross_pem.clone());
        match &self.key_pem {
            Some(key_pem) if fingerprint(authority) == self.previous => {
                let end = "-----END CERTIFICATE-----";
                let previous = own.certificate_pem.split_inclusive(end).next().unwrap_or_default();
                let certificate_pem = format!("{}{previous}\n", self.certificate_pem);
                Material { certificate_pem, key_pem: key_pem.clone(), cross_pem }
            }
            Some(_) => Material { cross_pem, ..own.clone() },
            None => Material { certificate_pem: self.certificate_pem.clone(), cross_pem, ..own.clone() },
        }
    }

    fn is_acknowledged(&self, state: &Snapshot, who: &str) -> bool {
        state.get(format!("{ACKNOWLEDGED}{who}").as_bytes()).is_some_and(|entry| entry.value == self.next)
    }

    /// Records that `who` uses the new CA; `None` if that is not needed. `at` is the record's revision.
    pub(crate) fn acknowledge(&self, state: &Snapshot, at: Revision, who: &str) -> Option<Txn> {
        (self.is_running() && !self.is_acknowledged(state, who)).then(|| Txn {
            compares: vec![Compare::Modified(RECORD.into(), at)],
            ops: vec![Op::Put(format!("{ACKNOWLEDGED}{who}").into(), self.next.clone().into())],
        })
    }

    /// The names of the members that have not acknowledged.
    pub(crate) fn pending_members(&self, state: &Snapshot, members: MemberStore) -> BTreeSet<String> {
        let all = members.all(state).into_iter();
        all.filter(|(id, _)| !self.is_acknowledged(state, &format!("member/{id}")))
            .map(|(_, own)| own.name)
            .collect()
    }

    /// The names of the nodes that have not acknowledged.
    pub(crate) fn pending_nodes(&self, state: &Snapshot) -> BTreeSet<String> {
        let prefix = isopod_spec::registry::kind_of::<Node>().key("", "");
        let length = prefix.len();
        let range = KeyRange::prefix(prefix);
        let names = state.range(&range).map(|(key, _)| String::from_utf8_lossy(&key[length..]).into_owned());
        names.filter(|name| !self.is_acknowledged(state, &format!("node/{name}"))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_trusts_both_then_only_the_new_one_and_never_goes_back() {
        let directory = tempfile::tempdir().unwrap();
        let authority = CertificateAuthority::load_or_create(directory.path()).unwrap();
        let old = authority.certificate_der();
        let follow = |rotation: &Rotation| {
            authority.replace(rotation.material(&authority), directory.path()).unwrap();
            CertificateAuthority::load_or_create(directory.path()).unwrap().trusted().to_vec()
        };
        let running = Rotation::new(&authority).unwrap();
        let both = follow(&running);
        assert_eq!((&both[1..], fingerprint(&authority)), (&[old][..], running.next.clone()));
        assert_eq!(follow(&running), both);
        let copy: Rotation = serde_json::from_slice(&serde_json::to_vec(&running).unwrap()).unwrap();
        assert_eq!(follow(&copy.finished()), both[..1]);
        assert_eq!(follow(&running), both[..1]);
    }
}
