//! The machines on which `coronetd` starts, and what it says on the others.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use crate::prerequisite::require;
use crate::support::{Node, assert_refusal, create_dir, remove_settings, reserve_port, run_to_end};

/// Starts `coronetd` with `sh -c SCRIPT`, which must end with `exec "$@"`.
fn wrap_in_shell(script: &str, args: &[&str]) -> Command {
    let mut command = Command::new("sh");
    remove_settings(&mut command);
    command.args(["-c", script, "sh", env!("CARGO_BIN_EXE_coronetd")]).args(args);
    command
}

fn build_dev_args(dir: &Path) -> [&str; 5] {
    ["dev", "--port", "4999", "--data-dir", dir.to_str().unwrap()]
}

#[test]
fn control_core_on_a_missing_cpu_is_refused_before_the_directory_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().to_str().unwrap();
    let args = ["--data-dir", data_dir, "--listen", "127.0.0.1:0", "--control-core", "1023"];
    let output = wrap_in_shell("exec \"$@\"", &args).output().unwrap();
    assert_eq!(output.status.code(), Some(69), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("CPU 1023"), "{output:?}");
    assert!(!dir.path().join("node").exists());
}

/// Mounts another release over the kernel's in a mount namespace.
#[test]
fn old_kernel_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let release = dir.path().join("osrelease");
    std::fs::write(&release, "5.15.0-91-generic\n").unwrap();
    let mount = format!("mount --bind '{}' /proc/sys/kernel/osrelease", release.display());
    let run_in_namespace = |script: &str| {
        let mut unshare = Command::new("unshare");
        unshare.args(["-r", "-m", "sh", "-c", script, "sh", env!("CARGO_BIN_EXE_coronetd")]);
        unshare.args(build_dev_args(dir.path())).output()
    };
    let can_mount = run_in_namespace(&mount).is_ok_and(|output| output.status.success());
    if !require(can_mount, "permit user namespaces") {
        return;
    }
    let output = run_in_namespace(&format!("{mount} && exec \"$@\"")).unwrap();
    assert_refusal(&output, 70, &["Linux 5.15.0-91-generic", "; fix: ", "6.1"]);
}

/// Makes `io_uring_setup` fail with `EPERM`, as the seccomp filter of a container may.
#[allow(unsafe_code)]
fn forbid_io_uring() -> io::Result<()> {
    let step =
        |code: u32, jt: u8, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt, jf, k };
    let ret = libc::BPF_RET | libc::BPF_K;
    let mut filter = [
        // Loads the system call number, which comes first in `seccomp_data`.
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, libc::SYS_io_uring_setup as u32),
        step(ret, 0, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
        step(ret, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: both calls take numbers and a pointer to a program that outlives the call; the kernel
    // copies it.
    let is_installed = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
            && libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) == 0
    };
    if is_installed { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[test]
#[allow(unsafe_code)]
fn forbidden_io_uring_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = wrap_in_shell("exec \"$@\"", &build_dev_args(dir.path()));
    // SAFETY: `forbid_io_uring` makes two system calls and neither allocates nor locks.
    unsafe { command.pre_exec(forbid_io_uring) };
    let output = command.output().unwrap();
    assert_refusal(&output, 71, &["; fix: ", "kernel.io_uring_disabled", "seccomp"]);
}

/// Too few descriptors for the pipes of the first node.
#[test]
fn dev_cluster_that_cannot_start_reports_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = [&build_dev_args(dir.path())[..], &["--nodes", "9"]].concat();
    let output = wrap_in_shell("ulimit -n 8; exec \"$@\"", &nodes).output().unwrap();
    assert_refusal(&output, 69, &["cannot start node 1", "open files"]);
}

/// Runs `setup`, then `coronetd`, under `unshare` with these flags. `None` if this machine forbids
/// the setup.
fn wrap_in_namespace(flags: &str, setup: &str) -> Option<Command> {
    let script = format!("exec unshare {flags} sh -c '{setup} && exec \"$@\"' sh \"$@\"");
    let trial = wrap_in_shell(&script, &["--version"]).output().unwrap();
    require(trial.status.success(), &format!("permit `{script}`: {trial:?}"))
        .then(|| wrap_in_shell(&script, &[]))
}

#[test]
fn kernel_of_rhel_9_is_judged_by_its_io_uring() {
    let release = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&release, "5.14.0-503.11.1.el9_5.x86_64\n").unwrap();
    let setup = format!("mount --bind {:?} /proc/sys/kernel/osrelease", release.path());
    let Some(mut command) = wrap_in_namespace("-rm", &setup) else { return };
    Node::start_with(&mut command, reserve_port(), &[]).stop();
}

#[test]
fn dev_avoids_a_temporary_directory_without_direct_io() {
    let dir = create_dir();
    let setup = format!("mount -t ramfs none {:?}", dir.path());
    let Some(mut command) = wrap_in_namespace("-rm", &setup) else { return };
    let node = Node::start_with(command.env("TMPDIR", dir.path()), reserve_port(), &[]);
    assert!(node.usage_hint[0].contains("/var/tmp/"), "{:?}", node.usage_hint);
    node.stop();
}

#[test]
fn locked_memory_is_raised_and_not_required_per_core() {
    let dir = create_dir();
    let cores = coronet_server::rt::executor::available_cpus().len().min(2).to_string();
    // The file fails the check after that of the limit. A real start would depend on what other
    // processes of this user have locked.
    let file = dir.path().join("file");
    std::fs::write(&file, "").unwrap();
    let mut command =
        wrap_in_shell("ulimit -l 768; ulimit -Sl 64; exec \"$@\"", &build_dev_args(&file));
    let output = run_to_end(command.args(["--cores", &cores]));
    assert!(matches!(output.status.code(), Some(71 | 74)), "{output:?}");
}

/// In a user namespace without a mapping, even root is bound by permissions.
#[test]
fn file_without_permission_is_named() {
    let dir = create_dir();
    let engine = dir.path().join("gen-000001/core-000");
    let setup = format!("mkdir -p {engine:?} && cd {engine:?} && touch 1.wal && chmod 400 1.wal");
    let Some(mut command) = wrap_in_namespace("-U", &setup) else { return };
    let output = run_to_end(command.args(build_dev_args(dir.path())));
    assert_refusal(&output, 74, &["core-000/1.wal", "chown -R"]);
}

/// Needs root, `mkfs.xfs` and a kernel that mounts sectors larger than its pages.
#[test]
fn disk_with_sectors_of_16_kib_is_refused() {
    let dir = create_dir();
    let setup = format!(
        "cd {:?} && rm -f image && truncate -s 512M image && mkdir -p disk && \
         mkfs.xfs -q -b size=16k -s size=16k image && loop=$(losetup -f --show -b 16384 image) && \
         {{ mount $loop disk; losetup -d $loop; mountpoint -q disk; }}",
        dir.path()
    );
    let Some(mut command) = wrap_in_namespace("-m", &setup) else { return };
    let output = run_to_end(command.args(build_dev_args(&dir.path().join("disk"))));
    assert_refusal(&output, 75, &["sectors"]);
}
