//! Password files with one `user:hash` per line, as written by `flotilla passwd` and
//! `mosquitto_passwd`, or with hashes of EMQX.

mod file;
mod hash;
mod memory;
mod renewal;
mod salted;
mod verified;

pub use file::{
    NEIGHBOURS, OWN_FILE_LINE, PasswordCheck, PasswordFile, check_hashes, check_user_name, with_user,
    without_user,
};
pub use hash::{ArgonCost, PasswordHash};
pub use memory::release_idle_memory;
pub use renewal::{HashUpgrade, with_upgrades};
pub use salted::SaltedHash;
pub use verified::VerifiedPasswords;
