//! The routes of the API. The node's router, the access of tenants, the requests of `flotilla ctl`
//! and the OpenAPI document all follow from this table.
//!
//! A row begins with the name of the handler, the method, the path, and the callers that may use
//! the route. Its comment is the summary in the document. These parts follow, in this order:
//!
//! | part | meaning |
//! |---|---|
//! | `name("client": String, "Text.")` | the parameter of the path |
//! | `query(Type)` | the parameters of the query |
//! | `body(Type)`, `body(Type, BYTES_MAX)` | a JSON body, perhaps with a higher limit than usual |
//! | `file(rows: …)` | a body in one of several formats, written as for utoipa |
//! | `=> 200 Type: "Text."` | success. Type and text are optional, and raw content is in brackets |
//! | `, 404, 422 Type: "Text."` | further responses. The document adds those that all routes have |
//!
//! A row with 412 takes `If-Match` and `If-None-Match`: its handler has a `Condition`, or `Conditional` lists.
//!
//! Each row becomes a function that takes the parts of the request, and returns its [`Call`].

use crate::*;

/// The callers that may use a route, as far as their role permits its method.
#[derive(PartialEq)]
enum Audience {
    /// Only operators of the whole cluster.
    Operators,
    /// Also roles that are bound to a tenant. The handler has to check each name with its `Scope`.
    Tenants,
}

/// Whether a role that is bound to a tenant may use a route. `path` is written as in the table.
pub fn is_open_to_tenants(method: &str, path: &str) -> bool {
    AUDIENCES.iter().any(|(its_method, its_path, audience)| {
        *audience == Audience::Tenants && *its_path == path && its_method.eq_ignore_ascii_case(method)
    })
}

/// Whether a route takes `If-Match` and `If-None-Match`. `path` is written as in the table.
pub fn is_conditional(method: &str, path: &str) -> bool {
    let mut rows = STATUSES.iter().filter(|(_, _, statuses)| statuses.contains(&412));
    rows.any(|(its_method, its_path, _)| *its_path == path && its_method.eq_ignore_ascii_case(method))
}

/// Whether a route has a name right after this beginning of its path.
pub(crate) fn has_name_after(beginning: &str) -> bool {
    let beginning = format!("{beginning}/{{");
    AUDIENCES.iter().any(|(_, path, _)| path.starts_with(&beginning))
}

