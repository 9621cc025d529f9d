//! `dev logs` prints the logs of a local region's services, instances and slots. It reads their
//! disks, so it also works for terminated instances, and without coordinators.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use futures::future::try_join_all;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use vp_localcloud::region::Region;

use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, Style, until_ctrl_c};
use crate::view::table::Table;
use crate::view::units::file_name;

struct Log {
    /// The name of a service, or `INSTANCE/NAME`.
    name: String,
    /// A file, or the directory of a machine's journal.
    path: PathBuf,
}

/// Prints the last lines of all logs with this name. Without a name, it lists the logs.
pub async fn run(
    region: &Region,
    screen: &Screen,
    name: Option<&str>,
    follow: bool,
    lines: usize,
) -> Exit {
    let mut logs = find_logs(region);
    let Some(name) = name else {
        let table = Table::new(&logs)
            .column("NAME", |log| &log.name)
            .column("PATH", |log| log.path.display());
        screen.print_text(&table.render(screen));
        return Ok(0);
    };

    logs.retain(|log| log.name == name || log.name.split('/').any(|part| part == name));
    if logs.is_empty() {
        return Err(Failure::missing("log", name, "vpctl dev logs"));
    }

    if follow {
        let printing = try_join_all(logs.iter().map(|log| log.print(screen, lines, true)));
        until_ctrl_c(printing).await.transpose()?;
        return Ok(0);
    }
    for log in &logs {
        if logs.len() > 1 {
            screen.print_line(&screen.paint(Style::Bold, &format!("==> {}", log.name)));
        }
        log.print(screen, lines, false).await?;
    }
    Ok(0)
}

impl Log {
    async fn print(&self, screen: &Screen, lines: usize, follow: bool) -> Result<(), Failure> {
        let is_journal = self.path.is_dir();
        let tool = Path::new(if is_journal { "journalctl" } else { "tail" });
        let mut command = Command::new(tool);
        command.arg(format!("--lines={lines}")).args(follow.then_some("--follow"));
        if is_journal {
            let identifier = file_name(Path::new(&self.name));
            command.args(["--merge", "--output=cat", "--identifier", &identifier, "--directory"]);
        }

        let reader = command.arg(&self.path).stdout(Stdio::piped()).kill_on_drop(true).spawn();
        let mut reader = reader.map_err(Failure::file(tool))?;

        let Some(output) = reader.stdout.take() else { return Ok(()) };
        let mut output = BufReader::new(output).split(b'\n');
        while let Some(line) = output.next_segment().await.map_err(Failure::file(&self.path))? {
            screen.print_line(&String::from_utf8_lossy(&line));
        }
        Ok(())
    }
}

/// Finds the logs of the services, and then each instance's console, daemon and slots.
fn find_logs(region: &Region) -> Vec<Log> {
    let mut candidates = region.logs();
    for instance in list_directory(&region.state().join("instances")) {
        let id = file_name(&instance);
        let journal = instance.join("system/upper/var/log/journal");
        candidates.push((format!("{id}/console"), instance.join("console.log")));
        let slots = list_directory(&instance.join("root/slots"));
        for daemon in ["vp-agent", "vp-coordinator"] {
            let file = instance.join(format!("root/log/{daemon}.log"));
            candidates.extend([file, journal.clone()].map(|path| (format!("{id}/{daemon}"), path)));
        }
        for slot in slots {
            let files = list_directory(&slot.join("log")).into_iter().filter(|path| path.is_file());
            let name = format!("{id}/{}", file_name(&slot));
            candidates.extend(files.chain([journal.clone()]).map(|path| (name.clone(), path)));
        }
    }

    candidates
        .into_iter()
        .map(|(name, path)| Log { name, path })
        .filter(|log| log.path.exists())
        .collect()
}

fn list_directory(directory: &Path) -> Vec<PathBuf> {
    // A missing or unreadable directory has no logs.
    let mut paths: Vec<PathBuf> = std::fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    paths
}
