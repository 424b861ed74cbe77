//! `coronet doctor`: runs all start-up checks of the server, which decide the exit code; then
//! warns of settings of the machine, and on request measures the disk. It changes nothing.

mod disk;
mod rates;
mod tuning;

pub use {disk::DiskSpeed, rates::estimate_rates, tuning::Inspection};

use std::fmt::{Display, Write as _};
use std::io::{self, Read, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anstream::eprintln;
use coronet_net::TLS_ALERT;
use coronet_net::codec::Request;
use coronet_net::{Op, ParseOutcome, ReplyFrame, RequestHeader};
use coronet_server::config::{Config, DataCores};
use coronet_server::daemon::{derive_requirements, fit_config, read_environment};
use coronet_server::machine::cgroups::read_cpu_quota;
use coronet_server::machine::{Device, Machine};
use coronet_server::rt::executor::available_cpus;
use coronet_server::rt::preflight::{
    Finding, StartError, check_all, create_temporary_dir, read_open_files_limit,
};
use coronet_text::format_bytes;

use super::options::DoctorArgs;
use crate::common::exit::{CliError, Exit};
use tuning::Remark;

/// Longest wait for each step of a PING.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_REPLY_BYTES: u32 = 4096;

/// Returns the exit code of the first failed check, as `coronetd` would (70 to 79).
pub fn run(args: &DoctorArgs) -> Result<ExitCode, CliError> {
    // The default is on the file system that `coronetd dev` would use.
    let temporary = create_temporary_dir()
        .map_err(|e| CliError::local("cannot create a temporary directory", &e))?;
    let mut config = build_config(args)?;
    let missing_dir = config.data_dir.as_deref().and_then(find_missing_dir);
    let data_dir = config.data_dir.get_or_insert_with(|| temporary.path().to_owned()).clone();
    let advice = fit_config(&mut config).map_err(CliError::usage)?;
    let mut findings = check_all(&derive_requirements(&config, data_dir.clone()));
    // Ctrl-C during the measurement would leave it behind.
    drop(temporary);
    accept_running_node(&mut findings, config.clients);
    if args.config.is_some() {
        findings.extend(describe_layout("layout", &config, advice));
    } else {
        let data_cores = if args.cores.is_none() { DataCores::All } else { config.data_cores };
        config = add_default_layouts(&mut findings, &data_dir, &data_cores)?;
    }
    let available_cpus = &available_cpus();
    let mut core_cpus = config.data_cores.choose_cpus(available_cpus, &config.control_cores);
    core_cpus.extend(config.control_cores.own_cpus());
    if let Some(Finding { result: Ok(text), .. }) =
        findings.iter_mut().find(|it| it.name == "cores")
    {
        *text = format!("{} of {}", core_cpus.len(), available_cpus.len());
    }
    let failure = find_first_failure(&findings);
    if let Some(code) = failure {
        super::EXIT_ON_CLOSED_OUTPUT.get_or_init(|| code);
    }
    let root = Path::new("/");
    let machine = &Machine::read(root, Some(&data_dir));
    let mut remarks =
        Inspection { root, machine, available_cpus, core_cpus: &core_cpus }.check_all();
    remarks.extend(missing_dir);
    remarks.extend(find_file_shortfall(&config).filter(|_| failure.is_none()));
    super::print((format_findings(&findings) + &format_findings(&remarks)).as_bytes())?;
    match args.measure_disk.map(Duration::from_secs_f64) {
        Some(_) if failure.is_some() => {
            eprintln!("coronet: the disk is not measured: fix what has failed first")
        }
        Some(time) => print_rates(machine, &data_dir, &core_cpus, time)?,
        None => {}
    }
    Ok(failure.map_or(ExitCode::from(Exit::Ok), ExitCode::from))
}

fn print_rates(
    machine: &Machine,
    data_dir: &Path,
    cpus: &[usize],
    time: Duration,
) -> Result<(), CliError> {
    let dir = data_dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
    let fail = |e| CliError::local(format!("cannot measure the disk of {}", dir.display()), &e);
    let bytes = disk::choose_file_bytes(dir).map_err(fail)?;
    eprintln!(
        "coronet: measuring for {time:?} in a temporary file of {} in {}",
        format_bytes(bytes),
        dir.display()
    );
    let speed = disk::measure_disk(dir, bytes, time, cpus).map_err(fail)?;
    let mbits = machine.cards.first().and_then(Device::read_mbits);
    let usable = read_cpu_quota(Path::new("/")).unwrap_or(f64::MAX).min(cpus.len() as f64);
    let rates = estimate_rates(&speed, usable, mbits).map_err(|e| fail(e.into()))?;
    let heading = "estimated peak per node of a cluster, for values of 1 KiB, N = 3, R = W = 2:";
    let speed = format_findings(&rates::describe_speed(&speed));
    super::print(format!("{speed}\n{heading}\n{}", format_findings(&rates)).as_bytes())
}

/// Its volume may not be mounted.
fn find_missing_dir(dir: &Path) -> Option<Remark> {
    let found =
        format!("{} does not exist: the checks concern the disk of its parent", dir.display());
    let fix = "# check the path, and mount its volume; a node creates the directory";
    (!dir.exists()).then(|| Remark::warn("data directory", found, fix))
}

/// The checks may have been for one core only.
fn find_file_shortfall(config: &Config) -> Option<Remark> {
    let need = derive_requirements(config, Default::default()).open_files;
    let found = format!("a node with all of its cores needs {need}, and would not start");
    (read_open_files_limit() < need)
        .then(|| Remark::warn("open files", found, format!("ulimit -n {need}")))
}

fn build_config(args: &DoctorArgs) -> Result<Config, CliError> {
    if let Some(file) = &args.config {
        let loaded = Config::load(Some(file), read_environment(), []);
        return loaded.map_err(|error| CliError::new(Exit::Usage, error.to_string()));
    }
    let data_cores = DataCores::Count(args.cores.unwrap_or(1));
    Ok(Config {
        data_dir: args.data_dir.clone(),
        // A temporary directory stands for that of `coronetd dev`.
        allows_volatile_disk: args.data_dir.is_none()
            || Config::load(None, read_environment(), []).is_ok_and(|it| it.allows_volatile_disk),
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

/// Without a settings file, the node may become either. Returns the standalone one.
fn add_default_layouts(
    findings: &mut Vec<Finding>,
    data_dir: &Path,
    data_cores: &DataCores,
) -> Result<Config, CliError> {
    let mut add_layout = |name, defaults| {
        let mut config = Config {
            data_dir: Some(data_dir.to_owned()),
            data_cores: data_cores.clone(),
            ..defaults
        };
        let advice = fit_config(&mut config).map_err(CliError::usage)?;
        findings.extend(describe_layout(name, &config, advice));
        Ok::<_, CliError>(config)
    };
    let standalone = add_layout("as standalone", Config::default())?;
    add_layout("in a cluster", Config::for_cluster_node())?;
    Ok(standalone)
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

fn format_findings(findings: &[impl Display]) -> String {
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
