//! Parsing, allocation and the stored format of ranges.

use super::*;

fn range(text: &str) -> Ipv4Net {
    parse(text).unwrap()
}

/// Allocates until the range is full, and returns the number of nodes that fit.
fn fill(mut plan: AddressPlan, pods: PodRange) -> usize {
    let node = Owner::Node("n".into());
    let allocations = std::iter::from_fn(|| {
        let range = plan.allocate(pods, None).ok()?;
        plan.check_range(&node, range).unwrap();
        plan.add(node.clone(), range);
        Some(())
    });
    allocations.count()
}

#[test]
fn the_default_range_holds_256_nodes_of_10_000_pods() {
    let (plan, pods) = (AddressPlan::default(), PodRange::default());
    assert!(plan.allocate(pods, None).unwrap().hosts().count() > 10_000);
    assert_eq!(fill(plan, pods), 256);
}

#[test]
fn flags_set_the_number_of_nodes() {
    for (cidr, prefix, nodes) in [
        ("127.128.0.0/9", None, 512),
        ("10.0.0.0/8", None, 1024),
        ("10.42.0.0/16", None, 256),
        ("10.42.0.0/26", None, 1),
        ("127.64.0.0/10", Some(20), 1024),
    ] {
        assert_eq!(
            fill(AddressPlan::default(), PodRange::new(range(cidr), prefix).unwrap()),
            nodes,
            "{cidr}"
        );
    }
    for prefix in [15, 29, 255] {
        PodRange::new(range("10.42.0.0/16"), Some(prefix)).unwrap_err();
    }
}

#[test]
fn allocation_skips_services_machines_and_other_nodes() {
    let mut plan = AddressPlan::default();
    plan.add(Owner::Node("old".into()), range("127.42.0.0/16"));
    plan.add(Owner::Services, range("127.65.0.0/16"));
    plan.add(Owner::Node("small".into()), range("127.70.3.0/24"));
    plan.add_machine("a member", "127.64.0.9".parse().unwrap());
    assert_eq!(fill(plan, PodRange::default()), 256 - 4 - 1 - 1);
}

#[test]
fn a_node_keeps_its_range_and_that_of_a_deleted_node_is_reused_last() {
    let pods = PodRange::new(range("10.0.0.0/23"), None).unwrap();
    let [first, second, old] = ["10.0.0.0/24", "10.0.1.0/24", "127.42.48.0/20"].map(range);
    let mut plan = AddressPlan::default();
    plan.add(Owner::DeletedNode("gone".into()), first);
    assert_eq!(plan.allocate(pods, Some(old)), Ok(old));
    assert_eq!(plan.allocate(pods, None), Ok(second));
    plan.add(Owner::Node("n".into()), second);
    assert_eq!(plan.allocate(pods, Some(second)), Ok(first));
}

#[test]
fn unusable_ranges_are_explained() {
    for (text, expected) in [
        ("x", "such as"),
        ("fd00::/64", "IPv4"),
        ("127.42.0.0/30", "at least 16"),
        ("127.42.0.1/20", "write 127.42.0.0/20"),
        ("203.0.113.0/24", "private"),
        ("10.0.0.0/7", "private"),
    ] {
        let error = parse(text).unwrap_err().to_string();
        assert!(error.contains(text) && error.contains(expected), "{error}");
    }
}

#[test]
fn format_1_is_read_and_written_and_a_newer_one_refused() {
    let fixture = include_str!("pod-range-v1.json").trim();
    assert_eq!(PodRange::decode(fixture.as_bytes()), Ok(PodRange::default()));
    assert_eq!(PodRange::default().encode(), fixture.as_bytes());
    PodRange::decode(fixture.replace(":1,", ":2,").as_bytes()).unwrap_err();
}
