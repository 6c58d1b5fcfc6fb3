//! The command line as written: every value is still a string.
//!
//! [`crate::config`] parses the values. Keeping that out of here lets it report all faults of a
//! command line at once, not only the first.
//!
//! # To add a flag
//!
//! A flag is a field with a doc comment in this file, and a line in `KEYS` in `src/config/keys.rs`,
//! which also makes it a key of the configuration file. `src/config.rs` parses and validates its
//! value. Describe the flag in `docs/configuration.md` and list its key in the chart's
//! `_helpers.tpl`: tests compare both. `src/server/changes.rs` must say whether a reload can change
//! it.

mod comparison;
mod completions;
mod help;
mod spelling;

use argh::{ArgsInfo, FromArgs};

pub use self::comparison::{DEFAULT_RATE, Repair, Verify};
use crate::base::secret::Secret;
use spelling::{PlainArgs, advice_on_flag, plain_args};

/// Highly available reverse proxy for Prometheus remote_write. Several Prometheus servers that
/// scrape the same targets push to it; one of them, the promoted source, reaches the storage.
#[derive(FromArgs, ArgsInfo, Clone, Debug, Default)]
#[argh(help_triggers("-h", "--help", "help"))]
pub struct Cli {
    /// configuration file; flags win over it
    #[argh(option, arg_name = "file")]
    pub config: Option<String>,

    /// address to listen on, repeatable (default 0.0.0.0:9091)
    #[argh(option, short = 'l', arg_name = "address")]
    pub listen: Vec<String>,

    /// file with TLS and users for those who push, in the format of Prometheus' web.config.file; read
    /// again when it changes
    #[argh(option, arg_name = "file")]
    pub web_config: Option<String>,

    /// path that is passed on although it administers the storage, or reads one at a loopback address;
    /// may end in *; repeatable (default none)
    #[argh(option, arg_name = "path")]
    pub allow_paths: Vec<String>,

    /// address for metrics and health, never for data (default: none)
    #[argh(option, arg_name = "address")]
    pub admin: Option<String>,

    /// file with TLS and users for the admin listener, in the format of Prometheus' web.config.file;
    /// read again when it changes
    #[argh(option, arg_name = "file")]
    pub admin_web_config: Option<String>,

    /// endpoint; a write path replaces the request's, and any other is put before it; the queries are joined; none:
    /// a trial that stores nothing (default http://localhost:9090)
    #[argh(option, short = 'r', arg_name = "url")]
    pub remote: Option<String>,

    /// user name for the endpoint's basic auth
    #[argh(option, short = 'u', arg_name = "name")]
    pub remote_user: Option<String>,

    /// password for the endpoint's basic auth; visible to everyone who may run ps
    #[argh(option, short = 'p', arg_name = "password")]
    pub remote_password: Option<Secret>,

    /// file that holds the password for the endpoint's basic auth
    #[argh(option, arg_name = "file")]
    pub remote_password_file: Option<String>,

    /// CA certificates that an https endpoint is verified with, if not those of the system
    #[argh(option, arg_name = "file")]
    pub remote_ca_file: Option<String>,

    /// client certificate for an https endpoint
    #[argh(option, arg_name = "file")]
    pub remote_cert_file: Option<String>,

    /// key of that certificate
    #[argh(option, arg_name = "file")]
    pub remote_key_file: Option<String>,

    /// name that the endpoint's certificate must have, if not the host of its URL
    #[argh(option, arg_name = "name")]
    pub remote_server_name: Option<String>,

    /// further path whose requests get the endpoint's credentials, as writes do; repeatable
    #[argh(option, arg_name = "path")]
    pub remote_lend_credentials_to: Vec<String>,

    /// accept any certificate from an https endpoint
    #[argh(switch)]
    pub remote_insecure_skip_verify: Option<bool>,

    /// longest wait for the endpoint to connect, to take a request and to answer it, each
    /// (default 30s)
    #[argh(option, arg_name = "duration")]
    pub remote_timeout: Option<String>,

    /// interval at which silent sources are looked for (default 1s)
    #[argh(option, short = 't', arg_name = "duration")]
    pub health_tick: Option<String>,

