//! The time for which one large request holds up the small ones of another group, on one core.

use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use argh::FromArgs;

use crate::body::now_ms;
use crate::dedup::{vmagent_binary, vmagent_flags};
use crate::endpoint::Endpoint;
use crate::fault::{During, Fault};
use crate::fleet::{Batch, Fleet, KUBERNETES, Replica};
use crate::programs;
use crate::replica::{ANSWER_TIMEOUT, INTERVAL_MS, Round, body_of};
use crate::runner::bench::{Folder, free_ports, wait_until_ready};
use crate::runner::child::{Child, Pipes, Recipe};
use crate::runner::http::Client;
use crate::runner::machine;

const SMALL_SAMPLES: usize = 20;
const SMALL_EVERY: Duration = Duration::from_millis(1);

/// Measure how long one large request holds up the others of its core, beside vmagent.
#[derive(FromArgs)]
#[argh(subcommand, name = "large")]
pub struct Options {
    /// samples of the large request (default 70000: 29 MiB decoded, nearly the most that vmagent takes)
    #[argh(option, default = "70_000")]
    samples: usize,
    /// large requests, of which the median counts (default 9)
    #[argh(option, default = "9")]
    rounds: i64,
    /// the proxy's binary (default ../target/release/highlander, seen from this package)
    #[argh(option)]
    highlander: Option<PathBuf>,
    /// a vmagent that can deduplicate (default ../target/peers/vmagent, seen from this package)
    #[argh(option)]
    vmagent: Option<PathBuf>,
    /// file for the results, which also go to stdout
    #[argh(option)]
    out: Option<PathBuf>,
}

pub fn run(options: &Options) -> Result<(), Fault> {
    let mut text = machine::describe("One large request", &[])?;
    let _ = writeln!(
        text,
        "\nMedians of {} requests of {} samples, on one processor.\n\n\
         | run | ms for the large request | slowest small request meanwhile, ms |\n|---|--:|--:|",
        options.rounds, options.samples
    );
    for name in ["names", "labels", "vmagent"] {
        let all = measure(options, name)?;
        let [large, small] = [0, 1].map(|place| {
            let mut times = Vec::from_iter(all.iter().map(|it| it[place]));
            times.sort();
            times[times.len() / 2].as_secs_f64() * 1000.0
        });
        let _ = writeln!(text, "| {name} | {large:.0} | {small:.1} |");
    }
    println!("{text}");
    options.out.as_ref().map_or(Ok(()), |out| fs::write(out, &text).during(out.display()))
}

/// Returns the time of each large request, and that of the slowest small one beside it.
fn measure(options: &Options, name: &str) -> Result<Vec<[Duration; 2]>, Fault> {
    let (folder, endpoint) = (Folder::create()?, Endpoint::start()?);
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports()?.0));
    let own = format!("-l {address} -r http://{} --cores 1", endpoint.address);
    let (binary, flags) = match name {
        "names" => (options.highlander.clone(), own),
        "labels" => (options.highlander.clone(), own + " --replica-labels prometheus_replica"),
        _ => (
            Some(vmagent_binary(options.vmagent.clone())),
            vmagent_flags(address, endpoint.address),
        ),
    };
    let mut argv = vec![programs::binary(binary.as_deref())?.to_string_lossy().into_owned()];
    argv.extend(flags.split(' ').map(str::to_owned));
    let mut cores = programs::all_cores()?;
    cores.truncate(1);
    let mut child =
        Child::start(&Recipe { name: name.into(), argv, cores }, &folder.0, Pipes::None)?;
    wait_until_ready(&mut child, || TcpStream::connect(address).map(drop).during(address))?;
    let replica = Replica { number: 0, shards: 1, is_labelled: name != "names" };
    let round = Round::of(&Arc::new(Fleet::new(&KUBERNETES, options.samples)), replica);
    let body = |samples: usize, round_ms: i64| {
        let series = (0..samples).map(|series| (series, 0.0)).collect();
        body_of(&round.fleet, replica, &Batch { shard: 0, series }, round_ms)
    };
    let push = |client: &mut Client, group: usize, body: &[u8]| {
        let began = Instant::now();
        match client.push_body(&round.path(group), body)? {
            200..300 => Ok(began.elapsed()),
            status => Err(Fault(format!("{name}: a request was refused with {status}"))),
        }
    };
    let open = || Client::open_with_timeout(address, ANSWER_TIMEOUT);
    let (mut large_client, mut small_client, mut all) = (open()?, open()?, Vec::new());
    let began_ms = now_ms()?.cast_signed() - options.rounds * INTERVAL_MS;
    for number in 0..options.rounds.max(1) {
        let large = body(options.samples, began_ms + number * INTERVAL_MS);
        all.push(thread::scope(|scope| {
            let (large, mut slowest) =
                (scope.spawn(|| push(&mut large_client, 0, &large)), Duration::ZERO);
            while !large.is_finished() {
                let small = body(SMALL_SAMPLES, now_ms()?.cast_signed());
                slowest = slowest.max(push(&mut small_client, 1, &small)?);
                thread::sleep(SMALL_EVERY);
            }
            Ok::<_, Fault>([large.join().expect("it does not panic")?, slowest])
        })?);
    }
    Ok(all)
}
