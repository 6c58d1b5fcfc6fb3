//! The table of the `shapes` command, in Markdown.

use super::receiver::Role;
use super::trial::Figures;
use crate::fault::Fault;

pub const HEAD: &str = "\
| shape                 |     ns |   peer | ratio |   ms/s |   peer |  MiB | peer | written | each round |
|-----------------------|-------:|-------:|------:|-------:|-------:|-----:|-----:|--------:|------------|";

/// The figures of Highlander, of its peer, and then of any further build.
type Run = Result<Vec<Figures>, Fault>;

/// Returns the medians over a shape's runs. A ratio is taken within each run.
pub fn line(name: &str, runs: &[Run]) -> String {
    let mut notes = Vec::from_iter(faults(runs).map(|fault| format!("FAILED: {fault}")));
    let runs = Vec::from_iter(runs.iter().flatten());
    let Some(first) = runs.first() else {
        return format!("| {name:21} | | | | | | | | | {} |", notes.join("; "));
    };
    let of = |place: usize, figure: fn(&Figures) -> f64| {
        median(runs.iter().map(|run| figure(&run[place])))
    };
    let ratio = |place: usize| {
        median(runs.iter().map(|run| run[0].ns_per_sample / run[place].ns_per_sample))
    };
    if notes.is_empty() {
        notes.push("once".into());
    }
    if first[1].role != Role::Vmagent {
        notes.push(format!("the peer is {}", first[1].role.name()));
    }
    for (place, further) in first.iter().enumerate().skip(2) {
        notes.push(format!(
            "{}: {:.0} ns, ratio {:.2}, {:.0} MiB, {:.0} written",
            further.role.name(),
            of(place, |it| it.ns_per_sample),
            ratio(place),
            of(place, |it| it.peak_mib),
            of(place, |it| it.written_per_sample),
        ));
    }
    let mut all = runs.iter().copied().flatten();
    if let Some(slow) = all.find(|it| it.has_lagged) {
        notes.push(format!("LAGGED ({})", slow.role.name()));
    }
    format!(
        "| {name:21} | {:6.0} | {:6.0} | {:5.2} | {:6.1} | {:6.1} | {:4.0} | {:4.0} | {:7.0} | {} |",
        of(0, |it| it.ns_per_sample),
        of(1, |it| it.ns_per_sample),
        ratio(1),
        of(0, |it| it.cpu_ms_per_s),
        of(1, |it| it.cpu_ms_per_s),
        of(0, |it| it.peak_mib),
        of(1, |it| it.peak_mib),
        of(0, |it| it.written_per_sample),
        notes.join("; "),
    )
}

/// Returns the faults of all runs, since a median must not hide a lost round.
pub fn faults(runs: &[Run]) -> impl Iterator<Item = &str> {
    let broken = runs.iter().filter_map(|run| run.as_ref().err().map(|fault| fault.0.as_str()));
    broken.chain(runs.iter().flatten().flatten().filter_map(|it| it.fault.as_deref()))
}

/// There is at least one value.
fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(own_ns: f64, peer_ns: f64, fault: Option<&str>) -> Run {
        let figures = |role, ns_per_sample, fault: Option<&str>| Figures {
            role,
            ns_per_sample,
            cpu_ms_per_s: 1.0,
            peak_mib: 2.0,
            written_per_sample: 3.0,
            has_lagged: false,
            fault: fault.map(String::from),
        };
        Ok(vec![figures(Role::Highlander, own_ns, fault), figures(Role::Vmagent, peer_ns, None)])
    }

    #[test]
    fn a_line_has_the_median_of_the_ratios_and_the_fault_of_any_run() {
        let cells = |runs: &[Run]| line("plain", runs).replace(' ', "");
        let mut runs =
            [run(100.0, 1000.0, None), run(200.0, 400.0, None), run(900.0, 3000.0, None)];
        assert_eq!(cells(&runs), "|plain|200|1000|0.30|1.0|1.0|2|2|3|once|");
        runs[2] = run(900.0, 3000.0, Some("1 missing"));
        assert!(cells(&runs).ends_with("|FAILED:1missing|"));
        assert!(cells(&[Err(Fault("ended".into()))]).ends_with("|FAILED:ended|"));
    }
}
