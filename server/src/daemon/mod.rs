//! `coronetd`: runs a node as a process.
//!
//! A start reads the settings, finds the node's address and cluster (`search`), makes sure that no
//! older release runs there (`older_nodes`), checks the machine ([`crate::rt::preflight`]), opens the
//! data directory on a short-lived executor, then starts one executor per core and opens an engine
//! on each data core. The node serves once all engines are open. The first SIGTERM or SIGINT
//! finishes requests in flight and closes the engines; the second ends the process at once; SIGHUP
//! reopens the log file. Each kind of failure is one line and has its own exit code ([`DaemonError`]).

mod allocator;
mod cli;
mod contact;
mod dev_cluster;
mod drain;
mod error;
mod former_cluster;
mod handler;
mod huge_blocks;
mod join;
mod local_memory;
mod logins;
mod mask_secret;
mod older_nodes;
mod own_address;
mod prefault;
mod requirements;
mod resident;
mod run;
mod search;
mod security;
mod service_manager;
mod signals;

pub use allocator::Allocator;
pub use cli::{Cli, Command, DevArgs, ServeArgs};
pub use dev_cluster::{DevCommand, DevCommandError};
pub use error::DaemonError;
pub use local_memory::reserve_local_arena;
pub use requirements::{derive_requirements, fit_config};

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use coronet_front_end::FrontEndProtocol;
use rustix::fs::Mode;
use rustix::process::umask;

use crate::config::{
    CREATE_VARIABLE, Config, ConfigError, describe_unknown_variables, render_example_file,
};
use crate::rt::{flush_log, install_log, log_line, log_to_file, log_to_standard_error};
use run::Ending;

/// Runs `coronetd` with these arguments. Call it before other threads start, as it changes
/// process-wide options of the allocator.
pub fn main(cli: Cli) -> ExitCode {
    allocator::disable_purge();
    allocator::disable_huge_pages();
    install_log();
    // Data directories and logs are closed to users outside the node's group.
    umask(umask(Mode::empty()) | Mode::RWXO);
    // Later the path would end with "(deleted)" if a package has replaced the program.
    let program = std::env::current_exe();
    let ending = match cli.command {
        None => serve(&cli.serve),
        Some(Command::Dev(args)) => run_dev(&args),
        Some(Command::CheckConfig { file }) => check_config(&file).map(|()| Ending::Stop),
        Some(Command::ExampleConfig) => {
            print_line(render_example_file().trim_end());
            Ok(Ending::Stop)
        }
    };
    let result = ending.and_then(|ending| match ending {
        Ending::Stop => Ok(()),
        Ending::Restart => Err(DaemonError::Restart(program.map_or_else(|it| it, execute_again))),
    });
    let exit_code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The cause of an exit belongs where the service manager or the terminal shows it.
            log_to_standard_error();
            log_line(format!("coronetd: {error}"));
            ExitCode::from(error.exit_code())
        }
    };
    flush_log();
    exit_code
}

/// Replaces this process, which keeps its id. Returns only if that fails.
fn execute_again(program: PathBuf) -> std::io::Error {
    flush_log();
    std::process::Command::new(program).args(std::env::args_os().skip(1)).exec()
}

fn load_config(
    file: Option<&Path>,
    flags: Vec<(&'static str, String)>,
) -> Result<Config, DaemonError> {
    if let Some(warning) = describe_unknown_variables(read_environment()) {
        log_line(format!("coronetd: {warning}"));
    }
    let mut config = Config::load(file, read_environment(), flags)?;
    for advice in fit_config(&mut config)? {
        log_line(format!("coronetd: {advice}"));
    }
    Ok(config)
}

fn open_log_file(config: &Config) -> Result<(), DaemonError> {
    let Some(path) = &config.log_file else { return Ok(()) };
    log_to_file(path).map_err(|cause| DaemonError::LogFile { path: path.clone(), cause })
}

/// The process's environment variables, without those whose names are not UTF-8.
pub fn read_environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| {
        Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
    })
}

