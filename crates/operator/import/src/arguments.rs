//! The commands and flags of `flotilla import`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::version::Version;

/// The command line of `flotilla import`.
#[derive(Debug, Args)]
pub struct ImportArguments {
    #[command(subcommand)]
    pub(crate) from: ImportFrom,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ImportFrom {
    /// Convert a mosquitto.conf and the files that it includes, or a mosquitto.db. Password files are
    /// copied; ACL files and certificates stay where they are. The data of the dynamic security plugin
    /// is converted to users and rules. Exit code 2: something could not be converted, or nothing was
    /// written; the output lists the lines concerned.
    #[command(group = clap::ArgGroup::new("files").required(true).multiple(true))]
    Mosquitto {
        /// The mosquitto.conf.
        #[arg(long, value_name = "FILE", group = "files")]
        conf: Option<PathBuf>,
        /// The mosquitto.db of a stopped Mosquitto 1.6 to 2.1. Its sessions, queues and retained
        /// messages are written to `backup.jsonl`, for `flotilla ctl restore`.
        #[arg(
            long,
            value_name = "FILE",
            group = "files",
            requires = "out",
            conflicts_with = "to_cluster"
        )]
        db: Option<PathBuf>,
        /// Import unfinished QoS 2 exchanges, which are otherwise an error. A message arrives twice
        /// if its publisher had not received the PUBREC.
        #[arg(long, requires = "db")]
        unfinished_qos2: bool,
        /// Version of Mosquitto, such as 2.0. Without it, a default that differs between
        /// versions takes the value that permits less.
        #[arg(long, value_name = "VERSION")]
        from_version: Option<Version>,
        #[command(flatten)]
        target: Target,
    },
    /// Convert listeners, limits, users and access rules of EMQX 4 to 6. Exit code 2: as for
    /// `import mosquitto`.
    #[command(group = clap::ArgGroup::new("files").required(true).multiple(true))]
    Emqx {
        /// The emqx.conf, or the cluster.hocon written by the dashboard. The other of the two,
        /// included files and the rules file are read as well.
        #[arg(long, value_name = "FILE", group = "files")]
        conf: Option<PathBuf>,
        /// User list in the import format of EMQX: CSV or JSON with `user_id`, `password_hash`,
        /// `salt` and `is_superuser`. For EMQX 4: the file of `emqx_ctl data export`.
        #[arg(long, value_name = "FILE", group = "files")]
        users: Option<PathBuf>,
        /// The acl.conf.
        #[arg(long, value_name = "FILE", group = "files")]
        acl: Option<PathBuf>,
        /// File with the broker's `EMQX_` variables, as `NAME=value` lines. They override those
        /// of the environment, which are always read.
        #[arg(long, value_name = "FILE", group = "files")]
        env_file: Option<PathBuf>,
        /// Version of EMQX, such as 5.8. Without it, a default that differs between
        /// versions takes the value that permits less.
        #[arg(long, value_name = "VERSION")]
        from_version: Option<Version>,
        #[command(flatten)]
        target: Target,
    },
}

/// The place of the result.
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Output directory for `flotilla.toml`, `users`, `rules` and `backup.jsonl`, created if it does
    /// not exist. Default: standard output.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// Store users and rules in a running cluster instead of files. The value is the address or URL
    /// of a node's admin listener; the token comes from FLOTILLA_TOKEN or FLOTILLA_TOKEN_FILE.
    #[arg(long, value_name = "ADDR", requires = "out")]
    pub(crate) to_cluster: Option<String>,
}
