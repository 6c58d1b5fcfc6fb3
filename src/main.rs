//! The binary: arguments in, signals in, exit code out.

use std::io::Write as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use highlander::base::limits::MESSAGE_BYTES_MAX;
use highlander::base::text::{plain, shortened};
use highlander::cli::{Cli, Command, CommandLine, Exit};
use highlander::config::Config;
use highlander::server::{StartWatch, StateHome};
use highlander::{ctl, demo, server, verify};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Exit code for faults of the command line or the configuration.
const USAGE: u8 = 2;
/// Longest wait for writing the message of a panic.
const PANIC_MESSAGE_MAX: Duration = Duration::from_millis(100);
/// Longest wait for counting a panic in `--hold-dir`. Only a disk that hangs takes this long.
const PANIC_COUNT_MAX: Duration = Duration::from_secs(1);
/// Exit code after a second signal, which ends the program at once.
const INTERRUPTED: i32 = 130;

fn main() -> ExitCode {
    let watch = Arc::new(StartWatch::default());
    abort_on_panic(watch.clone());
    let args: Vec<String> = match std::env::args_os().skip(1).map(|arg| arg.into_string()).collect()
    {
        Ok(args) => args,
        Err(arg) => return fault(&[format!("{} is not UTF-8", arg.to_string_lossy())]),
    };
    let CommandLine { flags: cli, task } = match CommandLine::parse(&args) {
        Ok(line) => line,
        Err(Exit::Help(text)) => {
            return print(text.trim_end());
        }
        Err(Exit::Fault(text)) => return fault(&[text.trim_end().to_owned()]),
    };
    if task.version {
        return print(concat!(
            "highlander ",
            env!("CARGO_PKG_VERSION"),
            " (",
            env!("HIGHLANDER_COMMIT"),
            ")"
        ));
    }
    match task.command {
        Some(Command::Demo(ref it)) if it.serve => demo::serve::run(cli.admin),
        Some(Command::Demo(_)) => demo::run(),
        Some(Command::Check(ref it)) => check(&it.file, &cli),
        Some(Command::Ctl(ref it)) => ctl::ctl(it),
        Some(Command::Status(ref it)) => ctl::status(it),
        Some(Command::Verify(ref it)) => verify::io::verify(it),
        Some(Command::Repair(ref it)) => verify::io::repair(it),
        Some(Command::Completions(ref it)) => match it.script() {
            Some(script) => print(&script),
            None => fault(&[format!("'{}' is none of bash, fish and zsh", it.shell)]),
        },
        None => serve(&cli, &watch),
    }
}

fn serve(cli: &Cli, watch: &Arc<StartWatch>) -> ExitCode {
    // First of all, so that no signal is missed or ends the process.
    let signals = (Signals::new([SIGTERM, SIGINT, SIGHUP]), Signals::new([SIGTERM, SIGINT]));
    let (mut signals, mut early_stops) = match signals {
        (Ok(signals), Ok(early_stops)) => (signals, early_stops),
        (Err(error), _) | (_, Err(error)) => {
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
    // This thread is busy while it reads `--hold-dir`, so another one notices a stop signal.
    let (early_handle, watching) = (early_stops.handle(), watch.clone());
    std::thread::spawn(move || early_stops.forever().for_each(|_| watching.on_stop_requested()));
    let home = StateHome::of(|name| std::env::var_os(name));
    let started = server::start_with(config, Box::new(read), watch, Some(home));
    early_handle.close();
    let running = match started {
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
    match Config::checked(&Cli { config: Some(file.to_owned()), ..cli.clone() }) {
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
fn abort_on_panic(watch: Arc<StartWatch>) {
    std::panic::set_hook(Box::new(move |panic| {
        let (thread, watch) = (std::thread::current(), watch.clone());
        let text = format!("highlander: thread '{}': {panic}", thread.name().unwrap_or("?"));
        // A pipe that nobody reads, or a disk that hangs, must not keep the process alive.
        run_with_timeout(PANIC_MESSAGE_MAX, move || print_error(&text));
        run_with_timeout(PANIC_COUNT_MAX, move || watch.on_panic());
        std::process::abort();
    }));
}

/// Runs `work` on a new thread, and waits for it at most for `timeout`.
fn run_with_timeout(timeout: Duration, work: impl FnOnce() + Send + 'static) {
    let Ok(worker) = std::thread::Builder::new().spawn(work) else { return };
    let start = Instant::now();
    while !worker.is_finished() && start.elapsed() < timeout {
        std::thread::yield_now();
    }
}
