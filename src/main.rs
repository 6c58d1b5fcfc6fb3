//! The binary: arguments in, signals in, exit code out.

use std::io::Write as _;
use std::process::ExitCode;

use highlander::base::limits::MESSAGE_BYTES_MAX;
use highlander::base::text::{plain, shortened};
use highlander::cli::{Cli, Command, Exit};
use highlander::config::Config;
use highlander::{ctl, demo, server, verify};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Exit code for faults of the command line or the configuration.
const USAGE: u8 = 2;
/// Longest wait for writing the message of a panic.
const PANIC_MESSAGE_MAX: std::time::Duration = std::time::Duration::from_millis(100);
/// Exit code after a second signal, which ends the program at once.
const INTERRUPTED: i32 = 130;

fn main() -> ExitCode {
    abort_on_panic();
    let args: Vec<String> = match std::env::args_os().skip(1).map(|arg| arg.into_string()).collect()
    {
        Ok(args) => args,
        Err(arg) => return fault(&[format!("{} is not UTF-8", arg.to_string_lossy())]),
    };
    let cli = match Cli::parse(&args) {
        Ok(cli) => cli,
        Err(Exit::Help(text)) => {
            return print(text.trim_end());
        }
        Err(Exit::Fault(text)) => return fault(&[text.trim_end().to_owned()]),
    };
    if cli.version {
        return print(concat!("highlander ", env!("CARGO_PKG_VERSION")));
    }
    match cli.command {
        Some(Command::Demo(ref it)) if it.serve => demo::serve::run(cli.admin),
        Some(Command::Demo(_)) => demo::run(),
        Some(Command::Check(ref it)) => check(&it.file, &cli),
        Some(Command::Ctl(ref it)) => ctl::ctl(it),
        Some(Command::Status(ref it)) => ctl::status(&it.admin_target()),
        Some(Command::Verify(ref it)) => verify::run(it),
        Some(Command::Completions(ref it)) => match it.script() {
            Some(script) => print(&script),
            None => fault(&[format!("'{}' is none of bash, fish and zsh", it.shell)]),
        },
        None => serve(&cli),
    }
}

fn serve(cli: &Cli) -> ExitCode {
    // First of all, so that no signal is missed or ends the process.
    let mut signals = match Signals::new([SIGTERM, SIGINT, SIGHUP]) {
        Ok(signals) => signals,
        Err(error) => {
            print_error(&format!("highlander: can't wait for signals: {error}"));
            return ExitCode::FAILURE;
        }
    };
    let config = match Config::from_cli(cli) {
        Ok(config) => config,
        Err(faults) => return fault(&faults),
    };
    let flags = cli.clone();
    let read = move |before: &Config| before.read_again(&flags);
    let running = match server::start_with(config, Box::new(read)) {
        Ok(running) => running,
        Err(error) => {
            print_error(&format!("highlander: {error}"));
            return ExitCode::FAILURE;
        }
    };
    // On a thread of its own: a file that hangs must not hold up the end. Signals that come while a
    // reload waits count as one.
    let (again, asked) = std::sync::mpsc::sync_channel::<()>(1);
    let reload = running.reload_callback();
    // The result is logged.
    std::thread::spawn(move || asked.iter().for_each(|()| _ = reload("SIGHUP")));
    for signal in signals.forever() {
        if signal != SIGHUP {
            break;
        }
        let _ = again.try_send(());
    }
    std::thread::spawn(move || {
        if signals.forever().any(|signal| signal != SIGHUP) {
            std::process::exit(INTERRUPTED);
        }
    });
    running.stop();
    ExitCode::SUCCESS
}

/// Faults begin with file and line, where an editor looks for them.
fn check(file: &str, cli: &Cli) -> ExitCode {
    match Config::from_cli(&Cli { config: Some(file.to_owned()), ..cli.clone() }) {
        Ok(config) => {
            for warning in &config.warnings {
                print_error(warning);
            }
            let remotes: Vec<String> = config.remotes().collect();
            print(&format!("{file} is good: it writes to {}", remotes.join(", ")))
        }
        Err(faults) => {
            for fault in faults {
                print_error(&fault);
            }
            ExitCode::from(USAGE)
        }
    }
}

fn fault(faults: &[String]) -> ExitCode {
    for fault in faults {
        print_error(&format!("highlander: {fault}"));
    }
    ExitCode::from(USAGE)
}

/// Prints a result. A closed pipe or a full disk is a failure.
fn print(text: &str) -> ExitCode {
    match writeln!(std::io::stdout(), "{text}") {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// Prints an error. If that fails, only the exit code tells.
fn print_error(text: &str) {
    for line in text.lines() {
        let _ = writeln!(std::io::stderr(), "{}", plain(&shortened(line, 2 * MESSAGE_BYTES_MAX)));
    }
}

/// A core without its thread would answer nobody, so the process ends and can be restarted.
fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let text = format!("highlander: thread '{}': {panic}", thread.name().unwrap_or("?"));
        // A pipe that nobody reads may block the message, but must not keep the process alive.
        let writer = std::thread::Builder::new().spawn(move || print_error(&text));
        if let Ok(writer) = writer {
            let start = std::time::Instant::now();
            while !writer.is_finished() && start.elapsed() < PANIC_MESSAGE_MAX {
                std::thread::yield_now();
            }
        }
        std::process::abort();
    }));
}
