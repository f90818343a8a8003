//! The commands and flags of `flotilla import`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// The command line of `flotilla import`.
#[derive(Debug, Args)]
pub struct ImportArguments {
    #[command(subcommand)]
    pub(crate) from: ImportFrom,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ImportFrom {
    /// Convert a mosquitto.conf and the files that it includes. Password files, ACL files and
    /// certificates stay where they are. The data of the dynamic security plugin is converted to a
    /// password file and a rules file. Exit code 2: some settings could not be converted, or
    /// nothing was written; the output lists the lines concerned.
    Mosquitto {
        /// The mosquitto.conf.
        #[arg(long, value_name = "FILE")]
        conf: PathBuf,
        /// Output directory for `flotilla.toml`, created if it does not exist. Default: standard
        /// output.
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
    },
    /// Convert listeners, users and access rules of EMQX 5. Exit code 2: as for `import mosquitto`.
    #[command(group = clap::ArgGroup::new("files").required(true).multiple(true))]
    Emqx {
        /// The emqx.conf, or the cluster.hocon written by the dashboard. Its listeners and the
        /// rules file that it names are converted.
        #[arg(long, value_name = "FILE", group = "files")]
        conf: Option<PathBuf>,
        /// User list in the import format of EMQX: CSV or JSON with `user_id`, `password_hash`,
        /// `salt` and `is_superuser`.
        #[arg(long, value_name = "FILE", group = "files")]
        users: Option<PathBuf>,
        /// The acl.conf.
        #[arg(long, value_name = "FILE", group = "files")]
        acl: Option<PathBuf>,
        /// Output directory for `flotilla.toml`, `users` and `rules`, created if it does not exist.
        /// Default: standard output.
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
    },
}
