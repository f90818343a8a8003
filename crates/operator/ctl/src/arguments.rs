//! The commands and flags of `flotilla ctl`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{NonEmptyStringValueParser, PossibleValue, PossibleValuesParser};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Subcommand};
use cluster_proto::RefusalKind;
use config::{TimeSpan, UnitError};
use terminal::Output;

use super::backup::BackupFlags;
use super::backup::opening::OpenFlags;
use super::backup::restore::RestoreFlags;
use super::backup::retained::Selection;
use super::bans::{BanFlags, BansCommand};
use super::claims::ClaimsCommand;
use super::endpoint::TlsFlags;
use super::integrations::IntegrationsCommand;
use super::leave::LeaveFlags;
use super::publish::PublishFlags;
use super::rules::RulesCommand;
use super::scale_in::ScaleInFlags;
use super::shares::SharesCommand;
use super::streams::{StreamFlags, StreamsCommand};
use super::tenants::{TenantFlags, TenantsCommand};
use super::timers::{TimerFlags, TimersCommand};
use super::top::TopFlags;
use super::topics::ExplainFlags;
use super::trace::TraceFlags;
use super::users::{GroupsCommand, UserFlags, UsersCommand};

/// Default of `--limit`.
const LIMIT: usize = 100;
/// Heading in the help for the flags that all commands have.
const GLOBAL: &str = "Global options";

/// The command line of `flotilla ctl`.
#[derive(Debug, Args)]
pub struct CtlArguments {
    /// Address or URL of the node's admin listener.
    #[arg(
        long,
        value_name = "ADDR",
        env = "FLOTILLA_ADMIN",
        default_value = "127.0.0.1:9100",
        global = true, help_heading = GLOBAL
    )]
    pub(crate) admin: String,
    /// Output format.
    #[arg(long, value_name = "FORM", value_enum, default_value_t = Output::Table, global = true, help_heading = GLOBAL)]
    pub(crate) output: Output,
    /// API token. Prefer FLOTILLA_TOKEN or --token-file: other users of this machine can see the
    /// command line.
    #[arg(
        long,
        value_name = "TOKEN",
        env = "FLOTILLA_TOKEN",
        hide_env_values = true,
        global = true, help_heading = GLOBAL
    )]
    pub(crate) token: Option<String>,
    /// File with the API token in its first line.
    #[arg(long, value_name = "FILE", env = "FLOTILLA_TOKEN_FILE", global = true, help_heading = GLOBAL)]
    pub(crate) token_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) tls: TlsFlags,
    #[command(subcommand)]
    pub(crate) about: CtlAbout,
}

impl CtlArguments {
    /// The arguments of `flotilla ctl cluster status`.
    pub fn cluster_status(admin: &str, tls: TlsFlags, token_file: Option<PathBuf>) -> Self {
        Self {
            admin: admin.to_owned(),
            output: Output::Table,
            token: None,
            token_file,
            tls,
            about: CtlAbout::Cluster { command: None },
        }
    }

