//! A Redis client that sends pipelines of GET and SET to one node.

use std::rc::Rc;

use coronet_front_end::FrontEndProtocol;
use coronet_sim::SimEnv;
use coronet_sim_cluster::NodeTransport;
use coronet_sim_cluster::cluster::requests::open_socket;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};

pub(super) enum RedisReply {
    Value,
    Absent,
    Stored,
    Error,
}

pub(super) struct RedisClient {
    stream: BufReader<DuplexStream>,
    pipeline: Vec<u8>,
}

impl RedisClient {
    pub fn connect(env: &SimEnv, node: &Rc<NodeTransport>) -> Option<Self> {
        let stream = BufReader::new(open_socket(env, Rc::clone(node), FrontEndProtocol::Resp)?);
        Some(RedisClient { stream, pipeline: Vec::new() })
    }

    pub fn queue_command(&mut self, words: &[&[u8]]) {
        self.pipeline.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            self.pipeline
                .extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }
    }

    /// `None` if the connection has ended.
    pub async fn send_pipeline(&mut self) -> Option<()> {
        self.stream.write_all(&std::mem::take(&mut self.pipeline)).await.ok()
    }

    /// `None` if the connection has ended.
    pub async fn read_reply(&mut self) -> Option<RedisReply> {
        let mut line = String::new();
        self.stream.read_line(&mut line).await.ok()?;
        Some(match line.trim_end().split_at_checked(1)? {
            ("+", _) => RedisReply::Stored,
            ("$", "-1") => RedisReply::Absent,
            ("$", len) => {
                self.stream.read_exact(&mut vec![0; len.parse::<usize>().ok()? + 2]).await.ok()?;
                RedisReply::Value
            }
            _ => RedisReply::Error,
        })
    }
}
