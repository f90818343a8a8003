//! Operator requests: inspecting sessions and routes, backups, status, and removing or recovering
//! nodes.

pub(crate) mod access;
mod backup;
mod census;
mod comparison;
mod continuity;
mod drain;
mod forgotten;
mod inspect;
mod leave;
mod measure;
mod problems;
mod quorums;
mod recover;
mod resize;
mod scale_in;
mod status;

use std::sync::Arc;

use crate::duties::Leadership;
use crate::health::Health;
use crate::local::LocalNode;
use crate::membership::Membership;
use crate::meta::MetaGroup;
use crate::routes::Routes;
use crate::shard::Shards;

pub use census::Census;
pub use comparison::{Comparison, KeyDifference};
pub(crate) use forgotten::ForgottenSessions;
pub use inspect::{
    ClusterRefusals, Gathered, REPEATABLE_ID_PREFIX, RouteView, SessionDetails, ShardItems, ShardUnavailable,
};
pub use leave::{LeaveState, LeaveTerms, MemberRefusal};
pub use recover::{ChosenCopy, DiskAge, RecoverError, Recovery, SurvivingDisk, SurvivingTimer};
pub use scale_in::{ScaleIn, ScaleInState};
pub use status::{MemberStatus, ShardStatus, Status};

/// The requests of operators.
pub struct Ops {
    local: Arc<LocalNode>,
    meta: Arc<MetaGroup>,
    shards: Arc<Shards>,
    routes: Arc<Routes>,
    health: Arc<Health>,
    membership: Arc<Membership>,
    leadership: Arc<Leadership>,
    censuses: census::Censuses,
    settings: parking_lot::Mutex<comparison::KnownSettings>,
}

impl Ops {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        meta: &Arc<MetaGroup>,
        shards: &Arc<Shards>,
        routes: &Arc<Routes>,
        health: &Arc<Health>,
        membership: &Arc<Membership>,
        leadership: &Arc<Leadership>,
    ) -> Self {
        Self {
            local: local.clone(),
            meta: meta.clone(),
            shards: shards.clone(),
            routes: routes.clone(),
            health: health.clone(),
            membership: membership.clone(),
            leadership: leadership.clone(),
            censuses: census::Censuses::default(),
            settings: parking_lot::Mutex::default(),
        }
    }
}