fn serve(args: &ServeArgs) -> Result<Ending, DaemonError> {
    let config = load_config(args.config.as_deref(), args.to_settings())?;
    if config.data_dir.is_none() {
        return Err(DaemonError::NoDataDir);
    }
    open_log_file(&config)?;
    run::run_node(&config, |_| {})
}

fn check_config(file: &Path) -> Result<(), DaemonError> {
    let mut config = load_config(Some(file), Vec::new())?;
    if config.data_dir.is_none() {
        return Err(DaemonError::NoDataDir);
    }
    let stored = config.data_dir.as_ref().and_then(|dir| join::read_stored_address(&config, dir));
    let address = own_address::find_own_address(&config, stored.as_ref()).address;
    let unknown = ConfigError::NotDialable { peers: config.peers.into() };
    if config.cluster.is_clustered() {
        config.cluster.advertise_address = Some(address.ok_or(unknown)?);
    }
    security::check_files(&config)?;
    print_line(&format!("{} is valid:", file.display()));
    config.list_settings().iter().for_each(|setting| print_line(&setting.to_string()));
    Ok(())
}

fn run_dev(args: &DevArgs) -> Result<Ending, DaemonError> {
    if args.nodes > 1 {
        let result = match &args.data_dir {
            Some(dir) => dev_cluster::run_cluster(args, dir),
            None => dev_cluster::run_cluster(args, create_temporary_dir()?.path()),
        };
        return result.map(|()| Ending::Stop);
    }
    let mut flags = vec![
        ("cores.data", args.cores.clone()),
        ("write.allow_volatile_disk", "true".to_owned()),
        ("listen.clients", dev_cluster::format_loopback(args.port)),
    ];
    if let Some(address) = &args.join {
        flags.extend([
            ("cluster.join", address.clone()),
            ("cluster.rack", format!("rack-{}", args.port)),
            ("listen.peers", dev_cluster::format_loopback(args.port + 1)),
            ("listen.http", dev_cluster::format_loopback(args.port + 2)),
        ]);
    }
    if let Some(dir) = &args.data_dir {
        flags.push(("data_dir", dir.display().to_string()));
    }
    if let Some(port) = args.resp {
        flags.push(("listen.resp", format!("127.0.0.1:{port}")));
    }
    let mut config = load_config(None, flags)?;
    config.creates_cluster |= std::env::var_os(CREATE_VARIABLE).is_none();
    // Dropping `temporary` removes the directory.
    let temporary = match config.data_dir {
        Some(_) => None,
        None => Some(create_temporary_dir()?),
    };
    if let Some(dir) = &temporary {
        config.data_dir = Some(dir.path().to_owned());
    }
    open_log_file(&config)?;
    run::run_node(&config, |ready| print_usage_hint(&format_usage_hint(ready, temporary.is_some())))
}

fn create_temporary_dir() -> Result<tempfile::TempDir, DaemonError> {
    crate::rt::preflight::create_temporary_dir()
        .map_err(|error| DaemonError::TemporaryDir(error.to_string()))
}

fn format_usage_hint(ready: &run::ReadyNode, is_temporary: bool) -> String {
    let lifetime = if is_temporary { "temporary, removed at exit" } else { "kept" };
    let addr = ready.client_address;
    let http = ready.front_ends.iter().find(|(protocol, _)| *protocol == FrontEndProtocol::Http);
    let http = http.map_or(addr, |(_, address)| *address);
    format!(
        "data directory {} ({lifetime})\nwith the command line tool:\n  coronet --addr {addr} put \
         greeting 'hello world'\n  coronet --addr {addr} get greeting\nconnect to {addr}, or try \
         in another terminal: curl -X PUT http://{http}/kv/note -d '{{\"value\": \"hello\"}}'",
        ready.data_dir.display()
    )
}

/// Waits for the log, so that the hint is the last thing on the terminal.
fn print_usage_hint(hint: &str) {
    flush_log();
    print_line(hint);
}

/// Prints to standard output, which may be closed.
fn print_line(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{text}").and_then(|()| out.flush());
}
