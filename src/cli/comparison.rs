//! The flags of `verify` and `repair`.

use argh::{ArgsInfo, FromArgs};

use crate::base::secret::Secret;

/// A repair shares the tenant's rate limit with live data. This is 40 % of Mimir's default limit.
pub const DEFAULT_RATE: u32 = 4000;

/// Declares a command with the flags of a comparison, and further ones. argh can't embed one struct in another.
macro_rules! comparing_command {
    ($(#[$($attribute:tt)*])* $name:ident { $($further:tt)* }) => {
        #[derive(FromArgs, ArgsInfo, Clone, Debug, Default)]
        $(#[$($attribute)*])*
        pub struct $name {
            /// the storage's URL for queries, without /api/v1/query
            #[argh(option, arg_name = "url")]
            pub storage: String,

            /// a replica's URL for queries; repeatable, and all replicas have to be named
            #[argh(option, arg_name = "url")]
            pub replica: Vec<String>,

            /// the series, as a selector of PromQL for the replicas (default: up for verify, all for repair)
            #[argh(option, long = "match", arg_name = "selector")]
            pub selector: Option<String>,

            /// configuration file of Highlander, for its replica labels and an endpoint's relabelling and tenant;
            /// repair writes to that endpoint
            #[argh(option, arg_name = "file")]
            pub config: Option<String>,

            /// name of that endpoint, if there are several
            #[argh(option, arg_name = "name")]
            pub endpoint: Option<String>,

            /// query the storage with that endpoint's credentials, headers, TLS settings and proxy; the default
            /// for sigv4, oauth2 and azuread if --storage is on the endpoint's host
            #[argh(switch)]
            pub endpoint_credentials: bool,

            /// external labels that Highlander removes, separated by commas (default: those that --config lists,
            /// or else those that the stored up lacks)
            #[argh(option, arg_name = "names")]
            pub replica_labels: Vec<String>,

            /// name or URL of the replicas' remote_write entry that leads to this storage; repeatable
            #[argh(option, arg_name = "name")]
            pub replica_entry: Vec<String>,

            /// label that the storage adds to all that is written, and that must not be written; repeatable
            #[argh(option, arg_name = "name")]
            pub storage_label: Vec<String>,

            /// interval of which the storage keeps one sample (default: VictoriaMetrics'
            /// -dedup.minScrapeInterval, if it shows that)
            #[argh(option, arg_name = "duration")]
            pub storage_dedup: Option<String>,

            /// label from which Thanos takes the tenant: its --receive.split-tenant-label-name
            #[argh(option, arg_name = "name")]
            pub split_tenant_label: Option<String>,

            /// further matchers for the storage alone, such as cluster="eu", if it has other senders' series too
            #[argh(option, arg_name = "matchers")]
            pub storage_match: Option<String>,

            /// label that the replicas' own answers have and the storage lacks; repeatable
            #[argh(option, arg_name = "name")]
            pub ignore_label: Vec<String>,

            /// begin: a duration ago or now-1h, a time in RFC 3339, or seconds since 1970 (default an hour before the end)
            #[argh(option, arg_name = "time")]
            pub from: Option<String>,

            /// end, written likewise (default 3m, since samples may wait for two minutes)
            #[argh(option, arg_name = "time")]
            pub to: Option<String>,

            /// the storage's tenant, sent as X-Scope-OrgID
            #[argh(option, arg_name = "name")]
            pub tenant: Option<String>,

            /// further header for the storage, as Name: value; repeatable
            #[argh(option, arg_name = "header")]
            pub header: Vec<Secret>,

            /// user name for the storage
            #[argh(option, arg_name = "name")]
            pub user: Option<String>,

            /// file with that user's password, or without a user with a bearer token
            #[argh(option, arg_name = "file")]
            pub password_file: Option<String>,

            /// user name for the replicas
            #[argh(option, arg_name = "name")]
            pub replica_user: Option<String>,

            /// file with that user's password, or without a user with a bearer token
            #[argh(option, arg_name = "file")]
            pub replica_password_file: Option<String>,

            /// CA certificates that https URLs are verified with, if not those of the system
            #[argh(option, arg_name = "file")]
            pub ca_file: Option<String>,

            /// print the result as JSON
            #[argh(switch)]
            pub json: bool,

            $($further)*
        }
    };
}

comparing_command! {
    /// Compare the raw samples of a storage with those of the replicas. Counts the rounds that are missing, doubled, or of
    /// no replica. Exits 0 if there are none, 1 if there are, and 2 if it could not compare.
    #[argh(subcommand, name = "verify")]
    Verify {}
}

comparing_command! {
    /// Write the rounds that a storage lacks, from the replicas' own databases. Exits 0 if none is missing then, 1 if
    /// some are or may be, and 2 if it had to stop.
    #[argh(subcommand, name = "repair")]
    Repair {
        /// the storage's own URL for remote write; it gets the same credentials as queries
        #[argh(option, arg_name = "url")]
        pub remote: Option<String>,

        /// also write metrics that the storage has on neither side of a hole; the value is none, or external
        /// labels that the replicas don't show, such as cluster="eu"
        #[argh(option, arg_name = "labels")]
        pub new_series: Option<String>,

        /// most samples to write in a second (default 4000); a rate limit halves it
        #[argh(option, arg_name = "number", default = "DEFAULT_RATE")]
        pub rate: u32,

        /// only count what would be written
        #[argh(switch)]
        pub dry_run: bool,
    }
}

impl Repair {
    pub fn comparison(&self) -> Verify {
        let it = self.clone();
        Verify {
            storage: it.storage,
            replica: it.replica,
            selector: it.selector,
            config: it.config,
            endpoint: it.endpoint,
            endpoint_credentials: it.endpoint_credentials,
            replica_labels: it.replica_labels,
            replica_entry: it.replica_entry,
            storage_label: it.storage_label,
            storage_dedup: it.storage_dedup,
            split_tenant_label: it.split_tenant_label,
            storage_match: it.storage_match,
            ignore_label: it.ignore_label,
            from: it.from,
            to: it.to,
            tenant: it.tenant,
            header: it.header,
            user: it.user,
            password_file: it.password_file,
            replica_user: it.replica_user,
            replica_password_file: it.replica_password_file,
            ca_file: it.ca_file,
            json: it.json,
        }
    }
}
