//! The highest rate of one pair: both replicas push a backlog as fast as it is taken.
//!
//! All bodies are made before, so the load costs little. The shards stay within a second of each other in their
//! samples' time, as those of healthy replicas do.

use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Instant;

use argh::FromArgs;

use crate::body::now_ms;
use crate::endpoint::Endpoint;
use crate::fault::{During, Fault};
use crate::fleet::{Fleet, KUBERNETES, Replica, TARGET_SERIES};
use crate::programs;
use crate::replica::{ANSWER_TIMEOUT, INTERVAL_MS, Round, body_of, samples_of};
use crate::runner::bench::{Folder, free_ports, wait_until_ready};
use crate::runner::child::{Child, Pipes, Recipe};
use crate::runner::http::Client;
use crate::runner::{machine, proc};

const SHARDS: usize = 4;
/// No shard is further ahead of the slowest.
const AHEAD_MS_MAX: i64 = 1000;
/// In the first rounds the table grows and learns the interval. They are not timed.
const WARM_UP_ROUNDS: i64 = 2;
/// The default `--hold-memory` is meant for this number of series.
const SERIES_OF_DEFAULT: usize = 1_500_000;

/// Measure the highest rate of one pair, on one core and on two.
#[derive(FromArgs)]
#[argh(subcommand, name = "rate")]
pub struct Options {
    /// series of the pair (default 1500000); each takes 120 bytes of memory for each scrape
    #[argh(option, default = "SERIES_OF_DEFAULT")]
    series: usize,
    /// pairs among which the series are divided, each a group of its own (default 1)
    #[argh(option, default = "1")]
    groups: usize,
    /// timed scrapes of each series (default 4)
    #[argh(option, default = "4")]
    scrapes: i64,
    /// rounds, of which the medians count (default 5)
    #[argh(option, default = "5")]
    rounds: usize,
    /// tell the replicas apart by --replica-labels, and not by names
    #[argh(switch)]
    labels: bool,
    /// the proxy's binary (default ../target/release/highlander, seen from this package)
    #[argh(option)]
    highlander: Option<PathBuf>,
    /// file for the results, which also go to stdout
    #[argh(option)]
    out: Option<PathBuf>,
}

/// The replica of a shard, and its bodies with their times since the first round. All groups send the same.
type Shard = (Arc<Round>, Vec<(i64, Vec<u8>)>);

pub fn run(options: &Options) -> Result<(), Fault> {
    let groups = options.groups.max(1);
    let series = (options.series / groups).next_multiple_of(TARGET_SERIES);
    let (fleet, rounds) =
        (Arc::new(Fleet::new(&KUBERNETES, series)), WARM_UP_ROUNDS + options.scrapes);
    let began_ms = now_ms()?.cast_signed() - rounds * INTERVAL_MS;
    let replicas = [0, 1].map(|number| {
        Round::of(&fleet, Replica { number, shards: SHARDS, is_labelled: options.labels })
    });
    let make = |round: &Arc<Round>, shard: usize| {
        let own = || round.batches.iter().filter(|batch| batch.shard == shard);
        let all =
            (0..rounds).flat_map(|number| own().map(move |batch| (number * INTERVAL_MS, batch)));
        let bodies = all.map(|(round_ms, batch)| {
            let due_ms = round_ms + (batch.due() * INTERVAL_MS as f64) as i64;
            (due_ms, body_of(&fleet, round.replica, batch, began_ms + round_ms))
        });
        (round.clone(), bodies.collect())
    };
    let shards: Vec<Shard> = thread::scope(|scope| {
        let all = replicas.iter().flat_map(|round| (0..SHARDS).map(move |shard| (round, shard)));
        let threads =
            Vec::from_iter(all.map(|(round, shard)| scope.spawn(move || make(round, shard))));
        threads.into_iter().map(|it| it.join().expect("it only computes")).collect()
    });
    let mut text = machine::describe("The highest rate of a pair", &[])?;
    let _ = writeln!(
        text,
        "\n{groups} × {series} series. Medians of {} rounds.\n\n| cores | samples a second | ns of CPU a sample | peak MiB |\n\
         |--:|--:|--:|--:|",
        options.rounds
    );
    let batches = || replicas.iter().flat_map(|round| &round.batches);
    let of_round = |number| -> usize {
        batches().map(|it| samples_of(&fleet, it, began_ms + number * INTERVAL_MS).count()).sum()
    };
    let samples = (groups * (WARM_UP_ROUNDS..rounds).map(of_round).sum::<usize>()) as f64;
    for cores in [1, 2] {
        let all = (0..options.rounds.max(1)).map(|_| measure(options, cores, &shards));
        let all = all.collect::<Result<Vec<[f64; 3]>, Fault>>()?;
        let [seconds, cpu_s, peak_mib] = [0, 1, 2].map(|place| {
            let mut values = Vec::from_iter(all.iter().map(|figures| figures[place]));
            values.sort_by(f64::total_cmp);
            values[values.len() / 2]
        });
        let (rate, ns) = (samples / seconds, cpu_s * 1e9 / samples);
        let _ = writeln!(text, "| {cores} | {rate:.0} | {ns:.0} | {peak_mib:.0} |");
    }
    println!("{text}");
    options.out.as_ref().map_or(Ok(()), |out| fs::write(out, &text).during(out.display()))
}

