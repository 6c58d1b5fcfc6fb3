//! Measures Highlander beside vmagent and haproxy.
//!
//! The measured programs are processes of their own. All senders and storages of a run share one
//! thread of this process, so that they take little from the programs.

mod event_loop;
mod fault;
#[expect(dead_code, reason = "the benchmarks use the rest")]
#[path = "../../benches/bodies/fleet.rs"]
mod fleet;
mod gateway;
mod judge;
mod link;
mod machine;
mod message;
mod node;
mod outage;
#[path = "../../benches/bodies/pages.rs"]
mod pages;
mod process;
mod scrapes;
mod sender;
mod shapes;
mod storage;
mod tls;

use std::process::ExitCode;

use argh::FromArgs;

use crate::fault::Fault;

/// Measures Highlander beside vmagent and haproxy.
#[derive(FromArgs)]
struct Cli {
    #[argh(subcommand)]
    command: Command,
}

#[derive(FromArgs)]
#[argh(subcommand)]
enum Command {
    Shapes(shapes::Options),
    Outage(outage::Options),
    Gateway(gateway::Options),
}

fn main() -> ExitCode {
    let cli: Cli = argh::from_env();
    let outcome = machine::raise_open_files().and_then(|()| match cli.command {
        Command::Shapes(options) => shapes::run(&options),
        Command::Outage(options) => event_loop::block_on(outage::run(&options)),
        Command::Gateway(options) => event_loop::block_on(gateway::run(&options)),
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(Fault(why)) => {
            eprintln!("highlander-perf: {why}");
            ExitCode::FAILURE
        }
    }
}
