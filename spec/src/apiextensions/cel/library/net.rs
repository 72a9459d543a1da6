//! IP addresses and CIDR ranges. Parsing is strict: no zones, and no IPv4-mapped IPv6 addresses.

use std::net::IpAddr;

use cel::common::types::{CelBool, CelInt, CelString};
use cel::{DeclarationError, Env, ExecutionError, add_member_overload, add_overload};
use ipnet::IpNet;

use super::value::{Own, content, read};

content!(IpAddr, "net.IP");
content!(IpNet, "net.CIDR");

type Ip = Own<IpAddr>;
type Range = Own<IpNet>;

pub(super) fn add(env: &mut Env) -> Result<(), DeclarationError> {
    add_overload!(env, fn ip: (CelString) -> Result<Ip>)?;
    add_overload!(env, fn is_ip: (CelString) -> CelBool, name = "isIP")?;
    add_overload!(env, fn is_canonical: (CelString) -> Result<CelBool>, name = "ip.isCanonical")?;
    add_overload!(env, fn ip_string: (Ip) -> CelString, name = "string")?;
    add_member_overload!(env, fn family: (Ip) -> CelInt)?;
    add_member_overload!(env, fn is_unspecified: (Ip) -> CelBool)?;
    add_member_overload!(env, fn is_loopback: (Ip) -> CelBool)?;
    add_member_overload!(env, fn is_link_local_multicast: (Ip) -> CelBool)?;
    add_member_overload!(env, fn is_link_local_unicast: (Ip) -> CelBool)?;
    add_member_overload!(env, fn is_global_unicast: (Ip) -> CelBool)?;
    add_overload!(env, fn cidr: (CelString) -> Result<Range>)?;
    add_overload!(env, fn is_cidr: (CelString) -> CelBool, name = "isCIDR")?;
    add_overload!(env, fn cidr_string: (Range) -> CelString, name = "string")?;
    add_member_overload!(env, fn contains_ip: (Range, Ip) -> CelBool, name = "containsIP")?;
    add_member_overload!(env, fn contains_ip_text: (Range, CelString) -> Result<CelBool>, name = "containsIP")?;
    add_member_overload!(env, fn contains_cidr: (Range, Range) -> CelBool, name = "containsCIDR")?;
    add_member_overload!(env, fn contains_cidr_text: (Range, CelString) -> Result<CelBool>, name = "containsCIDR")?;
    add_member_overload!(env, fn address: (Range) -> Ip, name = "ip")?;
    add_member_overload!(env, fn masked: (Range) -> Range)?;
    add_member_overload!(env, fn prefix_length: (Range) -> CelInt)
}

fn parse_ip(text: &str) -> Option<IpAddr> {
    text.parse().ok().filter(|address| !is_mapped(*address))
}

fn is_mapped(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(own) if own.to_ipv4_mapped().is_some())
}

fn parse_cidr(text: &str) -> Option<IpNet> {
    crate::cidr::parse(text).filter(|range| !is_mapped(range.addr()))
}

fn ip(text: &CelString<'_>) -> Result<Ip, ExecutionError> {
    read("ip", text, parse_ip)
}

fn is_ip(text: &CelString<'_>) -> CelBool {
    parse_ip(text.inner()).is_some().into()
}

fn is_canonical(text: &CelString<'_>) -> Result<CelBool, ExecutionError> {
    Ok((ip(text)?.0.to_string() == text.inner()).into())
}

fn ip_string(this: &Ip) -> CelString<'static> {
    this.0.to_string().into()
}

fn family(this: &Ip) -> CelInt {
    CelInt::from(if this.0.is_ipv4() { 4 } else { 6 })
}

fn is_unspecified(this: &Ip) -> CelBool {
    this.0.is_unspecified().into()
}

fn is_loopback(this: &Ip) -> CelBool {
    this.0.is_loopback().into()
}

fn link_local_multicast(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(own) => own.octets()[..3] == [224, 0, 0],
        IpAddr::V6(own) => own.segments()[0] & 0xff0f == 0xff02,
    }
}

fn is_link_local_multicast(this: &Ip) -> CelBool {
    link_local_multicast(this.0).into()
}

fn link_local_unicast(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(own) => own.is_link_local(),
        IpAddr::V6(own) => own.is_unicast_link_local(),
    }
}

fn is_link_local_unicast(this: &Ip) -> CelBool {
    link_local_unicast(this.0).into()
}

/// As in Go, private addresses count as global unicast.
fn is_global_unicast(this: &Ip) -> CelBool {
    let address = this.0;
    let is_broadcast = matches!(address, IpAddr::V4(own) if own.is_broadcast());
    let is_special = address.is_unspecified() || address.is_loopback() || address.is_multicast();
    (!is_broadcast && !is_special && !link_local_unicast(address)).into()
}

fn cidr(text: &CelString<'_>) -> Result<Range, ExecutionError> {
    read("cidr", text, parse_cidr)
}

fn is_cidr(text: &CelString<'_>) -> CelBool {
    parse_cidr(text.inner()).is_some().into()
}

fn cidr_string(this: &Range) -> CelString<'static> {
    this.0.to_string().into()
}

fn contains_ip(this: &Range, address: &Ip) -> CelBool {
    this.0.contains(&address.0).into()
}

fn contains_ip_text(this: &Range, text: &CelString<'_>) -> Result<CelBool, ExecutionError> {
    Ok(contains_ip(this, &ip(text)?))
}

fn contains_cidr(this: &Range, other: &Range) -> CelBool {
    this.0.contains(&other.0).into()
}

fn contains_cidr_text(this: &Range, text: &CelString<'_>) -> Result<CelBool, ExecutionError> {
    Ok(contains_cidr(this, &cidr(text)?))
}

fn address(this: &Range) -> Ip {
    Own(this.0.addr())
}

fn masked(this: &Range) -> Range {
    Own(this.0.trunc())
}

fn prefix_length(this: &Range) -> CelInt {
    CelInt::from(i64::from(this.0.prefix_len()))
}
