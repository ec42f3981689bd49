//! What nodes tell commands. Many field names are part of `--json` output, and several types also travel
//! between nodes, where the order of their fields is part of the wire format.

pub mod browse;
pub mod checkpoint;
pub mod damage;
pub mod departure;
pub mod hot;
pub mod sample;
pub mod shutdown;
pub mod status;
