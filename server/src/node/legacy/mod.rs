//! Serves the clients of release 57a38a05 (`docs/internals/PROTOCOL.md`, "Clients of release
//! 57a38a05").
//!
//! Such an *old client* sends today's requests, but cannot read today's reply to TOPOLOGY or the
//! expiry of a sibling. Its HELLO can equal that of a client of 4d45d51d byte for byte, so
//! [`ClientPolicy`] decides, once per connection. Requests carry the decision in their tag.
//!
//! Clients ignore counters that they do not know, so all of them get the old names, too.

mod clients;
mod counters;
mod topology;

pub(crate) use clients::ClientPolicy;
pub use counters::is_old_counter;
pub(super) use counters::write_counters;
pub(super) use topology::send_topology;