calls::routes! {
    // The API itself

    /// This document.
    openapi: get "/api/v1/openapi.json", Tenants => 200 [body = Object];

    /// The caller's role, name and tenant.
    access: get "/api/v1/access", Tenants => 200 Caller;

    // Nodes and the cluster

    /// The node that answers the request.
    node: get "/api/v1/node", Operators => 200 NodeView;

    /// Takes this node out of service: it reports not ready, hands its shard leaderships to other
    /// nodes, and disconnects its clients at a limited rate.
    ///
    /// It keeps running and stays a member.
    drain: post "/api/v1/node/drain", Operators, query(RateQuery)
        => 202: "Started. `/api/v1/node` returns the progress.", 409;

    /// Puts this node back into service.
    undrain: post "/api/v1/node/undrain", Operators => 204, 409;

    /// Evens out the connections: every node with more than its share disconnects the excess at a
    /// limited rate.
    ///
    /// The load balancer decides where these clients reconnect.
    rebalance: post "/api/v1/rebalance", Operators, query(RateQuery)
        => 200 Items<ShareView>: "The connections of each node in service, and how many it will disconnect.";

    /// The log level of this node.
    log_level: get "/api/v1/log", Operators => 200 LogLevel;

    /// Changes the log level until the next start.
    set_log_level: put "/api/v1/log", Operators, body(LogLevel) => 204;

    /// The configuration in use, each value with its source.
    ///
    /// Secrets are masked.
    config: get "/api/v1/config", Operators => 200 Items<Setting>;

    /// Reloads users, keys, access rules, tokens and certificates, and the reloadable configuration
    /// keys: most of `limits` and `queues`, `overload`, tokens, the rate of a drain, and
    /// `log.level`.
    ///
    /// If anything is invalid, nothing changes.
    reload: post "/api/v1/config/reload", Operators => 200 ReloadView, 409;

    /// The certificates, authorities and revocation lists that the node uses, with their expiry.
    certificates: get "/api/v1/certificates", Operators => 200 Items<CertificateView>;

    /// The settings and access files that differ between nodes, and those that wait for a restart.
    compare_config: get "/api/v1/config/compare", Operators => 200 ConfigComparison;

    /// Overview of the cluster: members, shards, totals, counters of each node, and alarms.
    overview: get "/api/v1/overview", Operators => 200 Overview;

    /// The last hour of the cluster, as recorded by this node.
    history: get "/api/v1/history", Operators, query(HistoryQuery) => 200 History;

    /// Members of the cluster.
    cluster: get "/api/v1/cluster", Operators => 200 ClusterStatus;

    /// Tells a cluster that waits for a restore whose backup it gets.
    set_original: put "/api/v1/cluster/original", Operators, body(Original) => 204, 409;

    /// Ends the wait for a restore: the cluster admits clients, and runs its integrations and timers.
    ///
    /// This cannot be undone.
    open_cluster: post "/api/v1/cluster/open", Operators, body(Opening) => 204: "All nodes are open.", 409;

    /// Records a complete backup, for the overview and the metrics.
    note_backup: post "/api/v1/cluster/backups", Operators, body(TakenBackup) => 204, 409;

    /// Progress of this node's leave from the cluster.
    ///
    /// Changes nothing.
    leaving: get "/api/v1/cluster/leave", Operators => 200 Leave;

    /// Starts this node's leave from the cluster: it disconnects its clients and hands its data to
    /// other nodes.
    ///
    /// This cannot be undone. A GET returns the progress.
    leave: post "/api/v1/cluster/leave", Operators, query(LeaveTerms) => 200 Leave, 409;

    /// Removes a member that is down and will never come back.
    forget: post "/api/v1/cluster/forget/{node}", Operators, name("node": String, "Name or id of the node.")
        => 204, 404, 409;

    /// Whether a member can be stopped now without stopping the service.
    can_stop: get "/api/v1/cluster/can-stop/{node}", Operators,
        name("node": String, "Name or id of the node.") => 200 CanStop, 404, 409;

    /// Shows which nodes would leave to shrink the cluster to this size, and the progress.
    ///
    /// Changes nothing.
    scale_in: get "/api/v1/cluster/scale-in", Operators, query(TargetSize) => 200 ScaleIn, 409;

    /// Makes the next node leave, if `state` is `ready`.
    ///
    /// Repeat the request until `state` is `done`.
    scale_in_step: post "/api/v1/cluster/scale-in", Operators, query(TargetSize) => 200 ScaleIn, 409;

    // Clients and sessions

    /// Clients with a connection or a session, sorted by client id.
    clients: get "/api/v1/clients", Tenants, query(ClientQuery) => 200 Page<ClientView>, 404;

    /// The clients that are furthest behind: the longest queues, and the slowest subscribers.
    behind: get "/api/v1/behind", Operators, query(BehindQuery) => 200 Behind;

    /// Details of one client: session, connection, will, certificate, subscriptions and queue.
    client: get "/api/v1/clients/{client}", Tenants, name("client": String, "Client id.") => 200 ClientDetail,
        404;

    /// The queued and in-flight messages of a persistent session, oldest first.
    ///
    /// A page may be short although more follow: continue until `next` is null.
    queue: get "/api/v1/queue", Tenants, query(QueueQuery) => 200 Page<QueuedMessage>, 404;

    /// Disconnects a client from any node of the cluster.
    disconnect: post "/api/v1/clients/{client}/disconnect", Tenants, name("client": String, "Client id."),
        query(DisconnectQuery) => 204: "The client is being disconnected.", 404, 409;

    /// Deletes offline sessions with their queued messages, and publishes their pending wills.
    ///
    /// Connected and unknown clients are skipped, so a failed request can be repeated.
    delete_sessions: post "/api/v1/sessions/delete", Tenants, body(SessionIds) => 200 DeletedSessions;

    /// Subscribes a connected client, or an offline one with a session. Its access rules apply.
    subscribe_client: post "/api/v1/clients/{client}/subscriptions", Tenants,
        name("client": String, "Client id."), body(NewSubscription)
        => 204: "All nodes route by the subscription.", 404;

    /// Removes a subscription of a client. Messages that are queued for it stay.
    unsubscribe_client: delete "/api/v1/clients/{client}/subscriptions", Tenants,
        name("client": String, "Client id."), query(OneSubscription) => 204: "Removed.", 404;

    /// The last connections of a client and how they ended, also without a session, and its dead
    /// letters.
    ///
    /// Nodes keep the connections in memory. An unknown client has an empty story.
    client_story: get "/api/v1/clients/{client}/story", Tenants, name("client": String, "Client id.")
        => 200 Story;

    /// Retires a device: removes its user, cancels its timers, and deletes its session without
    /// publishing its will.
    ///
    /// Nothing changes if the request is refused. After a 503, repeat it.
    retire: post "/api/v1/clients/{client}/retire", Tenants, name("client": String, "Client id."),
        body(Retire) => 200 Retired, 404, 409;

    /// Recent refusals of all nodes: refused connections and packets, connections that a node
    /// closed, and dropped messages.
    refusals: get "/api/v1/refusals", Tenants, query(RefusalQuery) => 200 Refusals;

    /// The publishers, topics and receivers with the most traffic in the last minutes.
    top: get "/api/v1/top", Operators, query(TopQuery) => 200 Top;

    /// Streams the packets and events of one client or one topic filter on all nodes: server-sent
    /// events, each with a `TraceLine` in JSON. They never contain passwords or tokens.
    ///
    /// If the reader is too slow, lines are dropped and counted. The last event is `end`.
    trace: get "/api/v1/trace", Operators, query(TraceQuery)
        => 200 [content((String = "text/event-stream"))]: "Server-sent events.";

    /// One part of a backup of all persistent sessions, with their subscriptions and queued
    /// messages.
    save_sessions: get "/api/v1/sessions", Operators, query(SavedSessionsQuery) => 200 SessionLines;

    /// Restores one part of a backup.
    ///
    /// Responds when it is committed and all nodes route by its subscriptions. Existing sessions
    /// are left unchanged, unless the request has the header `Flotilla-Saved-Lines`.
    restore_sessions: post "/api/v1/sessions", Operators, body(Restore, BACKUP_PART_BYTES_MAX)
        => 200 Items<RestoreOutcome>: "The result of every line is `restored`, `known`, `full` or `newer`.",
        422 Items<RestoreOutcome>: "At least one line is invalid.",
        503 Items<RestoreOutcome>: "At least one line may not have been restored, or the node is not ready.";

    // Messages, topics and timers

    /// Retained messages, sorted by topic.
    ///
    /// The result includes every message acknowledged before the request (linearizable read).
    retained: get "/api/v1/retained", Tenants, query(RetainedQuery) => 200 Page<RetainedView>;

    /// One retained message with its complete payload.
    retained_message: get "/api/v1/retained/message", Tenants, query(OneTopic) => 200 RetainedView, 404;

    /// Deletes a retained message. A warning says if there was none.
    delete_retained: delete "/api/v1/retained/message", Tenants, query(OneTopic)
        => 204: "The topic has no retained message any more.", 412;

    /// Publishes one or more messages.
    ///
    /// Responds when every destination has them: committed by a majority for persistent sessions,
    /// and received by each node with other matching connections. For QoS 0, delivery is not
    /// guaranteed. With `wait_ms` or `reply_wait_ms`, it also waits for receipts or a reply, which do
    /// not change the status. With the header `Idempotency-Key`, the request can be repeated safely.
    publish: post "/api/v1/publish", Tenants, body(Messages) => 200 Outcomes: "All messages are published.",
        422 Outcomes: "At least one message is invalid. The others were accepted.",
        429: "The token's tenant has used up its publish rate: see `Retry-After`.";

    /// Sets retained messages, and deletes those with an empty payload.
    ///
    /// Current subscribers do not receive them. Use it to restore a backup or to clean up; use
    /// `/api/v1/publish` to publish.
    retain: post "/api/v1/retained", Tenants, query(RetainQuery), body(Messages, BACKUP_PART_BYTES_MAX)
        => 200 Outcomes: "All messages are committed.",
        422 Outcomes: "At least one message is invalid. The others were accepted.", 412;

    /// Streams messages as they are published: server-sent events, each with a `Watched` in JSON.
    /// If the reader is too slow, messages are dropped and counted.
    watch: get "/api/v1/watch", Tenants, query(WatchQuery)
        => 200 [content((String = "text/event-stream"))]: "Server-sent events.";

    /// One level of the retained topics: its messages, and its branches with their counts.
    retained_tree: get "/api/v1/retained/tree", Tenants, query(TreeQuery) => 200 Page<TreeEntry>;

    /// Takes a command that has receipts out of the queues of absent devices.
    ///
    /// The answer is committed. Each cancelled delivery gets the receipt `dropped`, with the reason
    /// `cancelled`. After a 503 some may be cancelled: repeat the request for the rest.
    cancel_command: post "/api/v1/commands/cancel", Tenants, body(CancelCommand) => 200 CancelledCommand, 409;

    /// Subscriptions, sorted by client id and filter.
    subscriptions: get "/api/v1/subscriptions", Tenants, query(TopicQuery) => 200 Page<SubscriptionView>;

    /// Routing table: the nodes and shards that receive the messages of each topic filter.
    routes: get "/api/v1/routes", Operators, query(TopicQuery) => 200 Page<RouteView>;

    /// Shows where a message would be delivered if it were published on this node, and optionally
    /// whether a client or user may publish it.
    explain: get "/api/v1/explain", Operators, query(ExplainQuery) => 200 Explanation, 404;

    /// Pending timers, the earliest first.
    ///
    /// A page may be short or empty although more follow: continue until `next` is null. Shards
    /// without a majority are left out, as `covers` says.
    timers: get "/api/v1/timers", Tenants, query(TimersQuery) => 200 Page<TimerView>;

    /// Cancels timers. Ids without a pending timer are ignored.
    cancel_timers: post "/api/v1/timers/cancel", Tenants, body(TimerIds) => 200 CancelledTimers;

    /// One part of a backup of all timers. Continue until `next` is null, even after an empty part.
    save_timers: get "/api/v1/timers/backup", Operators, query(SessionsQuery) => 200 Page<SavedTimer>;

    /// Restores timers.
    ///
    /// Overdue timers are published at once, so restore their subscribers first.
    restore_timers: post "/api/v1/timers/backup", Operators, body(Items<SavedTimer>, BACKUP_PART_BYTES_MAX)
        => 200 Items<RestoredTimer>: "Every result is `restored` or `known`.",
        422 Items<RestoredTimer>: "At least one timer is invalid.",
        503 Items<RestoredTimer>: "At least one timer may not have been restored, or the node is not ready.";

    // Streams, groups and integrations

    /// Streams and the groups of shared subscriptions, with their backlogs, rates and members.
    streams: get "/api/v1/streams", Tenants, query(StreamsQuery) => 200 StreamList, 404;

    /// Creates a stream or group, or changes its settings.
    ///
    /// It collects messages without any client, and stays until it is deleted. A group that its
    /// members have created keeps its backlog.
    declare_stream: post "/api/v1/streams", Tenants, body(StreamDeclaration)
        => 204: "All nodes store its messages.", 409, 412;

    /// Deletes a stream or group with its messages and dead letters.
    ///
    /// A group that has persistent members starts again, empty and undeclared. The group of an
    /// integration can be deleted once no node has its entry.
    delete_stream: delete "/api/v1/streams", Tenants, query(OneStream) => 204: "Deleted.", 404, 409, 412;

    /// The messages that a stream or group stores, newest first. Reading them changes nothing.
    ///
    /// A page of a search may be short or empty although more follow: continue until `next` is
    /// null.
    stored_messages: get "/api/v1/streams/messages", Tenants, query(StoredMessagesQuery)
        => 200 Page<StoredMessage>, 404;

    /// Moves a group's position to a time.
    ///
    /// The group gets all stored messages from that time on again, which needs `keep_for_seconds`.
    /// Earlier ones that it has not finished keep waiting. `now` skips the backlog of any group.
    rewind_group: post "/api/v1/streams/rewind", Tenants, body(Rewind) => 200 Rewound, 404, 409;

    /// The dead letters of a group, sorted by the two numbers of their ids.
    ///
    /// A page of a search may be short or empty although more follow: continue until `next` is
    /// null.
    dead_letters: get "/api/v1/streams/dead-letters", Tenants, query(DeadLettersQuery)
        => 200 Page<DeadLetterView>, 404;

    /// One dead letter with its payload and properties.
    dead_letter: get "/api/v1/streams/dead-letters/message", Tenants, query(OneDeadLetter)
        => 200 DeadLetterDetail, 404;

    /// Appends dead letters to the group's backlog again, each with a new count of deliveries.
    requeue_dead_letters: post "/api/v1/streams/dead-letters/requeue", Tenants, query(DeadLetterPartQuery),
        body(DeadLetterSelection) => 200 DeadLetterCount, 404, 409;

    /// Deletes dead letters.
    discard_dead_letters: post "/api/v1/streams/dead-letters/discard", Tenants, query(DeadLetterPartQuery),
        body(DeadLetterSelection) => 200 DeadLetterCount, 404, 409;

    /// The definitions of all streams and groups, for a backup.
    save_streams: get "/api/v1/streams/backup", Operators, query(SavedStreamsQuery) => 200 Items<SavedStream>;

    /// One part of the messages and dead letters of a stream or group, for a backup.
    ///
    /// Together, the parts contain every message that was stored before the first request and is
    /// still kept.
    save_stream_messages: get "/api/v1/streams/backup/messages", Operators, query(StreamMessagesQuery)
        => 200 StreamMessages, 404;

    /// Restores a stream or group, and appends a part of its messages.
    ///
    /// Restore the sessions first: an undeclared group needs its members. After an error, repeat
    /// the request before any later part, since earlier messages count as restored once a later one
    /// is.
    restore_stream: post "/api/v1/streams/backup", Operators, body(RestoreStream, BACKUP_PART_BYTES_MAX)
        => 200 StreamRestored, 404, 409;

    /// Integrations with their states, backlogs, rates and last errors.
    integrations: get "/api/v1/integrations", Operators, query(IntegrationsQuery) => 200 IntegrationList, 404;

    /// Stops the delivery of an integration, which goes on collecting messages. A bridge
    /// disconnects.
    pause_integration: post "/api/v1/integrations/pause", Operators, body(OneIntegration)
        => 204: "Paused, also across restarts.", 404;

    /// Continues the delivery of a paused integration.
    resume_integration: post "/api/v1/integrations/resume", Operators, body(OneIntegration)
        => 204: "Resumed.", 404;

    /// Makes a dead letter of the message that an integration repeats, and returns that message.
    skip_message: post "/api/v1/integrations/skip", Operators, body(SkipRequest) => 200 RetriedMessage, 404,
        409;

    /// Sends one message straight to the target, with this node's configuration.
    ///
    /// The message really arrives there. It is not published, and passes neither filters nor
    /// backlog.
    try_integration: post "/api/v1/integrations/try", Operators, body(TrialMessage) => 200 TrialResult, 404;

    /// The positions of the integrations that consume from Kafka, for a backup.
    ///
    /// They are from the cluster's own record, so Kafka is not asked.
    save_offsets: get "/api/v1/integrations/offsets", Operators => 200 SavedOffsets;

    /// Gives integrations saved offsets for those partitions in which they have no position yet.
    ///
    /// They serve if the group's offsets in Kafka are missing or impossible.
    add_offsets: put "/api/v1/integrations/offsets", Operators, body(Items<SavedOffset>) => 204, 404, 409;

    /// Moves integrations to saved offsets in Kafka.
    ///
    /// Each does so before it reads on, also if it is paused or the cluster waits for a restore.
    restore_offsets: post "/api/v1/integrations/offsets", Operators, body(Items<SavedOffset>) => 204, 404, 409;

    // Users, rules and bans

    /// The users that are stored in the cluster.
    users: get "/api/v1/users", Tenants, query(ListQuery) => 200 UserPage;

    /// One user.
    user: get "/api/v1/users/{name}", Tenants, name("name": String, "User name.") => 200 UserView, 404;

    /// Adds a user.
    ///
    /// The first password ends anonymous access.
    add_user: post "/api/v1/users", Tenants, body(UserRequest) => 204: "In force on all nodes.", 409, 412;

    /// Changes the given parts of a user.
    change_user: put "/api/v1/users/{name}", Tenants, name("name": String, "User name."), body(UserRequest)
        => 204: "In force on all nodes.", 404, 409, 412;

    /// Removes a user, and disconnects the clients that used its password.
    ///
    /// The user's timers stay, with a warning, unless `cancel_timers` is set. 409: the user could
    /// do more afterwards, for example with its password in a file.
    remove_user: delete "/api/v1/users/{name}", Tenants, name("name": String, "User name."),
        query(RemovalQuery) => 204: "In force on all nodes.", 404, 409, 412;

    /// The groups of the stored users.
    groups: get "/api/v1/groups", Operators, query(ListQuery) => 200 ListPage<GroupView>;

    /// The access rules that are stored in the cluster.
    rules: get "/api/v1/rules", Operators => 200 RulesView;

    /// Replaces the rules.
    set_rules: put "/api/v1/rules", Operators, body(NewRules) => 204: "In force on all nodes.", 409, 412;

    /// Removes the list of rules.
    ///
    /// Everything is allowed then, unless there is a rules file.
    disable_rules: delete "/api/v1/rules", Operators => 204: "In force on all nodes.", 412;

    /// Shows who would lose and gain what under other rules.
    ///
    /// Changes nothing, and takes up to 15 seconds.
    preview_rules: post "/api/v1/rules/preview", Operators, body(ProposedRules) => 200 RulesPreview;

    /// The earlier versions of the rules.
    rules_history: get "/api/v1/rules/history", Operators => 200 RulesHistory;

    /// Goes back to an earlier version of the rules.
    ///
    /// This is a change like any other, so the present rules become an earlier version.
    roll_back_rules: post "/api/v1/rules/rollback", Operators, body(RulesRollback)
        => 204: "In force on all nodes.", 404, 409, 412;

    /// The bans in force.
    bans: get "/api/v1/bans", Operators, query(ListQuery) => 200 ListPage<BanView>;

    /// Adds a ban.
    ///
    /// It replaces the ban of the same target, unless that ends later. A warning says if it matches
    /// no client or user.
    ban: post "/api/v1/bans", Operators, query(BanQuery), body(BanRequest) => 204: "In force on all nodes.",
        409, 412;

    /// Lifts a ban.
    lift_ban: delete "/api/v1/bans", Operators, query(BanRequest) => 204: "In force on all nodes.", 404, 412;

    /// Checks a file, then adds its users or bans, or replaces the rules.
    ///
    /// After 409 or 503, a part may be stored.
    import_list: post "/api/v1/import/{list}", Operators, name("list": List, "The list."), query(ImportQuery),
        file(rows: (Vec<Object> = "application/json"), (String = "text/csv")) => 200 Imported, 409, 412;

    /// Shows who would lose and gain what by an import of rules.
    preview_rules_import: post "/api/v1/import/rules/preview", Operators, query(ImportQuery),
        file(rows: (Vec<Object> = "application/json"), (String = "text/csv")) => 200 RulesPreview;

    /// A list as a file.
    ///
    /// Users come with their hashes, and need a write token.
    export_list: get "/api/v1/export/{list}", Operators, name("list": List, "The list."), query(ExportQuery)
        => 200 [content((Vec<Object> = "application/json"), (String = "text/csv"))];

    /// Clears the cached answers of the login service, about logins and topics, on all nodes.
    ///
    /// The nodes then ask about the subscriptions and wills of connected clients, a few at a time.
    clear_auth_cache: delete "/api/v1/auth/cache", Operators => 204: "All nodes ask the service again.";

    // Tenants

    /// The tenants that store anything, have had clients, or are suspended, sorted by name.
    tenants: get "/api/v1/tenants", Tenants, query(TenantsQuery) => 200 Page<TenantView>;

    /// The usage and quotas of a tenant. Any valid name is a tenant, which may use nothing.
    tenant: get "/api/v1/tenants/{tenant}", Tenants, name("tenant": String, "Name of the tenant.")
        => 200 TenantView, 409;

    /// Disconnects a tenant's clients on all nodes, and refuses them. Its data stays.
    suspend_tenant: put "/api/v1/tenants/{tenant}/suspension", Operators,
        name("tenant": String, "Name of the tenant."), body(Suspend) => 204: "In force on all nodes.", 409,
        412;

    /// Lets a suspended tenant's clients connect again.
    resume_tenant: delete "/api/v1/tenants/{tenant}/suspension", Operators,
        name("tenant": String, "Name of the tenant.") => 204: "In force on all nodes.", 404, 412;

    /// What the deletion of a tenant would remove, and where else its data may be.
    preview_tenant_deletion: get "/api/v1/tenants/{tenant}/deletion", Operators,
        name("tenant": String, "Name of the tenant.") => 200 DeletionPreview, 409;

    /// Suspends a tenant, and removes a part of what it owns. Repeat it until `is_done`, also after
    /// a failure.
    ///
    /// No will is published. The tenant stays suspended.
    delete_tenant: post "/api/v1/tenants/{tenant}/deletion", Operators,
        name("tenant": String, "Name of the tenant.") => 200 DeletionStep, 409;

    /// Usage by tenant in the text format of Prometheus. Scrape every node, and add up.
    tenant_metrics: get "/api/v1/metrics/tenants", Operators
        => 200 [body = String, content_type = "text/plain"];
}
