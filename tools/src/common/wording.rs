//! How reports name their machine and their command.

/// The CPUs that this process may use, and the kernel.
pub fn describe_hardware() -> String {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let cpuinfo = read("/proc/cpuinfo");
    let model = cpuinfo.lines().find_map(|l| l.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or("unknown processor", |(_, model)| model);
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    format!("{cpus} x {model}, Linux {}", read("/proc/sys/kernel/osrelease").trim())
}

/// The command of this process, ready for a shell.
pub fn format_command_line() -> String {
    let words = std::env::args_os().skip(1).map(|word| quote_word(&word.to_string_lossy()));
    words.fold("coronet".to_owned(), |line, word| format!("{line} {word}"))
}

fn is_shell_safe(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_./,:=".contains(c)
}

/// Adds quotes only if a shell would interpret the word.
pub fn quote_word(word: &str) -> String {
    if !word.is_empty() && word.chars().all(is_shell_safe) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
