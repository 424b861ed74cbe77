//! A connection to a simulated node as a stream of bytes, for any protocol.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;

use coronet_lsm::env::{Env, TaskClass};
use coronet_server::node::ConnKind;
use coronet_sim::{Rng, SimEnv};
use futures_util::future::select;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;

use super::node_transport::{ClientEnd, NodeTransport};

const BUFFER_BYTES: usize = 64 << 10;

/// Passes on what the node sends, and `None` at the end.
struct Inbox(mpsc::UnboundedSender<Option<Vec<u8>>>);

// Sending fails only after the client has closed the connection.
impl ClientEnd for Inbox {
    fn on_bytes(&self, bytes: &[u8]) {
        let _ = self.0.send(Some(bytes.to_vec()));
    }

    fn on_disconnect(&self) {
        let _ = self.0.send(None);
    }
}

/// Breaks connections after a send, so that the node has the request and the client gets no reply.
#[derive(Default)]
pub(super) struct Breaks {
    pub per_million_sends: u32,
    pub count: Cell<u64>,
}

/// Returns `None` if the node is not up. `env` is the client's.
pub(super) fn connect(
    env: &SimEnv,
    node: Rc<NodeTransport>,
    kind: ConnKind,
    breaks: Rc<Breaks>,
) -> Option<DuplexStream> {
    let (sender, mut received) = mpsc::unbounded_channel();
    let inbox: Rc<dyn ClientEnd> = Rc::new(Inbox(sender));
    let conn = node.connect(Rc::downgrade(&inbox), kind)?;
    let (near, far) = tokio::io::duplex(BUFFER_BYTES);
    let (mut requests, mut replies) = tokio::io::split(far);
    let mut rng = Rng::new(env.random());
    env.spawn(TaskClass::Foreground, async move {
        let send = async {
            let mut buffer = [0; 4096];
            while let Ok(len @ 1..) = requests.read(&mut buffer).await {
                node.send_to_node(conn, buffer[..len].to_vec());
                if rng.chance(breaks.per_million_sends) {
                    breaks.count.update(|count| count + 1);
                    break;
                }
            }
        };
        let receive = async {
            while let Some(Some(bytes)) = received.recv().await {
                if replies.write_all(&bytes).await.is_err() {
                    break;
                }
            }
        };
        select(pin!(send), pin!(receive)).await;
        node.hang_up(conn);
        drop(inbox);
    });
    Some(near)
}
