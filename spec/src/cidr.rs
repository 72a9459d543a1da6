//! Parses CIDR ranges such as `10.0.0.0/8` and `fd00::/64` by Kubernetes' rules.

use ipnet::IpNet;

/// Parses a range, keeping its host bits. Unlike `IpNet`'s own parser, this rejects leading zeros.
pub(crate) fn parse(text: &str) -> Option<IpNet> {
    let (address, bits) = text.split_once('/')?;
    let is_plain = bits == "0" || !bits.starts_with(['0', '+']);
    IpNet::new(address.parse().ok()?, bits.parse().ok().filter(|_| is_plain)?).ok()
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn ranges_hold_the_addresses_that_share_their_bits() {
        for (range, inside, outside) in [
            ("10.1.2.3/8", "10.255.0.1", "11.0.0.1"),
            ("10.0.0.1/32", "10.0.0.1", "10.0.0.2"),
            ("0.0.0.0/0", "255.1.1.1", "::1"),
            ("fd00::/64", "fd00::ffff", "fd00:0:0:1::"),
        ] {
            let range = parse(range).unwrap();
            assert!(range.contains(&inside.parse::<IpAddr>().unwrap()), "{inside} is in {range}");
            assert!(!range.contains(&outside.parse::<IpAddr>().unwrap()), "{outside} is not in {range}");
        }
        assert_eq!(parse("10.1.2.3/8").unwrap().trunc().to_string(), "10.0.0.0/8");
        for text in [
            "10.0.0.0",
            "10.0.0.0/33",
            "10.0.0.0/-1",
            "10.0.0.0/+8",
            "10.0.0.0/08",
            "010.0.0.0/8",
            "a/8",
            "::/129",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
