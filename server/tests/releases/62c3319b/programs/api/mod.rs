macro_rules! api { ($item:item) => { const _: () = { $item }; }; }
fn any<T>() -> T { unreachable!() }
fn wait<F: Future>(_: F) -> F::Output { unreachable!() }
include!("ring.rs");
include!("lsm.rs");
include!("net.rs");
include!("server.rs");
include!("sim.rs");
include!("backup.rs");
include!("sim-cluster.rs");
include!("tools.rs");
