//! Operator requests: inspecting sessions and routes, backups, status, and removing or recovering
//! nodes.

mod backup;
pub(crate) mod inspect;
mod leave;
mod quorums;
mod recover;
mod scale_in;
mod status;

pub use inspect::{
    ClusterRefusals, ConnectionSummary, RefusalPage, RouteView, SessionDetails, ShardItems, ShardUnavailable,
};
pub use leave::{LeaveState, LeaveTerms};
pub use recover::{RecoverError, SurvivingDisk};
pub use scale_in::{ScaleIn, ScaleInState};
pub use status::{Hold, MemberStatus, ShardStatus, Status};
