//! Checks the arguments of a run, and turns them into its job and the plans of its measurements.

use std::time::Duration;

use super::args::{BenchArgs, RunArgs};
use super::coronet::RequestSettings;
use super::driver::Quorums;
use super::generator::Setup;
use super::keys::Distribution;
use super::phase::{Part, Plan};
use super::worker::{Job, Protocol};
use super::workload::{Mix, ValueKind, Workload};
use super::{cassandra, memcached};
use crate::common::exit::CliError;
use crate::common::login::Login;

/// A measurement that would exceed 3600 intervals gets longer ones.
const MAX_INTERVALS: f64 = 3600.0;
const NO_SCANS: &str = "only Coronet is measured with scans: use a workload without scans";

impl BenchArgs {
    /// Whether it sends requests to a keyspace of Coronet.
    pub fn has_keyspace(&self) -> bool {
        self.command.is_none() && matches!(self.run.select_target("", "").1, Protocol::Coronet(_))
    }
}

impl RunArgs {
    /// Only Coronet servers use `addr` and `keyspace`.
    pub fn build_job(&self, addr: &str, keyspace: &str) -> Result<Job, CliError> {
        let workload = self.resolve_workload()?;
        let (addr, protocol) = self.select_target(addr, keyspace);
        self.check_support(&protocol, &workload).map_err(CliError::usage)?;
        self.hosts.check_target(addr)?;
        let processes = u64::from(self.processes) * self.hosts.hosts.len().max(1) as u64;
        if u64::from(self.connections) < processes {
            return Err(CliError::usage(format!(
                "--connections is {}, but each process needs a connection: use at least {processes}",
                self.connections
            )));
        }
        let setup = Setup {
            part: Part { index: 0, count: processes },
            connections: self.connections as usize,
            depth: self.depth as usize,
            workload,
            prefix: self.prefix.clone(),
            seed: self.seed,
            checks_content: self.check,
            if_present: self.if_present,
            timeout: Duration::from_secs_f64(self.timeout),
        };
        Ok(Job { addr: addr.to_owned(), protocol, setup, cpu: None })
    }