/// Returns the seconds, the CPU seconds and the peak of memory. A refusal is a fault.
fn measure(options: &Options, cores: usize, shards: &[Shard]) -> Result<[f64; 3], Fault> {
    let (folder, endpoint) = (Folder::create()?, Endpoint::start()?);
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports()?.0));
    let memory = 512 * options.series.div_ceil(SERIES_OF_DEFAULT);
    let labels = if options.labels { " --replica-labels prometheus_replica" } else { "" };
    let flags = format!(
        "-l {address} -r http://{} --cores {cores} --hold-memory {memory}MiB{labels}",
        endpoint.address
    );
    let mut argv =
        vec![programs::binary(options.highlander.as_deref())?.to_string_lossy().into_owned()];
    argv.extend(flags.split(' ').map(str::to_owned));
    let recipe = Recipe { name: "highlander".into(), argv, cores: programs::all_cores()? };
    let mut child = Child::start(&recipe, &folder.0, Pipes::None)?;
    wait_until_ready(&mut child, || TcpStream::connect(address).map(drop).during(address))?;
    let clients = (0..shards.len() * options.groups.max(1))
        .map(|_| Client::open_with_timeout(address, ANSWER_TIMEOUT));
    let mut clients = clients.collect::<Result<Vec<Client>, Fault>>()?;
    let timed_ms = WARM_UP_ROUNDS * INTERVAL_MS;
    push_all(&mut clients, shards, 0..timed_ms)?;
    let (began, before_s) = (Instant::now(), proc::threads_cpu_s(child.pid())?);
    push_all(&mut clients, shards, timed_ms..i64::MAX)?;
    let (seconds, cpu_s) =
        (began.elapsed().as_secs_f64(), proc::threads_cpu_s(child.pid())? - before_s);
    Ok([seconds, cpu_s, proc::peak_kib(child.pid())? as f64 / 1024.0])
}

fn push_all(
    clients: &mut [Client],
    shards: &[Shard],
    times: std::ops::Range<i64>,
) -> Result<(), Fault> {
    let fronts = Mutex::new(vec![times.start; clients.len()]);
    let moved = Vec::from_iter(clients.chunks(shards.len()).map(|_| Condvar::new()));
    let go_to = |number: usize, due_ms: i64| {
        let mut fronts = fronts.lock().expect("nobody panics with it");
        fronts[number] = due_ms;
        let (group, moved) = (number / shards.len() * shards.len(), &moved[number / shards.len()]);
        moved.notify_all();
        let is_ahead = |all: &mut Vec<i64>| {
            due_ms < i64::MAX
                && all[group..][..shards.len()].iter().any(|it| due_ms - AHEAD_MS_MAX > *it)
        };
        drop(moved.wait_while(fronts, is_ahead));
    };
    let push = |number: usize, client: &mut Client| {
        let (round, bodies) = &shards[number % shards.len()];
        let path = &round.path(number / shards.len());
        let result = bodies.iter().filter(|(due_ms, _)| times.contains(due_ms)).try_for_each(
            |(due_ms, body)| {
                go_to(number, *due_ms);
                match client.push_body(path, body)? {
                    200..300 => Ok(()),
                    status => Err(Fault(format!("a request was refused with {status}"))),
                }
            },
        );
        go_to(number, i64::MAX);
        result
    };
    thread::scope(|scope| {
        let all = clients
            .iter_mut()
            .enumerate()
            .map(|(number, client)| scope.spawn(move || push(number, client)));
        Vec::from_iter(all).into_iter().try_for_each(|it| it.join().expect("it does not panic"))
    })
}
