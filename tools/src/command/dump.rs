//! `corelog dump`: prints and verifies data files.

use std::io::{BufWriter, ErrorKind, Write};
use std::path::PathBuf;

use clap::Args;

use crate::dump::{DumpError, Options, Report, dump};
use crate::exit::{CORRUPT, FAILED, Failure, HELP};
use crate::output::notice;

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Supports journal files, checkpoints, superblocks, metadata snapshots and the files of a partition\n\
     directory: .log, .index, .timeindex, .txnindex, .snapshot, leader-epoch-checkpoint, partition.metadata.\n\
     Files are opened read-only. If the broker is running, writes in progress may appear incomplete.\n\
     Records that are not written back yet are only in the journal files of their shard.\n\n\
     Examples:\n  \
       corelog dump corelog-data/topics/orders-0/*\n  \
       corelog dump --records corelog-data/topics/orders-0/00000000000000000000.log\n  \
       corelog dump --summary corelog-data/shard-*/*\n\n{HELP}"
))]
pub(crate) struct Dump {
    /// Files to dump
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Print individual records as well as batches
    #[arg(long, conflicts_with = "summary")]
    records: bool,
    /// Print only totals and corruption
    #[arg(long)]
    summary: bool,
}

impl Dump {
    /// Dumps each file, continuing after corrupt or unreadable ones.
    pub(crate) fn run(self) -> Result<(), Failure> {
        let mut out = BufWriter::new(std::io::stdout().lock());
        let options = Options { records: self.records, summary: self.summary };
        let mut corrupt = 0;
        let mut unreadable = 0;

        for path in &self.files {
            let mut report = Report::new(&mut out);
            let result =
                report.line(format_args!("{}", path.display())).and_then(|()| dump(path, options, &mut report));
            corrupt += u64::from(report.faults() > 0);
            let problem = match result {
                Ok(()) => continue,
                Err(DumpError::Output(error)) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
                Err(error @ DumpError::Output(_)) => return Err(Failure::new(error)),
                Err(error) => error,
            };

            unreadable += 1;
            // Keeps the order of both streams on a terminal.
            let _ = out.flush();
            notice(format_args!("{} {problem}", path.display()));
        }

        if let Err(error) = out.flush()
            && error.kind() != ErrorKind::BrokenPipe
        {
            return Err(Failure::new(format!("cannot write the output: {error}")));
        }

        match corrupt {
            0 if unreadable == 0 => Ok(()),
            0 => Err(Failure { status: FAILED, message: String::new() }),
            1 => Err(Failure::with_status(CORRUPT, "1 file is corrupt")),
            _ => Err(Failure::with_status(CORRUPT, format!("{corrupt} files are corrupt"))),
        }
    }
}