    fn select_target<'a>(&'a self, addr: &'a str, keyspace: &str) -> (&'a str, Protocol) {
        if let Some(resp) = &self.resp {
            (resp, self.wait.map_or(Protocol::Resp, |replicas| Protocol::RespWait { replicas }))
        } else if let Some(memcached) = &self.memcached {
            (memcached, Protocol::Memcached)
        } else if let Some(etcd) = &self.etcd {
            (etcd, Protocol::Etcd)
        } else if let Some(cassandra) = &self.cassandra {
            (cassandra, Protocol::Cassandra)
        } else if let Some(raw) = &self.raw {
            let request_bytes = self.raw_request as usize;
            (raw, Protocol::Raw { request_bytes, reply_bytes: self.raw_reply as usize })
        } else {
            let settings = RequestSettings {
                durability: self.durability,
                is_strict: self.strict,
                deadline_us: self.deadline.unwrap_or(0),
                keyspace: keyspace.to_owned(),
            };
            (addr, Protocol::Coronet(settings))
        }
    }

    /// Refuses a run that the driver of `protocol` cannot perform.
    fn check_support(&self, protocol: &Protocol, workload: &Workload) -> Result<(), String> {
        let mix = &workload.mix;
        if self.if_present
            && !matches!(protocol, Protocol::Coronet(_) | Protocol::Etcd | Protocol::Cassandra)
        {
            let text = "--if-present works with Coronet's own protocol, --etcd and --cassandra: \
                        omit it for this server";
            return Err(text.into());
        }
        if self.if_present
            && (mix.insert + mix.delete + mix.extend + mix.conditional > 0
                || mix.update + mix.read_modify_write == 0)
        {
            let text = "--if-present needs writes of stored keys: use a workload with updates, and \
                        without inserts and deletes";
            return Err(text.into());
        }
        let is_plain = workload.lifetime.is_none()
            && mix.value_kind() == ValueKind::Bytes
            && mix.conditional == 0;
        if !is_plain && !matches!(protocol, Protocol::Coronet(_) | Protocol::Resp) {
            let text = "lifetimes, increments, fields and conditional writes of a workload need Coronet, \
                        or --resp without --wait: use another workload for this server";
            return Err(text.into());
        }
        let login = Login::current();
        let has_login = login.tls.is_some() || login.credentials.is_some();
        match protocol {
            Protocol::Coronet(_) | Protocol::Raw { .. } => Ok(()),
            _ if mix.scan > 0 => Err(NO_SCANS.into()),
            Protocol::Memcached | Protocol::Etcd if has_login => {
                Err("--memcached and --etcd support neither TLS nor users: omit --ca and --user"
                    .into())
            }
            Protocol::Cassandra if has_login => {
                Err("--cassandra supports neither TLS nor users: omit --ca and --user".into())
            }
            Protocol::Cassandra => cassandra::check_depth(self.depth),
            Protocol::Memcached => memcached::check_keys(&self.prefix, workload.key_size as usize),
            Protocol::Resp | Protocol::RespWait { .. } | Protocol::Etcd => Ok(()),
        }
    }

    fn resolve_workload(&self) -> Result<Workload, CliError> {
        let named =
            self.workload.as_deref().map(Workload::load).transpose().map_err(CliError::usage)?;
        let base = named.unwrap_or_default();
        let distribution = self.distribution.unwrap_or(base.distribution);
        let none = Mix::default();
        let mix = match self.read_percent.or(self.workload.is_none().then_some(base.mix.read)) {
            _ if self.raw.is_some() => Mix { read: 100, ..none },
            None if base.mix.value_kind() != ValueKind::Bytes => base.mix,
            _ if self.load_only => Mix { insert: 100, ..none },
            Some(read) if distribution == Distribution::Latest => {
                Mix { read, insert: 100 - read, ..none }
            }
            Some(read) => Mix { read, update: 100 - read, ..none },
            None => base.mix,
        };
        let workload = Workload {
            keys: self.keys.unwrap_or(base.keys),
            key_size: self.key_size.unwrap_or(base.key_size),
            value_size: self.value_size.unwrap_or(base.value_size),
            value_sizes: if self.value_size.is_some() {
                Default::default()
            } else {
                base.value_sizes
            },
            compressible: self.compressible.or(base.compressible),
            lifetime: self.lifetime.or(base.lifetime),
            zipf: self.zipf.unwrap_or(base.zipf),
            distribution,
            mix,
            ..base
        };
        workload.validate().map_err(CliError::usage)?;
        Ok(workload)
    }

    pub fn plan_fill(&self) -> Plan {
        Plan {
            is_fill: true,
            quorums: Quorums { r: self.r.0, w: self.w.0 },
            interval: Duration::from_secs_f64(self.interval.max(0.1)),
            ..Plan::default()
        }
    }

    pub(super) fn has_limit(&self) -> bool {
        self.seconds.is_some() || self.requests.is_some() || self.p99.is_some()
    }

    /// The measurements in order. The pairs of R and W take turns, so that drift affects all.
    pub fn plan_measurements(&self) -> Vec<Plan> {
        let fill = self.plan_fill();
        if self.load_only {
            return vec![fill];
        }
        let default_seconds = if self.p99.is_some() { 3.0 } else { 10.0 };
        let seconds = self.seconds.or(self.requests.is_none().then_some(default_seconds));
        let time = seconds.map(Duration::from_secs_f64);
        let plan = |&quorums| Plan {
            is_fill: false,
            only_overwrites: false,
            rate: self.rate,
            time,
            requests: self.requests,
            quorums,
            interval: fill.interval.max(time.unwrap_or_default().div_f64(MAX_INTERVALS)),
        };
        let pairs = if self.quorums.is_empty() { &[fill.quorums][..] } else { &self.quorums };
        pairs.repeat(self.rounds as usize).iter().map(plan).collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        run: RunArgs,
    }

    fn build_job(options: &str) -> Option<Job> {
        let command = Command::try_parse_from(format!("bench {options}").split(' ')).ok()?;
        command.run.build_job("node:1", "default").ok()
    }

    fn select_protocol(options: &str) -> Option<Protocol> {
        Some(build_job(options)?.protocol)
    }

    #[test]
    fn option_of_a_server_selects_its_protocol() {
        assert!(matches!(select_protocol("--etcd a:1,b:1"), Some(Protocol::Etcd)));
        let job = build_job("--cassandra a:1,b:1").unwrap();
        assert!(matches!(job.protocol, Protocol::Cassandra) && job.addr == "a:1,b:1");
        assert!(matches!(select_protocol("--memcached a:1"), Some(Protocol::Memcached)));
        assert!(matches!(select_protocol("--resp a:1"), Some(Protocol::Resp)));
        let waiting = select_protocol("--resp a:1 --wait 2");
        assert!(matches!(waiting, Some(Protocol::RespWait { replicas: 2 })));
    }

    #[test]
    fn servers_with_conditional_writes_accept_if_present() {
        for server in ["--strict", "--etcd a:1", "--cassandra a:1"] {
            assert!(build_job(&format!("{server} --if-present")).unwrap().setup.if_present);
        }
    }

    #[test]
    fn option_without_meaning_for_the_server_is_refused() {
        for options in [
            "--wait 1",
            "--settle-limit 5m",
            "--steady --load-only",
            "--resp a:1 --wait 0",
            "--resp a:1 --raw b:1",
            "--resp a:1 --quorums 1/1",
            "--resp a:1 --workload e",
            "--resp a:1 --if-present",
            "--resp a:1 --wait 1 --if-present",
            "--raw a:1 --if-present",
            "--memcached a:1 --if-present",
            "--cassandra a:1 --if-present --workload d",
            "--cassandra a:1 --wait 1",
            "--cassandra a:1 --etcd b:1",
            "--cassandra a:1 --r 1",
            "--cassandra a:1 --durability durable",
            "--cassandra a:1 --quorums 1/1",
            "--cassandra a:1 --workload e",
            "--cassandra a:1 --depth 32769",
            "--etcd a:1 --wait 1",
            "--etcd a:1 --lifetime 1m",
            "--resp a:1 --wait 1 --workload carts",
            "--etcd a:1 --memcached b:1",
            "--etcd a:1 --w 2",
            "--etcd a:1 --deadline 1s",
            "--etcd a:1 --workload e",
            "--memcached a:1 --durability durable",
            "--memcached a:1 --key-size 251",
            "--memcached a:1 --workload e",
        ] {
            assert!(select_protocol(options).is_none(), "{options}");
        }
    }
}
