//! Readers of what release 57a38a05 has stored: objects, the cluster view and the keyspaces of a
//! standalone node. They run once, when a node converts its data directory.

mod extensions;
mod object;
mod view;

pub use extensions::{strip_ancestors, strip_touches};
pub use object::convert_object;
pub use view::{decode_standalone_keyspaces, decode_view, encode_view};

/// Says which release wrote data of another format version, and what to do. Follows "has".
pub fn describe_version(found: u32, supported: u32) -> String {
    let advice = match found < supported {
        true => {
            "an older release wrote it: start coronetd on its data directory to convert it (see \
             docs/UPGRADING.md)"
        }
        false => "a newer release wrote it: upgrade coronetd",
    };
    format!("format version {found}, this release reads version {supported}; {advice}")
}

/// Like [`describe_version`], for a context, cursor or feed position that a client has sent.
pub fn describe_token_version(found: u8, supported: u8) -> String {
    let advice = match found < supported {
        true => "an older build issued it: request a new one",
        false => "a newer release issued it: send it to an upgraded node, or request a new one",
    };
    format!("format version {found}, this release reads version {supported}; {advice}")
}
