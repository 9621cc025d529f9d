//! `jobs rows` prints the bytes of a job's rows, and can follow a broadcast.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use vp_aws::s3::StoreError;
use vp_store::jobs::{Job, RowsPage, RowsReader};
use vp_store::{Error, Store};

use crate::arguments::RowsArguments;
use crate::failure::{EXIT_INTERRUPTED, Exit, Failure};
use crate::terminal::{Screen, until_ctrl_c};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub async fn print(store: &Store, screen: &Screen, job: &Job, arguments: RowsArguments) -> Exit {
    let RowsArguments { name, follow, after, .. } = arguments;
    if let Some(destination) = &job.destination {
        let problem = format!("job {} delivers its rows to {destination}", job.job);
        return Err(Failure::with_advice(problem, "download them from there with any S3 client"));
    }

    let mut reader = RowsReader::new(store, &job.job, name, after);
    print_all(async || reader.read().await, screen, follow).await
}

/// Prints the pages that `read` returns, up to their end or until Ctrl-C.
pub async fn print_all(
    read: impl AsyncFnMut() -> Result<RowsPage, Error>,
    screen: &Screen,
    follow: bool,
) -> Exit {
    let interrupted = if follow { 0 } else { EXIT_INTERRUPTED };
    until_ctrl_c(print_pages(read, screen, follow)).await.unwrap_or(Ok(interrupted))
}

async fn print_pages(
    mut read: impl AsyncFnMut() -> Result<RowsPage, Error>,
    screen: &Screen,
    follow: bool,
) -> Exit {
    let mut is_reachable = true;
    loop {
        match read().await {
            Ok(RowsPage::Bytes(bytes)) => match write_rows(screen, &bytes) {
                Ok(()) => is_reachable = true,
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(0),
                Err(error) => return Err(Failure::Refused(format!("writing the rows: {error}"))),
            },
            Ok(RowsPage::End) => return Ok(0),
            Ok(RowsPage::Pending) if follow => tokio::time::sleep(POLL_INTERVAL).await,
            Ok(RowsPage::Pending) => {
                screen.note("the job has not ended; --follow waits for the rest of its rows");
                return Ok(0);
            }
            Err(Error::S3(error @ StoreError::Unreachable { .. })) if follow => {
                if is_reachable {
                    screen.note(&format!("warning: {error}; still trying"));
                }
                is_reachable = false;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Only a terminal needs protection from control characters. A file must get the exact bytes,
/// because its size is the cursor.
fn write_rows(screen: &Screen, bytes: &[u8]) -> io::Result<()> {
    let mut stdout = io::stdout();
    if stdout.is_terminal() {
        screen.print_text(&String::from_utf8_lossy(bytes));
    } else {
        stdout.write_all(bytes)?;
    }
    stdout.flush()
}
