//! `coronet doctor`: runs all start-up checks of the server.

use std::fmt::Write as _;
use std::io::{self, Read, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::process::ExitCode;
use std::time::Duration;

use coronet_net::client::tls::TLS_ALERT;
use coronet_net::codec::Request;
use coronet_net::{Op, ParseOutcome, ReplyFrame, RequestHeader};
use coronet_server::config::{Config, DataCores};
use coronet_server::daemon::{derive_requirements, fit_config, read_environment};
use coronet_server::rt::executor::available_cpus;
use coronet_server::rt::preflight::{Finding, StartError, check_all, create_temporary_dir};

use super::options::DoctorArgs;
use crate::common::exit::{CliError, Exit};

/// Longest wait for each step of a PING.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_REPLY_BYTES: u32 = 4096;

/// Returns the exit code of the first failed check, as `coronetd` would (70 to 79).
pub fn run(args: &DoctorArgs) -> Result<ExitCode, CliError> {
    // The default is on the file system that `coronetd dev` would use.
    let temporary = create_temporary_dir()
        .map_err(|e| CliError::local("cannot create a temporary directory", &e))?;
    let mut config = build_config(args)?;
    let advice = fit_config(&mut config).map_err(CliError::usage)?;
    let data_dir = config.data_dir.clone().unwrap_or_else(|| temporary.path().to_owned());
    let mut findings = check_all(&derive_requirements(&config, data_dir));
    accept_running_node(&mut findings, config.clients);
    match args.config {
        Some(_) => findings.extend(describe_layout("layout", &config, advice)),
        None => findings.extend(describe_default_layouts(args)?),
    }
    super::print(format_findings(&findings).as_bytes())?;
    Ok(find_first_failure(&findings).map_or(ExitCode::from(Exit::Ok), ExitCode::from))
}

fn build_config(args: &DoctorArgs) -> Result<Config, CliError> {
    if let Some(file) = &args.config {
        let loaded = Config::load(Some(file), read_environment(), []);
        return loaded.map_err(|error| CliError::new(Exit::Usage, error.to_string()));
    }
    let data_cores = DataCores::Count(args.cores);
    Ok(Config {
        data_dir: args.data_dir.clone(),
        clients: args.listen,
        data_cores,
        ..Config::default()
    })
}

fn describe_layout(name: &'static str, fitted: &Config, advice: Vec<String>) -> Vec<Finding> {
    let layout = Finding { name, result: Ok(fitted.describe_cores(&available_cpus())) };
    let advice = advice.into_iter().map(|text| Finding { name: "advice", result: Ok(text) });
    std::iter::once(layout).chain(advice).collect()
}

/// Without a settings file, the node may become either.
fn describe_default_layouts(args: &DoctorArgs) -> Result<Vec<Finding>, CliError> {
    let mut findings = Vec::new();
    for (name, defaults) in
        [("as standalone", Config::default()), ("in a cluster", Config::for_cluster_node())]
    {
        let mut config = Config { data_dir: args.data_dir.clone(), ..defaults };
        let advice = fit_config(&mut config).map_err(CliError::usage)?;
        findings.extend(describe_layout(name, &config, advice));
    }
    Ok(findings)
}

/// Accepts ports in use if a Coronet node already serves on `clients`.
fn accept_running_node(findings: &mut [Finding], clients: SocketAddr) {
    for finding in findings {
        if let Err(StartError::Port { cause, .. }) = &finding.result
            && cause.kind() == io::ErrorKind::AddrInUse
            && is_coronet_node(clients).unwrap_or(false)
        {
            finding.result = Ok(format!("in use; a Coronet node already serves on {clients}"));
        }
    }
}

/// Whether a Coronet node replies at `address`. A refusal for lack of TLS or a login counts as a
/// reply.
fn is_coronet_node(address: SocketAddr) -> io::Result<bool> {
    let mut stream = TcpStream::connect_timeout(&address, PING_TIMEOUT)?;
    stream.set_read_timeout(Some(PING_TIMEOUT))?;
    stream.set_write_timeout(Some(PING_TIMEOUT))?;
    let mut request = Vec::new();
    Request::Ping(b"doctor").encode(&RequestHeader::new(Op::Ping, 1), None, &mut request);
    stream.write_all(&request)?;
    stream.shutdown(Shutdown::Write)?;
    let mut reply = Vec::new();
    stream.take(MAX_REPLY_BYTES.into()).read_to_end(&mut reply)?;
    let parsed = ReplyFrame::parse(&reply, MAX_REPLY_BYTES);
    Ok(reply.starts_with(&TLS_ALERT) || matches!(parsed, Ok(ParseOutcome::Frame { .. })))
}

fn format_findings(findings: &[Finding]) -> String {
    let mut table = String::new();
    for finding in findings {
        // Writing to a String cannot fail.
        let _ = writeln!(table, "{finding}");
    }
    table
}

fn find_first_failure(findings: &[Finding]) -> Option<u8> {
    findings.iter().find_map(|found| found.result.as_ref().err()).map(|error| error.exit_code())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_is_that_of_the_first_failure() {
        let fine = || Finding { name: "kernel", result: Ok("Linux".into()) };
        let bad = |outcome| Finding { name: "x", result: Err(outcome) };
        assert_eq!(find_first_failure(&[fine(), fine()]), None);
        let findings = [
            fine(),
            bad(StartError::Cores { configured: 9, have: 1 }),
            bad(StartError::Kernel { found: "4.4".into() }),
        ];
        assert_eq!(find_first_failure(&findings), Some(79));
        let text = format_findings(&findings);
        assert_eq!(text.lines().count(), 3);
        assert!(text.contains("fix:"), "{text}");
    }
}
