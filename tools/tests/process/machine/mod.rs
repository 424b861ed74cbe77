//! How a node and `coronet doctor` fit themselves to a machine.

mod doctor;
mod layout;
mod trees;
