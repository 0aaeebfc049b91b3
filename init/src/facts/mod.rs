//! Facts about this machine: name, addresses, free space. Each call reads them again. Nothing
//! is cached or decided here, except which address to advertise.

mod addresses;
mod best_address;
mod host;

pub use addresses::{
    AddressKind, AddressesError, InterfaceAddress, addresses, is_container_interface, watch,
};
pub use best_address::{AddressScope, RouteSourceAddresses, best_address};
pub use host::{FactError, StorageCapacity, hostname, memory, space};
