//! Runs a program whose output is wanted while it runs.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// The binary of this process. The path stays valid when cargo replaces the file during a long run.
pub(crate) const THIS_PROGRAM: &str = "/proc/self/exe";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the command with the output of this program, and fails if the command does.
pub(crate) fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("start {:?}", command.get_program()))?;
    ensure!(status.success(), "{:?} failed ({status})", command.get_program());
    Ok(())
}

/// Runs the command, and passes each line of its standard output and standard error to `take`. A command that prints
/// nothing for `max_silence` hangs, and is killed.
pub(crate) fn follow(
    command: &mut Command,
    max_silence: Duration,
    mut take: impl FnMut(&str),
) -> Result<ExitStatus> {
    // A file, not a pipe: a process that a test has started may outlive the command and keep a pipe open.
    let file = tempfile::NamedTempFile::new()?;
    let output = File::options().append(true).open(file.path())?;
    command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
    let mut child = command.spawn().with_context(|| format!("start {:?}", command.get_program()))?;
    let (mut reader, mut line) = (BufReader::new(file.into_file()), Vec::new());
    let mut printed = Instant::now();
    loop {
        let status = child.try_wait()?;
        while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
            take(String::from_utf8_lossy(&line).trim_end());
            line.clear();
            printed = Instant::now();
        }
        if let Some(status) = status {
            if !line.is_empty() {
                take(&String::from_utf8_lossy(&line));
            }
            return Ok(status);
        }
        if printed.elapsed() > max_silence {
            take(&format!("killed, because it printed nothing for {max_silence:?}"));
            child.kill()?;
            return Ok(child.wait()?);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_arrives_whole() {
        let script = "printf 'fir'; sleep 0.2; echo st; echo second >&2; printf last; exit 3";
        let mut lines = Vec::new();
        let status = follow(Command::new("sh").args(["-c", script]), Duration::MAX, |line| {
            lines.push(line.to_owned())
        });
        assert_eq!(status.unwrap().code(), Some(3));
        assert_eq!(lines, ["first", "second", "last"]);
    }

    #[test]
    fn a_silent_command_is_killed() {
        let status = follow(Command::new("sleep").arg("600"), Duration::from_millis(100), |_| {});
        assert!(!status.unwrap().success());
    }
}
