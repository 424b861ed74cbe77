//! Readers of what release 57a38a05 has stored: objects, the cluster view and the keyspaces of a
//! standalone node. They run once, when a node converts its data directory.

mod object;
mod view;

pub use object::convert_object;
pub use view::{decode_standalone_keyspaces, decode_view, encode_view};
