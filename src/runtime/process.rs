//! Resource limits and statistics of this process.
//!
//! The usual soft limit is 1024 file descriptors. Once it is reached, no connection can be
//! accepted, not even to refuse it, and the promoted source's request can't connect to the
//! endpoint.

use std::fs;
use std::path::Path;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::base::limits::{ADMIN_DESCRIPTORS, DESCRIPTORS_RESERVED, QUEUE_DESCRIPTORS};

#[derive(Clone, Copy, Debug)]
pub struct ProcessStats {
    /// CPU time of all threads.
    pub cpu_seconds: f64,
    pub resident_bytes: f64,
    pub threads: f64,
    pub open_fds: f64,
    pub max_fds: f64,
}

/// Reads the statistics, `None` where `/proc` can't be read.
pub fn read_stats() -> Option<ProcessStats> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The program's name comes second, in brackets, and may contain anything.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<f64>().ok();
    let ticks = rustix::param::clock_ticks_per_second() as f64;
    let max = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    Some(ProcessStats {
        cpu_seconds: (field(14)? + field(15)?) / ticks,
        threads: field(20)?,
        resident_bytes: field(24)? * rustix::param::page_size() as f64,
        open_fds: fs::read_dir("/proc/self/fd").ok()?.count() as f64,
        max_fds: max.map_or(f64::INFINITY, |max| max as f64),
    })
}

/// Lets the allocator return memory to the system that has been free for a few seconds. By itself, mimalloc does that only
/// when one of its pages is freed, which in a quiet process may be never.
pub fn return_free_memory() {
    mimalloc::collect(false);
}

/// Returns the lowest memory limit of this process' control group and those above it.
pub fn memory_limit() -> Option<usize> {
    lowest_memory_limit(|path| fs::read_to_string(path).ok())
}

fn lowest_memory_limit(read: impl Fn(&str) -> Option<String>) -> Option<usize> {
    let of_hierarchy = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (root, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            "memory" => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => return None,
        };
        let limit = |it: &Path| {
            read(&format!("{root}{}/{file}", it.to_str()?.trim_end_matches('/')))?
                .trim()
                .parse()
                .ok()
        };
        Path::new(group).ancestors().filter_map(limit).min()
    };
    read("/proc/self/cgroup")?.lines().filter_map(of_hierarchy).min()
}

/// Returns whether this process has three quarters of the memory that its control group or the
/// machine can give it.
pub fn is_short_of_memory() -> bool {
    has_most_memory(|path| fs::read_to_string(path).ok())
}

fn has_most_memory(read: impl Fn(&str) -> Option<String>) -> bool {
    let bytes_in = |path: &str, field: &str| {
        let text = read(path)?;
        let value = text.lines().find_map(|line| line.strip_prefix(field))?;
        Some(value.trim().strip_suffix(" kB")?.parse::<usize>().ok()?.saturating_mul(1024))
    };
    let Some(resident) = bytes_in("/proc/self/status", "VmRSS:") else { return false };
    let of_machine = bytes_in("/proc/meminfo", "MemAvailable:").map(|it| it + resident);
    of_machine.into_iter().chain(lowest_memory_limit(&read)).any(|it| resident >= it / 4 * 3)
}

/// Raises the limit of descriptors as far as allowed, and returns the number of source connections
/// that fit beside `others`. Each may need `per_connection` descriptors for its endpoints, besides
/// its own.
pub fn connections_that_fit(per_connection: usize, others: usize) -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let current = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    };
    let descriptors =
        current.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    connections_within_limit(descriptors, per_connection, others)
}

/// Descriptors of a queue with this many connections to its endpoint. Each connection takes two,
/// see [`crate::upstream::conn`].
pub fn queue_descriptors(in_flight_max: usize) -> usize {
    QUEUE_DESCRIPTORS + 2 * in_flight_max
}

/// Returns the file descriptors to reserve for the admin listener, if there is one.
pub fn admin_descriptors(is_there: bool) -> usize {
    if is_there { ADMIN_DESCRIPTORS } else { 0 }
}

fn connections_within_limit(descriptors: usize, per_connection: usize, others: usize) -> usize {
    (descriptors.saturating_sub(DESCRIPTORS_RESERVED + others) / (1 + per_connection)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_knows_this_process() {
        let process = read_stats().expect("there is /proc");
        assert!(process.resident_bytes > 1e6 && process.threads >= 1.0);
        assert!(process.open_fds >= 3.0 && process.max_fds >= process.open_fds);
        assert!(process.cpu_seconds >= 0.0);
    }

    #[test]
    fn endpoint_descriptors_count_for_each_connection_and_others_once() {
        assert_eq!(connections_within_limit(1064, 1, 0), 500);
        assert_eq!(connections_within_limit(1064, 4, 0), 200);
        assert_eq!(connections_within_limit(1064 + 77, 4, 77), 200);
        assert_eq!(
            (connections_within_limit(1064, 0, 0), connections_within_limit(10, 32, 0)),
            (1000, 1)
        );
    }

    #[test]
    fn memory_is_short_near_the_limit_of_the_control_group_or_of_the_machine() {
        for (limit, available, expected) in [
            ("max", "MemAvailable:    9000 kB", false),
            ("1024000", "MemAvailable:    9000 kB", false),
            ("409600", "MemAvailable:    9000 kB", true),
            ("max", "MemAvailable:     100 kB", true),
        ] {
            let files = [
                ("/proc/self/status", "Name:\thighlander\nVmRSS:\t     300 kB\n"),
                ("/proc/self/cgroup", "0::/\n"),
                ("/sys/fs/cgroup/memory.max", limit),
                ("/proc/meminfo", available),
            ];
            let read = |path: &str| Some(files.iter().find(|it| it.0 == path)?.1.into());
            assert_eq!(has_most_memory(read), expected, "{limit}, {available}");
        }
    }

    #[test]
    fn the_lowest_memory_limit_on_the_way_to_the_root_counts() {
        for (groups, expected) in [
            ("0::/pod/app\n", Some(300)),
            ("0::/\n", None),
            ("3:cpu:/x\n2:memory:/docker/1\n", Some(200)),
        ] {
            let files = [
                ("/proc/self/cgroup", groups),
                ("/sys/fs/cgroup/pod/app/memory.max", "max\n"),
                ("/sys/fs/cgroup/pod/memory.max", "300\n"),
                ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "200\n"),
            ];
            assert_eq!(
                lowest_memory_limit(|path| Some(files.iter().find(|it| it.0 == path)?.1.into())),
                expected
            );
        }
    }
}
