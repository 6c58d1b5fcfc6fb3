//! The settings that every scenario shares.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::candidate::Programs;
use super::child::Recipe;
use super::{machine, proc};
use crate::fault::Fault;
use crate::load::Shape;
use crate::tls::Certificate;

/// Settings of every scenario.
pub struct Settings {
    pub programs: Programs,
    /// The certificate of candidates that are pushed to over TLS.
    pub certificate: Certificate,
    pub requests: Option<u64>,
    pub warmup: u64,
    pub send: Shape,
    pub candidate_core: usize,
    pub load_core: usize,
    pub interrupted: Arc<AtomicBool>,
}

impl Settings {
    /// Settings of this run for the head of the results.
    pub fn describe(&self) -> Vec<(&'static str, String)> {
        vec![
            ("candidate", format!("core {}", self.candidate_core)),
            ("load and sink", format!("core {}, requests sent {}", self.load_core, self.send)),
            ("haproxy", machine::version("haproxy", "-v")),
            ("haproxy's TLS", machine::output_line("haproxy", "-vv", "Running on OpenSSL")),
            ("nginx", machine::version("nginx", "-v")),
        ]
    }

    /// A fault once a signal has asked for the end; Drop then ends the children.
    pub fn check_interrupted(&self) -> Result<(), Fault> {
        // Relaxed: a lone flag.
        let interrupted = self.interrupted.load(Ordering::Relaxed);
        if interrupted { Err(Fault(String::from("interrupted"))) } else { Ok(()) }
    }

    /// A part of this program as a process of its own, on the load's core.
    pub fn own_part(&self, name: &str, args: &[&str]) -> Recipe {
        let own = self.programs.own.to_string_lossy().into_owned();
        let args = args.iter().map(|arg| (*arg).to_owned());
        let argv = std::iter::once(own).chain(args).collect();
        Recipe { name: name.to_owned(), argv, cores: self.load_core.to_string() }
    }

    pub fn candidate_cores(&self, cores: usize) -> std::ops::Range<usize> {
        self.candidate_core..self.candidate_core + cores
    }

    pub fn candidate_cpu_list(&self, cores: usize) -> String {
        let list: Vec<String> = self.candidate_cores(cores).map(|core| core.to_string()).collect();
        list.join(",")
    }

    /// Seconds that the candidate's cores were busy so far, with any process.
    pub fn candidate_busy_s(&self, cores: usize) -> Result<f64, Fault> {
        self.candidate_cores(cores).map(proc::core_busy_s).sum()
    }
}