    /// Drops a token from the environment if the command line names a token file.
    pub fn prefer_flags(&mut self, matches: &ArgMatches) {
        let is_flag = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
        if is_flag("token_file") && !is_flag("token") {
            self.token = None;
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum CtlAbout {
    /// Summary of the cluster: nodes, sessions, messages and alarms. Exit code 3: there is a
    /// critical alarm.
    Overview,
    /// Show the members of the cluster, and remove nodes from it.
    #[command(visible_alias = "nodes")]
    Cluster {
        #[command(subcommand)]
        command: Option<ClusterCommand>,
    },
    /// Print a link to the node's dashboard. It has the token from the node's file API_TOKEN, if
    /// that is needed.
    Dashboard,
    /// Name, version, state and listeners of the node.
    Node,
    /// Take the node out of service for maintenance: it reports not ready, hands its shard
    /// leaderships to other nodes, and disconnects its clients at a limited rate. It keeps running
    /// with its replicas and stays a member of the cluster. `undrain` or a restart ends the drain.
    Drain {
        /// Clients to disconnect per second. Default: `drain.connections_per_second` in the node's
        /// configuration.
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
        rate: Option<u32>,
        /// Wait until no client is connected, and show the progress. Exit code 3: clients are left
        /// after --within, or the drain was undone.
        #[arg(long)]
        wait: bool,
        /// Longest time to wait, such as 90s or 10m. A plain number means seconds.
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1h", requires = "wait")]
        within: Duration,
    },
    /// Put a drained node back into service. Not possible for a node that is leaving or has left.
    Undrain,
    /// Even out the connections: every node with more than its share disconnects the excess at a
    /// limited rate. The load balancer decides where these clients reconnect; use one that prefers
    /// the node with the fewest connections.
    Rebalance {
        /// Clients that each node disconnects per second. Default: `drain.connections_per_second`
        /// in the node's configuration.
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
        rate: Option<u32>,
        #[command(flatten)]
        progress: ProgressFlag,
    },
    /// List, show, disconnect and retire clients. Includes offline ones with a persistent session.
    Clients(Noun<ClientFlags, ClientsCommand>),
    /// List and delete sessions. Back up and restore them, together with streams and groups.
    Sessions(Noun<ClientFlags, SessionsCommand>),
    /// Back up all that the cluster stores in one private file: rules, bans, users, retained
    /// messages, sessions, streams, groups and timers. Needs a write token, if there are tokens.
    Backup(BackupFlags),
    /// Check a file of `backup`, and restore it: access first, then the data. Can be repeated. A full
    /// restore opens a cluster that waits for it. Exit code 3: some data was not restored.
    Restore(RestoreFlags),
    /// List, change, import and export the users that are stored in the cluster.
    Users(Noun<UserFlags, UsersCommand>),
    /// List the groups of these users, and change their members.
    Groups(Noun<Paging, GroupsCommand>),
    /// Add and remove values of the claims of these users. `users --claim` asks who has one.
    Claims {
        #[command(subcommand)]
        command: ClaimsCommand,
    },
    /// List, change, import and export the access rules that are stored in the cluster.
    Rules {
        #[command(subcommand)]
        command: Option<RulesCommand>,
    },
    /// Ban client ids, users and addresses, and list, lift, import and export bans.
    Bans(Noun<BanFlags, BansCommand>),
    /// Tenants with their usage and quotas. Suspends and deletes them.
    Tenants(Noun<TenantFlags, TenantsCommand>),
    /// Clear the cached answers of the login service, and check subscriptions and wills again.
    ClearAuthCache,
    /// Who makes the traffic? Ranks the publishers, topics and receivers of the last minutes.
    Top(TopFlags),
    /// Why was a client refused? Lists refused connections and packets, dropped messages, and
    /// connections that a node closed, newest first, with the reason and what to do.
    Refusals(Noun<RefusalFlags>),
    /// List subscriptions, including shared and non-persistent ones.
    Subscriptions(Noun<SubscriptionFlags>),
    /// Groups of shared subscriptions: show their backlogs and members, declare and rewind them,
    /// and handle their dead letters.
    Shares(Noun<StreamFlags, SharesCommand>),
    /// Bridges, HTTP endpoints, PostgreSQL tables and Kafka topics: state, pause, rewind, try.
    Integrations {
        #[command(subcommand)]
        command: Option<IntegrationsCommand>,
    },
    /// List, declare and delete streams, which store messages for clients to replay.
    Streams(Noun<StreamFlags, StreamsCommand>),
    /// Routing table: the nodes and shards that receive the messages of each topic filter.
    Routes(Noun<RouteFlags>),
    /// Show where a message would be delivered if it were published on this node. Publishes
    /// nothing.
    Explain(ExplainFlags),
    /// List, show, delete, back up and restore retained messages.
    Retained(Noun<RetainedFlags, RetainedCommand>),
    /// List and cancel timers: messages to `$delayed/SECONDS/TOPIC` that are not due yet.
    Timers(Noun<TimerFlags, TimersCommand>),
    /// Publish a message, and wait until every destination has confirmed it. Exit code 3: not all
    /// of them did.
    Publish(PublishFlags),
    /// Show one message with its payload and properties. `--output json` has the exact payload. Exit
    /// code 4: it does not exist.
    Message {
        #[command(subcommand)]
        command: super::message::MessageCommand,
    },
    /// Take a queued command back. Needs `mqtt.receipts`. Exit code 3: it may have been sent to
    /// some device. Exit code 4: no queue has it.
    Cancel(super::cancel::CancelCommandFlags),
    /// Show messages with their time (UTC) and sender as they are published, until interrupted.
    Watch {
        /// A topic filter.
        #[arg(default_value = "#")]
        filter: String,
        /// Only messages of the publisher with this client id.
        #[arg(long, value_name = "ID")]
        client: Option<String>,
    },
    /// Trace the packets of one client or one topic filter on all nodes. Each packet is shown with
    /// its time, direction, type, packet identifier, topic, flags, reason codes and size. Connects,
    /// disconnects and denied operations are included; passwords are not.
    #[command(group = clap::ArgGroup::new("subject").required(true))]
    Trace(TraceFlags),
    /// Show the log level, or change it until the next start.
    Log {
        /// New log level, such as `debug` or `info,broker=debug`.
        level: Option<String>,
    },
    /// Show the configuration in use, with secrets masked, or compare it between nodes.
    #[command(args_conflicts_with_subcommands = true)]
    Config {
        /// Omit keys that have their default value.
        #[arg(long)]
        set: bool,
        #[command(subcommand)]
        command: Option<ConfigCommand>,
    },
    /// List the node's certificates and their expiry. Exit code 3: one has expired or cannot be
    /// read.
    Certificates(Noun<NoFlags>),
    /// Print the OpenAPI description of the node's HTTP API.
    Api,
}

/// The arguments of a noun. Without a subcommand, it lists its objects.
#[derive(Debug, Args)]
pub(crate) struct Noun<F: Args, C: Subcommand = OnlyList<F>> {
    #[command(flatten)]
    pub(crate) flags: F,
    #[command(subcommand)]
    command: Option<C>,
}

impl<F: Args + Default + PartialEq, C: Subcommand> Noun<F, C> {
    /// The subcommand. Exits with a usage error if flags of the list precede it, since they would
    /// be ignored. The parser's own check would also reject global flags there, such as `--output`.
    pub(crate) fn command(&self) -> Option<&C> {
        if self.command.is_some() && self.flags != F::default() {
            let message = "write the options after the subcommand, as in `list --limit 10`\n";
            clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, message).exit();
        }
        self.command.as_ref()
    }
}

impl<F: Args + Default + PartialEq> Noun<F> {
    /// The flags of a noun that can only list, with or without `list`.
    pub(crate) fn list_flags(&self) -> &F {
        self.command().map_or(&self.flags, |OnlyList::List(flags)| flags)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum OnlyList<F: Args> {
    /// Print the list. The same as without a subcommand.
    List(F),
}

#[derive(Debug, Args)]
pub(crate) struct NoFlags;

#[derive(Debug, PartialEq, Args)]
pub(crate) struct Paging {
    /// Maximum number of entries. 0: all.
    #[arg(long, value_name = "COUNT", default_value_t = LIMIT)]
    pub(crate) limit: usize,
}

impl Default for Paging {
    fn default() -> Self {
        Self { limit: LIMIT }
    }
}

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct ClientFlags {
    /// Text that the client id contains.
    #[arg(long, value_name = "TEXT")]
    pub(crate) filter: Option<String>,
    /// Exact user name.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Only clients connected from this IP address or CIDR block.
    #[arg(long, value_name = "ADDRESS", conflicts_with = "offline")]
    pub(crate) address: Option<String>,
    /// Only connected clients.
    #[arg(long)]
    pub(crate) connected: bool,
    /// Only offline clients with a persistent session.
    #[arg(long, conflicts_with = "connected")]
    pub(crate) offline: bool,
    /// Only clients connected to this node, given by name or id.
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) paging: Paging,
}

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct SubscriptionFlags {
    /// Text that the topic filter contains.
    #[arg(long, value_name = "TEXT")]
    pub(crate) filter: Option<String>,
    /// Text that the client id contains.
    #[arg(long, value_name = "TEXT")]
    pub(crate) client: Option<String>,
    #[command(flatten)]
    pub(crate) paging: Paging,
}

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct RouteFlags {
    /// Text that the topic filter contains.
    #[arg(long, value_name = "TEXT")]
    pub(crate) filter: Option<String>,
    #[command(flatten)]
    pub(crate) paging: Paging,
}

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct RetainedFlags {
    /// A topic filter. Default: `#`.
    #[arg(long, value_name = "FILTER")]
    pub(crate) filter: Option<String>,
    #[command(flatten)]
    pub(crate) paging: Paging,
}

#[derive(Debug, Default, PartialEq, Args)]
#[command(mut_arg("limit", |limit| limit.help("Maximum number of entries, up to 1,000. 0: 1,000")))]
pub(crate) struct RefusalFlags {
    /// Exact client id.
    #[arg(long, value_name = "ID")]
    pub(crate) client: Option<String>,
    /// Exact user name.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Client address, without a port.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) address: Option<String>,
    /// Text that the client id, the user name or the address contains.
    #[arg(long, value_name = "TEXT")]
    pub(crate) filter: Option<String>,
    /// Only refusals of this kind.
    #[arg(long, value_name = "KIND", value_parser = refusal_kinds())]
    pub(crate) kind: Option<String>,
    #[command(flatten)]
    pub(crate) paging: Paging,
}

fn refusal_kinds() -> PossibleValuesParser {
    RefusalKind::ALL
        .map(|kind| PossibleValue::new(kind.as_str()).help(kind.description()))
        .into()
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClientsCommand {
    /// List clients, sorted by client id.
    List(ClientFlags),
    /// Show one client: session, connection, will, certificate, subscriptions, queue, story and
    /// refusals. Exit code 4: it has no session; the story and refusals are still shown.
    Show {
        /// Client id.
        client: String,
    },
    /// List the queued messages of a client with their payloads, oldest first.
    Queue {
        /// Client id.
        client: String,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show the last connections of a client and how they ended, and its dead letters.
    Story {
        /// Client id.
        client: String,
    },
    /// Disconnect a client from any node of the cluster.
    Disconnect {
        /// Client id.
        client: String,
        /// Also delete the session, with its subscriptions and queued messages.
        #[arg(long)]
        end_session: bool,
    },
    /// Subscribe a connected client, or an offline one with a session. Its access rules apply.
    Subscribe {
        /// Client id.
        client: String,
        /// A topic filter.
        filter: String,
        /// Maximum QoS.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=2))]
        qos: u8,
    },
    /// Remove a subscription of a client.
    Unsubscribe {
        /// Client id.
        client: String,
        /// The topic filter of the subscription.
        filter: String,
    },
    /// Show who is behind: the longest queues, and the slowest subscribers.
    Behind {
        /// Clients in each list.
        #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=1000))]
        limit: u16,
    },
    /// Retire a device: remove its user, cancel its timers, and delete its session without
    /// publishing its will.
    Retire {
        /// Client id.
        client: String,
        /// The stored user to remove, also if other clients use it. Default: the user of the
        /// session, or else the user named like the client id; refused if another client uses it.
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
        /// Remove no user.
        #[arg(long, conflicts_with = "user")]
        keep_user: bool,
        /// Also delete the retained messages that match this topic filter. Can be repeated.
        #[arg(long, value_name = "FILTER")]
        retained: Vec<String>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum RetainedCommand {
    /// List retained messages, sorted by topic.
    List(RetainedFlags),
    /// Show one level of the retained topics: its messages, and its branches with their counts.
    Tree {
        /// A branch such as `site/7`. Default: the first level.
        branch: Option<String>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Print the payload of a retained message.
    Show {
        /// Topic of the message.
        topic: String,
    },
    /// Delete a retained message, or all that match a filter. Subscribers are not told. Exit code
    /// 3: some were not deleted.
    #[command(group = clap::ArgGroup::new("selection").required(true))]
    Delete {
        /// Topic of the message.
        #[arg(group = "selection", value_parser = NonEmptyStringValueParser::new())]
        topic: Option<String>,
        /// A topic filter.
        #[arg(long, value_name = "FILTER", group = "selection", value_parser = NonEmptyStringValueParser::new())]
        filter: Option<String>,
        /// List the topics, and delete nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Back up retained messages as JSON lines.
    Backup {
        /// A topic filter.
        #[arg(long, value_name = "FILTER", default_value = "#")]
        filter: String,
        #[command(flatten)]
        progress: ProgressFlag,
        /// Output file. Default: standard output.
        file: Option<PathBuf>,
    },
    /// Restore retained messages from a file of `retained backup` or `backup`. Current subscribers do
    /// not receive them, and messages on other topics stay.
    Restore {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        progress: ProgressFlag,
        /// Backup file. Default: standard input.
        file: Option<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum SessionsCommand {
    /// List sessions. The same as `clients list`.
    List(ClientFlags),
    /// Delete offline sessions with their queued messages, and publish their pending wills. Exit
    /// code 3: some shards did not respond.
    #[command(group = clap::ArgGroup::new("selection").required(true).multiple(true))]
    Delete {
        /// Only sessions whose client id starts with this text.
        #[arg(long, value_name = "TEXT", group = "selection", value_parser = NonEmptyStringValueParser::new())]
        prefix: Option<String>,
        /// Only sessions that have been offline for at least this time, such as 30d.
        #[arg(long, value_name = "TIME", group = "selection")]
        offline_for: Option<TimeSpan>,
        /// List the client ids, and delete nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Back up all persistent sessions, with their subscriptions and queued messages, as JSON
    /// lines. Includes streams, and the backlogs and dead letters of shared subscriptions.
    Backup {
        #[command(flatten)]
        progress: ProgressFlag,
        /// Output file. Default: standard output.
        file: Option<PathBuf>,
    },
    /// Restore sessions, streams and groups from a backup. Sessions that exist already are left
    /// unchanged. An interrupted restore can be repeated. Exit code 3: something was not restored,
    /// or the backup is incomplete.
    Restore {
        /// Maximum number of backup lines to restore per second. Default: 5000, and no limit while the
        /// cluster waits for a restore.
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
        rate: Option<u32>,
        #[command(flatten)]
        progress: ProgressFlag,
        /// Backup file. Default: standard input.
        file: Option<PathBuf>,
    },
}

/// The flag `--progress` of commands that may take long.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct ProgressFlag {
    /// Show the progress on standard error. On by default in a terminal.
    #[arg(long)]
    pub(crate) progress: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Show the configuration in use. The same as without a subcommand.
    List {
        /// Omit keys that have their default value.
        #[arg(long)]
        set: bool,
    },
    /// Compare the settings and access files of all nodes, and list the keys that wait for a
    /// restart. Exit code 3: nodes differ in a key that is not exempt.
    Compare,
    /// Reload users, keys, access rules, tokens, certificates and the reloadable configuration
    /// keys, such as limits, queues and the log level. If anything is invalid, nothing changes.
    Reload,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the members of the cluster, as this node sees them. Exit code 3: the node is not ready,
    /// or a member is down.
    #[command(visible_alias = "list")]
    Status,
    /// Open a cluster that waits for a restore: it admits clients, and runs its integrations and
    /// timers. This cannot be undone.
    Open(OpenFlags),
    /// Check whether a node can be stopped now: every shard must keep a majority of ready voters
    /// without it. Exit code 3: it cannot.
    CanStop {
        /// Name or id of the node, as shown by `flotilla ctl cluster status`.
        node: String,
    },
    /// Remove this node from the cluster for good: it disconnects its clients and hands its data to
    /// the other nodes. Not needed for a restart. An interrupted command can be repeated; the node
    /// goes on leaving meanwhile. Exit code 3: the node has not left yet.
    Leave(LeaveFlags),
    /// Shrink the cluster: remove nodes for good, one after the other, until --to are left. Nodes
    /// with the highest ordinal in their name go first, as in a StatefulSet; without ordinals, the
    /// last by name. Run it against a node that stays. An interrupted command can be repeated. Exit
    /// code 3: not finished in time.
    ScaleIn(ScaleInFlags),
    /// Remove a node that is down and will never come back.
    Forget {
        /// Name or id of the node, as shown by `flotilla ctl cluster status`.
        node: String,
    },
}

/// Reads a duration with units, or a plain number of seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, UnitError> {
    let time = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => text.parse().map(TimeSpan::get)?,
    };
    // Longer times would overflow a deadline.
    Ok(time.min(Duration::from_secs(u32::MAX.into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_units_or_is_in_seconds() {
        for (text, seconds) in [("0", 0), ("240", 240), ("90s", 90), ("1h30m", 5400)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        let longest = duration(&u64::MAX.to_string()).unwrap();
        assert!(std::time::Instant::now().checked_add(longest).is_some());
        for text in ["-1", "soon", "5x"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