    /// a source without a connection is lost after this silence (default 5s)
    #[argh(option, short = 'e', arg_name = "duration")]
    pub health_expiry: Option<String>,

    /// a source with an open connection is lost at the latest after this silence, unless its scrapes
    /// are further apart (default 90s)
    #[argh(option, arg_name = "duration")]
    pub health_expiry_max: Option<String>,

    /// name of this instance, sent as X-Highlander-Instance (default a random one)
    #[argh(option, short = 'i', arg_name = "id")]
    pub instance_id: Option<String>,

    /// what tells sources apart: auto, user (the authenticated user), or connection (one connection, one
    /// source) (default auto)
    #[argh(option, arg_name = "how")]
    pub source_identity: Option<String>,

    /// address or network of load balancers whose PROXY header and X-Forwarded-For are believed;
    /// repeatable (default none)
    #[argh(option, arg_name = "network")]
    pub trusted_proxies: Vec<String>,

    /// header that names a tenant, besides X-Scope-OrgID, THANOS-TENANT, AccountID and ProjectID;
    /// with Authorization each user or token is a tenant; repeatable (default none)
    #[argh(option, arg_name = "name")]
    pub tenant_headers: Vec<String>,

    /// external label that only tells replicas apart: it names the source, and is removed from all
    /// series; repeatable, or none (default prometheus_replica,__replica__)
    #[argh(option, arg_name = "name")]
    pub replica_labels: Vec<String>,

    /// external label that names the group, such as cluster; it stays on the series; repeatable
    /// (default none)
    #[argh(option, arg_name = "name")]
    pub group_labels: Vec<String>,

    /// whether highlander_weight counts: true, or false (only rules give weights) (default true)
    #[argh(option, arg_name = "choice")]
    pub trust_weight: Option<String>,

    /// largest request body (default 32MiB)
    #[argh(option, arg_name = "size")]
    pub max_body: Option<String>,

    /// use of a standby's samples: series (they fill missed scrapes), source (only gaps in which the
    /// promoted source was away), or off (they are dropped unread) (default series)
    #[argh(option, arg_name = "mode")]
    pub merge: Option<String>,

    /// longest time that a sample waits for another source, and the most that a
    /// standby runs ahead of the storage (default 2m)
    #[argh(option, arg_name = "duration")]
    pub hold_window: Option<String>,

    /// longest time that the promoted source waits while standbys fill a time in
    /// which it was away (default 10m)
    #[argh(option, arg_name = "duration")]
    pub gap_wait: Option<String>,

    /// time for which a replica that has just started leaves the seat to an older
    /// one (default 10m with rules, else 0s)
    #[argh(option, arg_name = "duration")]
    pub failback_delay: Option<String>,

    /// memory for ledgers and held requests, over all groups (default 512MiB)
    #[argh(option, arg_name = "size")]
    pub hold_memory: Option<String>,

    /// folder in which held requests outlive the process, or none; its own is below ~/.local/state (default: its own)
    #[argh(option, arg_name = "folder")]
    pub hold_dir: Option<String>,

    /// largest size of that folder, then standbys are answered 503 (default 2GiB)
    #[argh(option, arg_name = "size")]
    pub hold_dir_size: Option<String>,

    /// largest decompressed size of a body that has to be read (default 64MiB)
    #[argh(option, arg_name = "size")]
    pub max_decoded: Option<String>,

    /// a promoted source whose newest scrape is older than this gives way to a fresher one (default
    /// never)
    #[argh(option, arg_name = "duration")]
    pub max_lag: Option<String>,

    /// a promoted source that has less than this part of a replica's series gives way to that one; 0%:
    /// never (default 80%)
    #[argh(option, arg_name = "part")]
    pub min_coverage: Option<String>,

    /// file that keeps the promoted source over a restart
    #[argh(option, arg_name = "file")]
    pub state: Option<String>,

    /// most connections at a time, further ones are answered 503 (default 10000)
    #[argh(option, arg_name = "number")]
    pub max_connections: Option<String>,

    /// most groups, 10000 at most, in a cluster 1000; further ones are answered 503 (default 1000)
    #[argh(option, arg_name = "number")]
    pub max_groups: Option<String>,

