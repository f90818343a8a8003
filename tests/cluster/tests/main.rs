//! Several nodes as one broker, with and without faults. One module for each subject.

mod backup;
mod blackout;
mod changed_settings;
mod forming;
mod full_disk;
mod joining;
mod killed;
mod leave;
mod leaving;
mod metrics;
mod moved;
mod partition;
mod paused;
mod recover;
mod retained;
mod rolling;
mod routing;
mod rules;
mod scale_in;
mod shared;
mod standing_still;
mod stored_access;
mod strangers;
mod takeover;
mod wills;
mod wiped;
