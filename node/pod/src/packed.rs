//! Keeps rarely used API objects in memory as compressed JSON.
//!
//! A typed pod with one container takes about 15 KB, mostly for absent fields, and its JSON 2 to 3 KB. With a similar
//! object as the dictionary, such as another pod of the Deployment, it takes a few hundred bytes.

use std::any::TypeId;
use std::collections::HashMap;
use std::marker::PhantomData;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use isopod_spec::decode::from_json;
use lz4_flex::block::{compress_prepend_size_with_dict, decompress_size_prepended_with_dict};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The minimum compression ratio. A value that compresses worse becomes the next dictionary.
const MIN_RATIO: usize = 3;

/// The JSON of a value, used as the compression dictionary for others of its type.
type Model = Arc<[u8]>;

/// The newest dictionary of each type. Older ones live as long as packed values refer to them.
static MODELS: LazyLock<Mutex<HashMap<TypeId, Model>>> = LazyLock::new(Mutex::default);

/// A compressed value of the type `T`.
pub struct Packed<T> {
    /// LZ4, prefixed with the uncompressed length.
    bytes: Box<[u8]>,
    model: Model,
    of: PhantomData<fn() -> T>,
}

impl<T: Serialize + DeserializeOwned + 'static> Packed<T> {
    /// Packs the value.
    pub fn new(value: &T) -> Self {
        let json = serde_json::to_vec(value).expect("values of the API's types are JSON");
        let known = models().get(&TypeId::of::<T>()).cloned();
        let packed = known.map(|model| (compress_prepend_size_with_dict(&json, &model), model));
        let (bytes, model) =
            packed.filter(|(bytes, _)| bytes.len() * MIN_RATIO <= json.len()).unwrap_or_else(|| {
                let model = Model::from(json.as_slice());
                models().insert(TypeId::of::<T>(), model.clone());
                (compress_prepend_size_with_dict(&json, &model), model)
            });
        Self { bytes: bytes.into(), model, of: PhantomData }
    }

    /// Decompresses the value. Takes some microseconds.
    pub fn open(&self) -> T {
        let json = decompress_size_prepended_with_dict(&self.bytes, &self.model);
        from_json(&json.expect("it was packed beside this model"))
            .expect("it was packed from a value of the same type")
    }
}

fn models() -> std::sync::MutexGuard<'static, HashMap<TypeId, Model>> {
    MODELS.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;

    fn pod(name: &str, image: &str) -> Pod {
        let pod = json!({"metadata": {"name": name, "labels": {"a": "\"ü\""}, "creationTimestamp": "2026-01-01T00:00:00Z"},
                         "spec": {"containers": [{"name": "c", "image": image, "resources": {"limits": {"memory": "1Gi"}},
                                                  "livenessProbe": {"httpGet": {"port": "web"}}}]}});
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn what_is_opened_is_what_was_packed() {
        let long = "x".repeat(100_000);
        let pods = [pod("a", "i"), pod("b", "i"), pod("c", &long), pod("d", "i"), Pod::default()];
        let packed: Vec<_> = pods.iter().map(Packed::new).collect();
        for (packed, pod) in packed.iter().zip(&pods) {
            assert_eq!(packed.open(), *pod);
        }
    }

    #[test]
    fn those_that_are_alike_take_little() {
        let packed = [pod("a", "i"), pod("b", "i")].map(|pod| Packed::new(&pod));
        assert!(packed[1].bytes.len() < 100, "{}", packed[1].bytes.len());
    }
}