    /// most sources of one group, 1000 at most, further ones are answered 503 (default 64)
    #[argh(option, arg_name = "number")]
    pub max_sources: Option<String>,

    /// number of event loops, one a core (default all)
    #[argh(option, arg_name = "number")]
    pub cores: Option<String>,

    /// auto, uring or epoll (default auto)
    #[argh(option, arg_name = "driver")]
    pub driver: Option<String>,

    /// longest wait for requests in flight at the end (default 30s)
    #[argh(option, arg_name = "duration")]
    pub shutdown_timeout: Option<String>,

    /// text or json (default text)
    #[argh(option, arg_name = "format")]
    pub log_format: Option<String>,

    /// error, warn, info or debug (default info)
    #[argh(option, arg_name = "level")]
    pub log_level: Option<String>,

    /// print the version and exit
    #[argh(switch, short = 'V')]
    pub version: bool,

    /// UDP address on which the nodes of a cluster talk (default port 6746)
    #[argh(option, short = 'b', arg_name = "address")]
    pub cluster_bind: Option<String>,

    /// peers of the cluster, host:port, with commas between them; repeatable
    #[argh(option, short = 'c', arg_name = "peers")]
    pub cluster_connect: Vec<String>,

    /// address at which the other nodes reach this one, if it is not the bound one
    #[argh(option, arg_name = "address")]
    pub cluster_advertise: Option<String>,

    /// name of the cluster: nodes with another one are ignored (default highlander)
    #[argh(option, arg_name = "name")]
    pub cluster_name: Option<String>,

    /// file with the keys of the cluster: 32 bytes in base64 a line, the first one encrypts
    #[argh(option, arg_name = "file")]
    pub cluster_key_file: Option<String>,

    /// allow a cluster without a key on addresses other than loopback
    #[argh(switch)]
    pub cluster_insecure: Option<bool>,

    /// number of nodes, 3 or more: a node leads only with the leases of a majority
    #[argh(option, arg_name = "number")]
    pub cluster_size: Option<String>,

    /// take the leases from an etcd instead: etcd://host:2379,host:2379, or etcds:// with TLS;
    /// repeatable
    #[argh(option, arg_name = "url")]
    pub cluster_lease: Vec<String>,

    /// CA certificates that the etcd is verified with, if not those of the system
    #[argh(option, arg_name = "file")]
    pub cluster_lease_ca_file: Option<String>,

    /// client certificate for the etcd
    #[argh(option, arg_name = "file")]
    pub cluster_lease_cert_file: Option<String>,

    /// key of that certificate
    #[argh(option, arg_name = "file")]
    pub cluster_lease_key_file: Option<String>,

    /// user of the etcd
    #[argh(option, arg_name = "name")]
    pub cluster_lease_user: Option<String>,

    /// file with the password of that user
    #[argh(option, arg_name = "file")]
    pub cluster_lease_password_file: Option<String>,

    /// relay (a source reaches any node) or mirror (it pushes to every node) (default relay)
    #[argh(option, arg_name = "mode")]
    pub cluster_mode: Option<String>,

    /// whether the node that would lead next gets copies of held and delivered requests: true or false
    /// (default true)
    #[argh(option, arg_name = "choice")]
    pub cluster_copies: Option<String>,

    /// longest wait for the peers at the start; unless set, 40s if they have names (default 5s)
    #[argh(option, arg_name = "duration")]
    pub cluster_settle: Option<String>,

    /// what to do instead of serving
    #[argh(subcommand)]
    pub command: Option<Command>,
}

/// Commands that do not serve.
#[derive(FromArgs, ArgsInfo, Clone, Debug)]
#[argh(subcommand)]
pub enum Command {
    /// Checks a configuration file.
    Check(Check),
    /// Prints completions for a shell.
    Completions(Completions),
    /// Steers a running node.
    Ctl(Ctl),
    /// Shows a failover.
    Demo(Demo),
    /// Prints the state of a running node.
    Status(Status),
    /// Compares a storage with the replicas.
    Verify(Verify),
    Repair(Repair),
}

