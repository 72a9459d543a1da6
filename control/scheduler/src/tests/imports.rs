//! Tests that components are placed on nodes that provide their imports.

use std::cell::Cell;

use isopod_spec::component::OFFERED;

use super::*;
use crate::imports::compare;

const OLD: &str = "wasi:http/types@0.2.12";
const NEW: &str = "wasi:http/types@0.2.12,wasi:http/types@0.3.0";

fn offering(name: &str, offer: &str) -> Node {
    let mut node = node(name, "4", "4Gi", "110");
    node.metadata.annotations = Some(string_map(&[(OFFERED, offer)]));
    node
}

fn running(name: &str, image: &str) -> Candidate {
    candidate(with(pod(name, &[]), |spec| spec.containers[0].image = Some(image.into())))
}

fn imports_of(image: &str) -> Vec<String> {
    match image {
        "old:v1" => vec!["wasi:http/types@0.2.3".to_owned()],
        "new:v1" => vec!["wasi:http/types@0.2.3".to_owned(), "wasi:http/types@0.3.0".to_owned()],
        "foreign:v1" => vec!["elsewhere:things/store@1.2.0".to_owned()],
        _ => Vec::new(),
    }
}

fn place(cache: &mut SchedulerCache, name: &str, image: &str) -> String {
    let mut pods = [running(name, image)];
    compare(&mut pods, cache.offers(), imports_of);
    decide_about(cache, &pods).remove(0)
}

#[test]
fn a_component_waits_for_a_node_that_offers_its_imports() {
    let mut cache = cache(&[offering("n1", OLD)], &[]);
    assert_eq!(place(&mut cache, "a", "old:v1"), "n1");
    assert_eq!(place(&mut cache, "b", "unknown:v1"), "n1");
    assert_eq!(place(&mut cache, "f", "foreign:v1"), "n1", "no node is better");
    expect![[r#"0/1 nodes are available: 1 node(s) didn't offer wasi:http/types@0.3.0, which image "new:v1" imports. preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling."#]].assert_eq(&place(&mut cache, "c", "new:v1"));
    let upgraded = offering("n1", NEW);
    assert!(cache.observe_node(&created(&upgraded.metadata, &upgraded)), "that helps those who wait");
    assert_eq!(cache.offers().len(), 1);
    assert_eq!(place(&mut cache, "c", "new:v1"), "n1");
}

#[test]
fn a_component_goes_to_a_node_that_offers_its_imports_or_reports_none() {
    for able in [offering("n2", NEW), node("n2", "4", "4Gi", "110")] {
        let mut cache = cache(&[offering("n1", OLD), able, offering("n3", OLD)], &[]);
        for name in ["a", "b", "c"] {
            assert_eq!(place(&mut cache, name, "new:v1"), "n2");
        }
    }
}

#[test]
fn nodes_that_offer_the_same_cost_one_comparison_for_an_image() {
    let nodes: Vec<_> = (0..100).map(|number| offering(&format!("n{number}"), NEW)).collect();
    let cache = cache(&nodes, &[]);
    let mut pods: Vec<_> = (0..100).map(|number| running(&format!("p{number}"), "new:v1")).collect();
    let asked = Cell::new(0);
    compare(&mut pods, cache.offers(), |image| {
        asked.set(asked.get() + 1);
        imports_of(image)
    });
    assert_eq!((cache.offers().len(), asked.get()), (1, 1));
    assert!(pods.iter().all(|pod| pod.requirements.shortfalls.is_empty()));
}
