//! `coronet shell`: the commands of `coronet` at a prompt, with history and completion.
//!
//! The commands on keys share the connections of a `session`. Any other line runs as a child process
//! with the shell's address and keyspace. Ctrl-C ends the command, not the shell. Without a terminal
//! the input is a script, which ends at the first command that fails.

mod complete;
mod session;

use std::io::IsTerminal;
use std::iter::once;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;

use anstream::eprintln;
use clap::Parser;
use coronet_net::text_file::read_lines;
use coronet_server::config::expand_path;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};

use super::options::CliArgs;
use crate::common::exit::{CliError, Exit};
use crate::common::login::Login;
use session::Session;

const MAX_HISTORY_LINES: usize = 1000;
const GREETING: &str = "`help` lists the commands, Tab completes, `use KEYSPACE` switches the \
                        keyspace, `exit` or Ctrl-D leaves.";

#[derive(Clone)]
struct Shell {
    program: PathBuf,
    addr: String,
    keyspace: String,
    is_script: bool,
}

pub fn run(addr: &str, keyspace: &str) -> Result<ExitCode, CliError> {
    let program =
        std::env::current_exe().map_err(|e| CliError::local("cannot find coronet", &e))?;
    let is_script = !std::io::stdin().is_terminal();
    let mut shell =
        Shell { program, addr: addr.to_owned(), keyspace: keyspace.to_owned(), is_script };
    let session = &mut Session::new()?;
    if is_script {
        return shell.run_script(session);
    }
    shell.run_prompt(session).map_err(|e| {
        CliError::new(Exit::Failed, format!("cannot use the terminal: {e}; pipe the commands in"))
    })?;
    Ok(Exit::Ok.into())
}

impl Shell {
    fn run_script(&mut self, session: &mut Session) -> Result<ExitCode, CliError> {
        // The remaining lines do not run then.
        super::EXIT_ON_CLOSED_OUTPUT.get_or_init(|| Exit::Failed as u8);
        for (line, number) in read_lines(std::io::stdin().lock()).zip(1_u64..) {
            let line = line.map_err(|e| CliError::local("cannot read standard input", &e))?;
            let locate = |e: CliError| CliError::new(e.exit, format!("line {number}: {e}"));
            match self.execute_line(session, &line).map_err(locate)? {
                Some(0) => {}
                Some(code) => {
                    eprintln!("coronet: the script ends at line {number} with exit code {code}");
                    return Ok(code.into());
                }
                None => break,
            }
        }
        Ok(Exit::Ok.into())
    }

    fn run_prompt(&mut self, session: &mut Session) -> rustyline::Result<()> {
        // A handler, unlike an ignored signal, is not inherited by the commands.
        signal_hook::flag::register(
            signal_hook::consts::SIGINT,
            Arc::clone(&session.is_interrupted),
        )?;
        let config = Config::builder()
            .max_history_size(MAX_HISTORY_LINES)?
            .history_ignore_space(true)
            .completion_type(CompletionType::List);
        let mut editor = Editor::<Shell, FileHistory>::with_config(config.build())?;
        let mut history = find_history_path();
        // The history file does not exist at the first start.
        history.iter().for_each(|path| _ = editor.load_history(path));
        eprintln!("{GREETING}");
        loop {
            editor.set_helper(Some(self.clone()));
            let line = match editor.readline(format!("{}/{}> ", self.addr, self.keyspace).as_str())
            {
                Err(ReadlineError::Interrupted) => continue,
                Err(ReadlineError::Eof) => return Ok(()),
                line => line?,
            };
            if !has_password(&line) {
                editor.add_history_entry(&line)?;
            }
            if let Some(Err(error)) = history.as_ref().map(|path| editor.append_history(path)) {
                eprintln!(
                    "coronet: cannot save the history: {error}; continuing without it, \
                     set CORONET_HISTORY to a writable file"
                );
                history = None;
            }
            match self.execute_line(session, &line) {
                Ok(None) => return Ok(()),
                Ok(Some(_)) => {}
                Err(error) => eprintln!("coronet: {error}"),
            }
        }
    }

    /// Returns the exit code of the line, or `None` if it ends the shell.
    fn execute_line(&mut self, session: &mut Session, line: &str) -> Result<Option<u8>, CliError> {
        let words = shlex::split(line).ok_or_else(|| {
            CliError::usage("a quote is open, or the line ends in \\: a command has one line")
        })?;
        match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [] => {}
            ["exit" | "quit"] => return Ok(None),
            ["use", name] if self.has_keyspace(name) => {
                self.keyspace = name.to_owned();
            }
            ["use", ..] => {
                return Err(CliError::usage(format!(
                    "unknown keyspace {:?}: use a name that `keyspace ls` shows",
                    words[1..].join(" ")
                )));
            }
            _ if let Some(exit) = session.try_execute(&words, &self.addr, &self.keyspace) => {
                return Ok(Some(exit as u8));
            }
            _ if self.is_script && takes_value_from_input(&words) => {
                return Err(CliError::usage(
                    "standard input is the script, nothing was stored: write the value in the line",
                ));
            }
            _ => {
                let input = if self.is_script { Stdio::null() } else { Stdio::inherit() };
                let status = self.build_command().args(&words).stdin(input).status();
                let status = status.map_err(|e| CliError::local("cannot run coronet", &e))?;
                return Ok(Some(status.code().map_or(Exit::Interrupted as u8, |code| code as u8)));
            }
        }
        Ok(Some(0))
    }

    fn build_command(&self) -> Command {
        let mut command = Command::new(&self.program);
        Login::current().pass_to(&mut command);
        command.env("CORONET_ADDR", &self.addr).env("CORONET_KEYSPACE", &self.keyspace);
        command
    }

    /// The lines that a command prints; none if it fails.
    fn capture_lines(&self, args: &[&str]) -> Vec<String> {
        let output = self.build_command().args(args).output().map(|output| output.stdout);
        String::from_utf8_lossy(&output.unwrap_or_default()).lines().map(String::from).collect()
    }

    fn has_keyspace(&self, name: &str) -> bool {
        self.fetch_keyspaces().iter().any(|known| known == name)
    }

    fn fetch_keyspaces(&self) -> Vec<String> {
        let lines = self.capture_lines(&["keyspace", "ls"]);
        lines.iter().filter_map(|line| line.split(' ').next()).map(String::from).collect()
    }
}

fn takes_value_from_input(words: &[String]) -> bool {
    let parsed = CliArgs::try_parse_from(once("coronet").chain(words.iter().map(String::as_str)));
    parsed.is_ok_and(|it| it.command.takes_value_from_input())
}

/// Whether a URL in the line may have a login, before its host or among its parameters.
fn has_password(line: &str) -> bool {
    line.split_once("://").is_some_and(|(_, rest)| rest.contains('@') || rest.contains("password"))
}

fn find_history_path() -> Option<PathBuf> {
    match std::env::var_os("CORONET_HISTORY") {
        Some(path) => {
            (!path.is_empty()).then(|| expand_path(&path).unwrap_or_else(|_| path.into()))
        }
        None => Some(std::env::home_dir()?.join(".coronet_history")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_in_a_url_keeps_its_line_out_of_the_history() {
        assert!(has_password("import redis://:secret@cache"));
        assert!(has_password("import 'rediss://cache?password=a b'"));
        assert!(!has_password("import redis://cache/2") && !has_password("get ann@example.org"));
    }
}