/// Address of a node's admin listener, and the credentials for it.
#[derive(Clone, Copy, Debug)]
pub struct AdminTarget<'o> {
    /// `HOST:PORT`, or `https://HOST:PORT`.
    pub admin: &'o str,
    pub user: Option<&'o str>,
    pub password_file: Option<&'o str>,
    /// Certificates to trust the listener by.
    pub ca_file: Option<&'o str>,
    /// Client certificate and its key.
    pub certificate: Option<(&'o str, &'o str)>,
}

/// Declares a command that asks a running node: the flags for reaching it come first, then its own.
macro_rules! admin_command {
    ($(#[$about:meta])* $name:ident { $($own:tt)* }) => {
        #[derive(FromArgs, ArgsInfo, Clone, Debug, Default)]
        $(#[$about])*
        pub struct $name {
            /// the node's admin listener, https://HOST:PORT if it speaks TLS (default 127.0.0.1:9092)
            #[argh(option, arg_name = "address")]
            pub admin: Vec<String>,

            /// user name, if the listener asks for one
            #[argh(option, arg_name = "name")]
            pub user: Vec<String>,

            /// file that holds the password
            #[argh(option, arg_name = "file")]
            pub password_file: Vec<String>,

            /// CA certificates that the listener is verified with, if not those of the system
            #[argh(option, arg_name = "file")]
            pub ca_file: Vec<String>,

            /// client certificate for the listener
            #[argh(option, arg_name = "file")]
            pub cert_file: Vec<String>,

            /// key of that certificate
            #[argh(option, arg_name = "file")]
            pub key_file: Vec<String>,

            $($own)*
        }

        impl $name {
            /// Fails if a certificate lacks its key, or a key its certificate.
            pub fn admin_target(&self) -> Result<AdminTarget<'_>, &'static str> {
                if self.cert_file.is_empty() != self.key_file.is_empty() {
                    return Err("--cert-file and --key-file are needed together");
                }
                Ok(AdminTarget {
                    admin: last(&self.admin).unwrap_or(ADMIN),
                    user: last(&self.user),
                    password_file: last(&self.password_file),
                    ca_file: last(&self.ca_file),
                    certificate: last(&self.cert_file).zip(last(&self.key_file)),
                })
            }
        }
    };
}

/// The last of a repeated flag counts, so that a script can append its own to a command that the status offers.
fn last(values: &[String]) -> Option<&str> {
    values.last().map(String::as_str)
}

admin_command! {
    /// Steer a running node: promote a source, keep it promoted whatever the weights are (pin, unpin),
    /// replace it wherever it is promoted (drain), let another node lead the groups (handover), or read
    /// the configuration again (reload). Waits until that is done without losing a sample; exits 0 if it is.
    /// Only skip loses data: it drops the request that holds up a queue, or a group's held samples that
    /// an endpoint refuses, and prints what they were. acknowledge takes past losses out of the headline.
    /// retire forgets a silent group that is gone for good.
    /// To look only: status, and explain, which says who sends a series and what of it is stored.
    #[argh(subcommand, name = "ctl")]
    Ctl {
        /// promote, pin, unpin, drain, handover, reload, skip, acknowledge, retire, status or explain
        #[argh(positional)]
        pub act: String,

        /// for explain: the series, as a selector of PromQL
        #[argh(positional)]
        pub series: Option<String>,

        /// the group, if there are several
        #[argh(option, arg_name = "name")]
        pub group: Option<String>,

        /// the tenant of the group, if it has one
        #[argh(option, arg_name = "name")]
        pub tenant: Option<String>,

        /// the source, as the status calls it
        #[argh(option, arg_name = "name")]
        pub source: Option<String>,

        /// for skip: the endpoint, if several have a queue
        #[argh(option, arg_name = "name")]
        pub endpoint: Option<String>,

        /// for skip: drop all requests of a source that is set aside
        #[argh(switch)]
        pub all: bool,

        /// do not wait until it is done
        #[argh(switch)]
        pub no_wait: bool,
    }
}

admin_command! {
    /// Print the state of a running node: what is wrong and what to do, replicas, storages and nodes,
    /// losses and failovers. Exits 0 if it is ready.
    #[argh(subcommand, name = "status")]
    Status {
        /// exit 1 also if the node sees fewer nodes than this, itself included
        #[argh(option, arg_name = "count", default = "1")]
        pub nodes: usize,

        /// print the status as JSON
        #[argh(switch)]
        pub json: bool,

        /// show all groups, and not only those with a problem
        #[argh(switch)]
        pub all: bool,
    }
}

/// The words behind `ctl` that are no command of their own.
const ACTIONS: [&str; 10] = [
    "explain",
    "promote",
    "pin",
    "unpin",
    "drain",
    "handover",
    "reload",
    "skip",
    "acknowledge",
    "retire",
];

/// Default address of the admin listener.
const ADMIN: &str = "127.0.0.1:9092";

/// Name all faults of a configuration file, each with its line. Exits 0 if there are none, else 2.
/// Flags before it count as they would for the server.
#[derive(FromArgs, ArgsInfo, Clone, Debug, Default)]
#[argh(subcommand, name = "check")]
pub struct Check {
    /// the file
    #[argh(positional)]
    pub file: String,
}

/// Show a failover, and a target that only the standbys reach, in under 30 seconds, with built-in
/// senders and endpoint. Exits 0 only when nothing is missing or overlaps.
#[derive(FromArgs, ArgsInfo, Clone, Debug, Default)]
#[argh(subcommand, name = "demo")]
pub struct Demo {
    /// keep running, with a status page, and take commands that break things
    #[argh(switch)]
    pub serve: bool,
}

/// Print the completions for a shell.
#[derive(FromArgs, ArgsInfo, Clone, Debug, Default)]
#[argh(subcommand, name = "completions")]
pub struct Completions {
    /// bash, fish or zsh
    #[argh(positional)]
    pub shell: String,
}

impl Completions {
    /// Returns `None` for an unknown shell.
    pub fn script(&self) -> Option<String> {
        completions::script(&self.shell, &Cli::get_args_info())
    }
}

/// Reasons to exit right after the command line was read.
#[derive(Debug, PartialEq, Eq)]
pub enum Exit {
    /// Text to print before exit code 0.
    Help(String),
    /// Text to print before exit code 2.
    Fault(String),
}

impl Cli {
    /// `args` do not hold the program's name.
    pub fn parse(args: &[String]) -> Result<Cli, Exit> {
        let PlainArgs { args, switched_off } =
            plain_args(args, &Cli::get_args_info()).map_err(Exit::Fault)?;
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let mut cli =
            Cli::from_args(&["highlander"], &args).map_err(|early| match early.status {
                Ok(()) => Exit::Help(help::help(&Cli::get_args_info(), &args)),
                Err(()) => Exit::Fault(fault(&early.output, &args)),
            })?;
        // The others are off unless they are given.
        for (name, switch) in [
            ("--remote-insecure-skip-verify", &mut cli.remote_insecure_skip_verify),
            ("--cluster-insecure", &mut cli.cluster_insecure),
        ] {
            if switched_off.contains(&name) {
                *switch = Some(false);
            }
        }
        // Ignored, an address before the command would send it to whichever node has the default one.
        if let Some(Command::Ctl(Ctl { admin, .. }) | Command::Status(Status { admin, .. })) =
            &mut cli.command
        {
            admin.splice(..0, cli.admin.clone());
        }
        Ok(cli)
    }
}

/// Returns the parser's message without any value, which may be a secret.
fn fault(output: &str, args: &[&str]) -> String {
    // All options are strings, so only an option that is given twice can't be parsed.
    if let Some(rest) = output.strip_prefix("Error parsing option '") {
        return format!("{} is given twice", rest.split('\'').next().unwrap_or_default());
    }
    let Some(argument) = output.strip_prefix("Unrecognized argument: ").map(str::trim_end) else {
        return output.to_owned();
    };
    let at = args.iter().position(|arg| argument.trim_matches('"') == *arg).unwrap_or(args.len());
    let is_password = |arg: &&str| matches!(*arg, "-p" | "--remote-password");
    if !argument.starts_with("--") && args[..at].iter().any(is_password) {
        return "an argument behind the password is none: a value with a blank needs quotes".into();
    }
    let program = Cli::get_args_info();
    if ACTIONS.contains(&argument) && at == 0 {
        return format!("did you mean: highlander ctl {argument}");
    }
    let command = args[..at].iter().find(|arg| program.commands.iter().any(|it| it.name == **arg));
    if (command, argument) == (Some(&"check"), "--config") {
        return "Usage: highlander check FILE".into();
    }
    match advice_on_flag(argument.trim_matches('"'), command.copied(), &program) {
        Some(advice) => format!("{}: {advice}", output.trim_end()),
        None => output.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str]) -> Result<Cli, Exit> {
        Cli::parse(&args.iter().map(|arg| (*arg).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn the_originals_short_letters_are_understood() {
        let cli = parse(&[
            "-l", "a:1", "-l", "b:2", "-r", "http://c", "-t", "2s", "-e", "9s", "-i", "7", "-u",
            "me", "-p", "secret",
        ])
        .expect("all of these are flags");
        assert_eq!(cli.listen, ["a:1", "b:2"]);
        assert_eq!(cli.remote.as_deref(), Some("http://c"));
        assert_eq!(cli.health_tick.as_deref(), Some("2s"));
        assert_eq!(cli.health_expiry.as_deref(), Some("9s"));
        assert_eq!(cli.instance_id.as_deref(), Some("7"));
        assert_eq!(cli.remote_user.as_deref(), Some("me"));
        assert_eq!(cli.remote_password, Some(Secret("secret".into())));
    }

    #[test]
    fn the_last_admin_address_counts_even_before_the_command() {
        let admin = |args: &[&str]| match parse(args).expect("good flags").command {
            Some(Command::Status(it)) => it.admin_target().map(|it| it.admin.to_owned()).ok(),
            _ => None,
        };
        assert_eq!(admin(&["--admin", "a:1", "status"]).as_deref(), Some("a:1"));
        let three = ["--admin", "a:1", "status", "--admin", "b:2", "--admin", "c:3"];
        assert_eq!(admin(&three).as_deref(), Some("c:3"));
    }

    #[test]
    fn peers_may_be_named_one_by_one() {
        let cli = parse(&["--cluster-connect", "a", "-c=b", "--cluster-lease=etcd://a:1"]);
        assert_eq!(cli.expect("good flags").cluster_connect, ["a", "b"]);
    }

    #[test]
    fn a_switch_that_is_off_is_set_and_one_that_is_not_given_is_left_to_the_file() {
        let of = |args: &[&str]| parse(args).expect("good flags").cluster_insecure;
        let found = [&["--cluster-insecure=no"][..], &["--cluster-insecure=yes"], &[]].map(of);
        assert_eq!(found, [Some(false), Some(true), None]);
    }

    #[test]
    fn no_fault_of_a_command_line_reveals_a_password() {
        let cases: [(&[&str], &str); 7] = [
            (&["--remote-pasword=geheim"], "Unrecognized argument: --remote-pasword: did you"),
            (&["-p=geheim", "-p=geheim"], "-p is given twice"),
            (&["-pgeheim"], "-p*** can be -p with its value"),
            (&["-p", "geheim", "-p", "geheim"], "-p is given twice"),
            (&["--remote-password", "a", "geheim"], "an argument behind the password is none"),
            (&["-p", "a", "-geheim"], "an argument behind the password is none"),
            (&["-p", "a", "check", "a.yml", "geheim"], "an argument behind the password is none"),
        ];
        for (args, expected) in cases {
            let Err(Exit::Fault(found)) = parse(args) else { panic!("{args:?} is no fault") };
            assert!(found.starts_with(expected) && !found.contains("geheim"), "{args:?}: {found}");
        }
        for (args, argument) in
            [(["check", "a.yml", "b.yml"], "b.yml"), (["check", "-p", "a"], "-p")]
        {
            let expected = Exit::Fault(format!("Unrecognized argument: {argument}\n"));
            assert_eq!(parse(&args).err(), Some(expected));
        }
    }

    #[test]
    fn help_is_no_fault_and_an_unknown_flag_is() {
        assert!(matches!(parse(&["--help"]), Err(Exit::Help(text)) if text.contains("--listen")));
        assert!(
            matches!(parse(&["--nonsense"]), Err(Exit::Fault(text)) if text.contains("nonsense"))
        );
    }
}
