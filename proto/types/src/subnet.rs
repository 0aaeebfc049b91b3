//! IP networks.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::number::parse_digits;
use crate::text::quoted;

/// A network in CIDR notation (RFC 4632): address and prefix length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Subnet {
    address: IpAddr,
    bits: u8,
}

impl Subnet {
    /// Returns the network of this prefix length that contains `address`. `None` if the prefix is longer than
    /// the address.
    pub fn containing(address: IpAddr, bits: u8) -> Option<Self> {
        Some(Self { address: masked(address, bits)?, bits })
    }

    /// Returns whether the address is in this network. An IPv4 address never is in an IPv6 one.
    pub fn contains(&self, address: IpAddr) -> bool {
        masked(address, self.bits) == Some(self.address)
    }

    /// Returns true if every address of `other` is in this network.
    pub fn covers(&self, other: &Self) -> bool {
        self.bits <= other.bits && self.contains(other.address)
    }

    /// Returns true if an address is in both networks.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.covers(other) || other.covers(self)
    }

    pub const fn is_ipv6(&self) -> bool {
        self.address.is_ipv6()
    }

    /// Length of the prefix, in bits.
    pub const fn prefix_length(&self) -> u8 {
        self.bits
    }

    /// The address with this host number. 0 is the address of the network.
    pub fn host(&self, number: u8) -> IpAddr {
        match self.address {
            IpAddr::V4(v4) => IpAddr::V4((v4.to_bits() | u32::from(number)).into()),
            IpAddr::V6(v6) => IpAddr::V6((v6.to_bits() | u128::from(number)).into()),
        }
    }
}

/// The address with all but its first `bits` bits cleared; `None` if it is shorter than that.
fn masked(address: IpAddr, bits: u8) -> Option<IpAddr> {
    match address {
        IpAddr::V4(v4) => {
            let cut = 32u32.checked_sub(u32::from(bits))?;
            Some(IpAddr::V4((v4.to_bits() & u32::MAX.checked_shl(cut).unwrap_or(0)).into()))
        }
        IpAddr::V6(v6) => {
            let cut = 128u32.checked_sub(u32::from(bits))?;
            Some(IpAddr::V6((v6.to_bits() & u128::MAX.checked_shl(cut).unwrap_or(0)).into()))
        }
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.bits)
    }
}

impl FromStr for Subnet {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("{} is not a subnet such as 10.0.0.0/24", quoted(text));
        let (address, bits) = text.split_once('/').ok_or_else(wrong)?;
        let address: IpAddr = address.parse().map_err(|_| wrong())?;
        let bits = parse_digits(bits).ok_or_else(wrong)?;
        let network = masked(address, bits).ok_or_else(wrong)?;
        if network != address {
            return Err(format!(
                "{} has host bits set, did you mean {network}/{bits}?",
                quoted(text)
            ));
        }
        Ok(Self { address, bits })
    }
}

impl TryFrom<String> for Subnet {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Subnet> for String {
    fn from(subnet: Subnet) -> Self {
        subnet.to_string()
    }
}
