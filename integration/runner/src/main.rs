//! Builds the workspace's tests and runs them side by side, for `./test`.
//!
//! The executables that tests call are built first, together with the end-to-end suites. The suites mostly wait, so they
//! run while the other tests are being compiled. Each other test program starts as soon as it has been built. [`queue`]
//! decides what may run at the same time.
//!
//! ```text
//! trierarch-test-runner [--quick [--no-pods=REASON]] [--allow-warnings] [--keep-priority]
//!                       [--profile=NAME] [--features=LIST] [PART OF A PROGRAM'S NAME]...
//! ```

#![allow(clippy::print_stdout, reason = "a test runner prints its results")]

mod cargo;
mod clock;
mod options;
mod process;
mod program;
mod queue;
mod report;
mod transcript;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::mpsc;
use std::{io, thread};

use crate::cargo::{Build, Workspace};
use crate::options::Options;
use crate::program::Program;
use crate::queue::Queue;
use crate::report::Report;

enum Event {
    Compiled(Program),
    Built(Build),
    Finished(Program, process::Outcome),
}

fn main() -> io::Result<ExitCode> {
    let options = Options::parse(std::env::args().skip(1));
    let workspace = Workspace::read()?;
    let logs = workspace.target_dir.join("test-logs");
    std::fs::create_dir_all(&logs)?;
    let mut report = Report::new(options.clone());
    for target in workspace
        .root_targets
        .iter()
        .filter(|target| options.matches(&target.name))
    {
        if let Some(reason) = options.reason_to_skip(&target.name, target.class) {
            report.skip(&target.name, reason);
        }
    }

    let mut queue = Queue::new(thread::available_parallelism()?.get());
    let (sender, events) = mpsc::channel();

    let stages = workspace.stages(&options);
    let mut stages_left = stages.len();
    let builder = sender.clone();
    thread::spawn(move || {
        // A stage also reports the programs that an earlier one has built.
        let mut known = BTreeSet::new();
        // After a failed build of the executables, a test would call those of an earlier build.
        let mut may_run = true;
        for stage in stages {
            let build = workspace.build(&stage, &mut |program| {
                if may_run && known.insert(program.name.clone()) {
                    drop(builder.send(Event::Compiled(program)));
                }
            });
            may_run &= build.is_success || !stage.builds_executables;
            drop(builder.send(Event::Built(build)));
        }
    });

    while stages_left > 0 || !queue.is_empty() {
        match events.recv().map_err(io::Error::other)? {
            Event::Compiled(program) if options.selects(&program) => queue.add(program),
            Event::Compiled(_) => {}
            Event::Built(build) => {
                stages_left -= 1;
                report.add_build(&build);
            }
            Event::Finished(program, outcome) => {
                queue.finish(&program);
                std::fs::write(logs.join(program.log_name()), &outcome.transcript.text)?;
                report.add_program(&program, outcome);
            }
        }
        while let Some(program) = queue.start_next() {
            let sender = sender.clone();
            thread::spawn(move || {
                let outcome = process::run(&program, options.is_quick);
                drop(sender.send(Event::Finished(program, outcome)));
            });
        }
    }
    println!("The output of each test program is in {}.", logs.display());
    Ok(report.finish())
}
