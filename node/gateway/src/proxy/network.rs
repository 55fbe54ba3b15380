//! Ranges of IP addresses.

use std::net::IpAddr;
use std::str::FromStr;

/// A range of addresses in CIDR notation, like `10.0.0.0/8` or `fd00::/8`, or a single address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Network {
    address: IpAddr,
    prefix_bits: u32,
}

impl Network {
    /// Whether `address` is in this range. An IPv4-mapped IPv6 address is compared as its IPv4 address.
    pub(crate) fn contains(self, address: IpAddr) -> bool {
        let shared_bits = |address| match (self.address, address) {
            (IpAddr::V4(own), IpAddr::V4(it)) => {
                Some((own.to_bits() ^ it.to_bits()).leading_zeros())
            }
            (IpAddr::V6(own), IpAddr::V6(it)) => {
                Some((own.to_bits() ^ it.to_bits()).leading_zeros())
            }
            _ => None,
        };
        shared_bits(address).or(shared_bits(address.to_canonical())) >= Some(self.prefix_bits)
    }
}

impl FromStr for Network {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rule = "each must be an IP address or a network, like 10.0.0.0/8";
        let (address, bits) = text.split_once('/').map_or((text, None), |it| (it.0, Some(it.1)));
        let address: IpAddr = address.parse().map_err(|_| rule)?;
        let bits_max = if address.is_ipv4() { 32 } else { 128 };
        let bits = bits.map_or(Some(bits_max), |bits| bits.parse().ok());
        Ok(Self { address, prefix_bits: bits.filter(|bits| *bits <= bits_max).ok_or(rule)? })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::Network;

    #[test]
    fn a_network_has_the_addresses_with_its_prefix() {
        for (network, inside, outside) in [
            ("10.0.0.0/9", "10.127.255.255", "10.128.0.0"),
            ("10.0.0.1", "::ffff:10.0.0.1", "10.0.0.0"),
            ("0.0.0.0/0", "255.0.0.1", "::1"),
            ("fd00::/8", "fdff::1", "fc00::1"),
        ] {
            let network: Network = network.parse().unwrap();
            assert!(network.contains(inside.parse().unwrap()), "{inside}");
            assert!(!network.contains(outside.parse().unwrap()), "{outside}");
        }
        for wrong in ["", "proxy", "10.0.0.0/", "10.0.0.0/33", "::/129", "10.0.0.1:80"] {
            assert!(wrong.parse::<Network>().is_err(), "{wrong}");
        }
    }
}
