pub mod chunks;
pub mod limits;
pub mod trim;
