//! Compares the imports of components with the interfaces that nodes offer.
//!
//! Nodes of one version offer the same set, so each image is compared with each distinct set, not each pod with each
//! node. A pod carries only the sets that are insufficient, usually none.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use isopod_spec::component::{is_among, is_offered, listed};

use crate::requirements::{Candidate, PodRequirements, Shortfall};

/// The number of nodes with each set of interfaces, keyed by its published text.
pub(super) type Offers = BTreeMap<Arc<str>, usize>;

/// Adds to each pod's requirements the interface sets that are insufficient for it.
pub(super) fn compare(pods: &mut [Candidate], offers: &Offers, imports_of: impl Fn(&str) -> Vec<String>) {
    let mut known: HashMap<String, Vec<Shortfall>> = HashMap::new();
    for pod in pods {
        let mut shortfalls = Vec::new();
        for image in &pod.requirements.images {
            if !known.contains_key(image) {
                known.insert(image.clone(), shortfalls_of(image, &imports_of(image), offers));
            }
            shortfalls.extend_from_slice(&known[image]);
        }
        if shortfalls != pod.requirements.shortfalls {
            pod.requirements =
                Arc::new(PodRequirements { shortfalls, ..PodRequirements::clone(&pod.requirements) });
        }
    }
}

fn shortfalls_of(image: &str, imports: &[String], offers: &Offers) -> Vec<Shortfall> {
    // An import that no node has, or would have after an upgrade, traps when it is called: there is no node to wait for.
    let exists = |import: &&String| is_offered(import) || offers.keys().any(|offer| is_among(import, offer));
    let imports: Vec<&String> = imports.iter().filter(exists).collect();
    let short = offers.keys().filter_map(|offer| {
        let missing: Vec<_> = imports.iter().filter(|import| !is_among(import, offer)).collect();
        let words = || format!("{}, which image {image:?} imports", listed(missing.iter())).into();
        (!missing.is_empty()).then(|| Shortfall { offer: offer.clone(), words: words() })
    });
    short.collect()
}
