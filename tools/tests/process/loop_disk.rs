//! A small ext4 image on a loop device. Mounting it needs root.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

pub const DISK_BYTES: u64 = 768 << 20;

/// A mounted image; dropping it unmounts and removes it.
pub struct Disk {
    dir: tempfile::TempDir,
}

impl Disk {
    /// The error is the reason for skipping the test.
    pub fn mount() -> Result<Disk, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("mounting a loop device needs root: run the test as root".into());
        }
        let dir = tempfile::tempdir().map_err(|e| e.to_string())?;
        let image = dir.path().join("image");
        let file = File::create(&image).map_err(|e| e.to_string())?;
        file.set_len(DISK_BYTES).map_err(|e| e.to_string())?;
        let mount_point = dir.path().join("mnt");
        fs::create_dir(&mount_point).map_err(|e| e.to_string())?;
        run_command(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image))?;
        run_command(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&mount_point))?;
        Ok(Disk { dir })
    }

    pub fn path(&self) -> PathBuf {
        self.dir.path().join("mnt")
    }

    /// No write completes until the result is dropped.
    pub fn freeze(&self) -> Freeze<'_> {
        run_command(Command::new("fsfreeze").arg("--freeze").arg(self.path())).unwrap();
        Freeze(self)
    }
}

pub struct Freeze<'a>(&'a Disk);

impl Drop for Freeze<'_> {
    fn drop(&mut self) {
        run_command(Command::new("fsfreeze").arg("--unfreeze").arg(self.0.path())).unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The kernel closes the files of a killed server late, so retry for up to 5 s.
        for _ in 0..100 {
            if run_command(Command::new("umount").arg(self.path())).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        eprintln!(
            "cannot unmount {} after 5 s; its loop device stays in use; run umount on it",
            self.path().display()
        );
    }
}

pub fn run_command(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|e| format!("{command:?}: {e}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}
