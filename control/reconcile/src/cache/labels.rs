//! An index from selectors to pods and from pods to selectors, which avoids scanning a namespace.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use imbl::OrdSet;
use isopod_spec::helpers::StringMap;

use super::ObjectKey;

/// The hash of a namespace, a label and its value.
type Term = u64;

/// An index of objects by their labels or by their selectors. It returns candidates, which the caller must check. Cheap
/// to clone.
#[derive(Debug, Clone, Default)]
pub struct LabelIndex(OrdSet<(Term, ObjectKey)>);

impl LabelIndex {
    /// Indexes an object under each of its labels, for [`Self::having`].
    pub fn set_labels(&mut self, key: &ObjectKey, old: Option<&StringMap>, new: Option<&StringMap>) {
        if old != new {
            self.remove(key, old);
            self.0.extend(pairs(new).map(|label| (term(key.namespace(), label), key.clone())));
        }
    }

    /// The objects that may have all of these labels, in key order; `None` if no labels are given.
    pub fn having<'l>(
        &self,
        namespace: &str,
        labels: impl Iterator<Item = (&'l str, &'l str)>,
    ) -> Option<Vec<&ObjectKey>> {
        Some(self.under(self.rarest(namespace, labels)?).filter(|key| key.namespace() == namespace).collect())
    }

    /// Indexes an object under one label of its selector, for [`Self::selecting`]: the one with the fewest entries so
    /// far, since a label such as `tier=web` may be in all selectors. An empty selector selects nothing.
    pub fn set_selector(&mut self, key: &ObjectKey, old: Option<&StringMap>, new: Option<&StringMap>) {
        if old != new {
            self.remove(key, old);
            if let Some(term) = self.rarest(key.namespace(), pairs(new)) {
                self.0.insert((term, key.clone()));
            }
        }
    }

    /// The objects that may select an object with these labels.
    pub fn selecting(&self, namespace: &str, labels: Option<&StringMap>) -> Vec<&ObjectKey> {
        let filed = pairs(labels).flat_map(|label| self.under(term(namespace, label)));
        filed.filter(|key| key.namespace() == namespace).collect()
    }

    fn remove(&mut self, key: &ObjectKey, labels: Option<&StringMap>) {
        for label in pairs(labels) {
            self.0.remove(&(term(key.namespace(), label), key.clone()));
        }
    }

    fn under(&self, term: Term) -> impl Iterator<Item = &ObjectKey> {
        let from = self.0.range((term, ObjectKey::new("", ""))..);
        from.take_while(move |(filed, _)| *filed == term).map(|(_, key)| key)
    }

    /// The label with the fewest entries. Walks the lists in lockstep, so the cost depends on the shortest.
    fn rarest<'l>(&self, namespace: &str, labels: impl Iterator<Item = (&'l str, &'l str)>) -> Option<Term> {
        let terms: Vec<_> = labels.map(|label| term(namespace, label)).collect();
        if terms.len() < 2 {
            return terms.first().copied();
        }
        let mut lists: Vec<_> = terms.iter().map(|term| self.under(*term)).collect();
        (0..terms.len()).cycle().find(|at| lists[*at].next().is_none()).map(|at| terms[at])
    }
}

/// Each label with its value.
pub(super) fn pairs(labels: Option<&StringMap>) -> impl Iterator<Item = (&str, &str)> {
    labels.into_iter().flatten().map(|(name, value)| (name.as_str(), value.as_str()))
}

fn term(namespace: &str, label: (&str, &str)) -> Term {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((namespace, label))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn app(number: usize) -> (ObjectKey, StringMap) {
        let labels = [("all".into(), "same".into()), ("app".into(), number.to_string())];
        (ObjectKey::new("shop", &number.to_string()), labels.into())
    }

    fn filled() -> (LabelIndex, LabelIndex) {
        let (mut pods, mut services) = (LabelIndex::default(), LabelIndex::default());
        for (key, labels) in (0..100).map(app) {
            pods.set_labels(&key, None, Some(&labels));
            services.set_selector(&key, None, Some(&labels));
        }
        (pods, services)
    }

    #[test]
    fn a_label_that_all_have_brings_no_crowd() {
        let (pods, services) = filled();
        for (key, labels) in (0..100).map(app) {
            assert_eq!(pods.having("shop", pairs(Some(&labels))), Some(vec![&key]));
            let found = services.selecting("shop", Some(&labels));
            assert!(found.contains(&&key) && found.len() <= 2, "{found:?}");
            assert_eq!(pods.having("other", pairs(Some(&labels))), Some(vec![]));
            assert!(services.selecting("other", Some(&labels)).is_empty());
        }
        assert_eq!(pods.having("shop", pairs(None)), None);
    }

    #[test]
    fn changes_are_followed_and_leave_nothing() {
        let (mut pods, mut services) = filled();
        let (_, new) = app(1000);
        for (key, old) in (0..100).map(app) {
            pods.set_labels(&key, Some(&old), Some(&new));
            services.set_selector(&key, Some(&old), Some(&new));
            assert_eq!(pods.having("shop", pairs(Some(&new))), Some(vec![&key]));
            assert!(services.selecting("shop", Some(&new)).contains(&&key));
            pods.set_labels(&key, Some(&new), None);
            services.set_selector(&key, Some(&new), None);
        }
        assert!(pods.0.is_empty() && services.0.is_empty());
    }
}
