//! Echo server or responder on the node's runtime: `rt_echo [PORT] [REQUEST] [REPLY] [BUSY]`. See
//! `perf/seam`.
//!
//! Echoes if REQUEST is missing or 0. With BUSY, a compaction task uses the idle time of the core
//! in steps of BUSY microseconds. Runs one core, on the first CPU that it may use.

#[path = "support/echo_handler.rs"]
mod echo_handler;
#[path = "support/responder.rs"]
mod responder;

use std::net::TcpListener;
use std::rc::Rc;
use std::time::{Duration, Instant};

use coronet_lsm::env::{Env, TaskClass};
use coronet_server::rt::{CoresConfig, ServeOptions, executor};
use echo_handler::EchoHandler;
use responder::{Responder, parse_argument};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let port = u16::try_from(parse_argument(1, 4792))?;
    let responder = Responder::new(parse_argument(2, 0), parse_argument(3, 1126));
    let busy = Duration::from_micros(parse_argument(4, 0) as u64);
    let mut listener = Some(TcpListener::bind(("127.0.0.1", port))?);
    let cores = executor::start_each(&CoresConfig::first(1), move |_| {
        let options = ServeOptions { client_listener: listener.take(), ..ServeOptions::default() };
        let handler = responder.clone();
        move |context| async move {
            if busy > Duration::ZERO {
                let env = context.env.clone();
                context.env.spawn(TaskClass::Compaction, async move {
                    loop {
                        let piece = Instant::now();
                        while piece.elapsed() < busy {
                            std::hint::spin_loop();
                        }
                        env.coop().await;
                    }
                });
            }
            context.env.serve(Rc::new(EchoHandler::new(handler)), options).await;
        }
    })?;
    for result in cores.join() {
        result?;
    }
    Ok(())
}
pub fn run_main() -> std::process::ExitCode { std::process::Termination::report(main()) }
