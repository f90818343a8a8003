//! Checkpoint records of users (`u`), values of claims (`v`), bans (`b`), rules (`r`), earlier rules (`h`), deleted
//! tenants (`d`) and their summary (`s`). A cluster that never had any writes none, so that older
//! versions can read its checkpoints.

use cluster_proto::{AccessRecord, ClaimValue, EarlierRules, TenantDeletion, UserRecord};
use prost::Message;

use super::AccessState;
use crate::encoding::{Changes, RestoreError, decode, fault, name_of, named};

const USER: u8 = b'u';
const CLAIM_VALUE: u8 = b'v';
const BAN: u8 = b'b';
const RULES: u8 = b'r';
const EARLIER_RULES: u8 = b'h';
const DELETION: u8 = b'd';
const SUMMARY: u8 = b's';

impl AccessState {
    /// Adds changes since the last checkpoint, with at most `room` users, values and bans.
    pub(crate) fn take_dirty(&mut self, mut room: usize, changes: &mut Changes) {
        while room > 0
            && let Some(name) = self.users.dirty.pop_first()
        {
            let value = self.users.get(&name).map(|user| user.record().encode_to_vec());
            changes.insert(named(USER, &name), value);
            room -= 1;
        }
        while room > 0
            && let Some(key) = self.users.claims.dirty.pop_first()
        {
            changes.insert(
                named(CLAIM_VALUE, &key),
                self.claims().records.get(&key).map(encode_value),
            );
            room -= 1;
        }
        while room > 0
            && let Some(key) = self.bans.dirty.pop_first()
        {
            changes.insert(
                named(BAN, &key),
                self.bans.by_key.get(&key).map(Message::encode_to_vec),
            );
            room -= 1;
        }
        if std::mem::take(&mut self.are_rules_dirty) {
            changes.insert(vec![RULES], Some(self.rules.encode_to_vec()));
        }
        for revision in std::mem::take(&mut self.history.dirty) {
            let value = self.history.by_revision.get(&revision);
            changes.insert(earlier_key(revision), value.map(Message::encode_to_vec));
        }
        for tenant in std::mem::take(&mut self.deletions.dirty) {
            let value = self.deletions.by_tenant.get(&tenant);
            changes.insert(named(DELETION, &tenant), value.map(Message::encode_to_vec));
        }
        if std::mem::take(&mut self.is_summary_dirty) {
            changes.insert(vec![SUMMARY], Some(self.encode_summary()));
        }
    }

    /// Number of users, values and bans that changed since the last checkpoint.
    pub(crate) fn unsaved(&self) -> usize {
        self.users.dirty.len() + self.claims().dirty.len() + self.bans.dirty.len()
    }

    /// All records.
    pub(crate) fn records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let users = self.users.by_name.iter();
        let bans = self.bans.by_key.iter();
        let users = users.map(|(name, user)| (named(USER, name), user.record().encode_to_vec()));
        let bans = bans.map(|(key, ban)| (named(BAN, key), ban.encode_to_vec()));
        let rules = (self.rules.revision > 0).then(|| (vec![RULES], self.rules.encode_to_vec()));
        let summary = (!self.requests.is_empty()).then(|| (vec![SUMMARY], self.encode_summary()));
        let earlier = self.earlier_rules();
        let earlier = earlier.map(|rules| (earlier_key(rules.revision), rules.encode_to_vec()));
        let deleted = self.deletions.by_tenant.iter();
        let deleted = deleted.map(|(tenant, deletion)| (named(DELETION, tenant), deletion.encode_to_vec()));
        let values = self.claims().records.iter();
        let values = values.map(|(key, since_ms)| (named(CLAIM_VALUE, key), encode_value(since_ms)));
        users
            .chain(values)
            .chain(bans)
            .chain(rules)
            .chain(earlier)
            .chain(deleted)
            .chain(summary)
    }

    /// Restores one record.
    pub(crate) fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        match key.first() {
            Some(&USER) => {
                let user: UserRecord = decode(key, value)?;
                let groups = user.groups.iter().map(String::as_str);
                self.users
                    .insert(name_of(key)?, &user.hashes, user.password_stamp, groups);
            }
            Some(&CLAIM_VALUE) => {
                let value: ClaimValue = decode(key, value)?;
                let restored = self.users.claims.restore(name_of(key)?, value.since_ms());
                restored.ok_or_else(|| fault(key, "no user name in the key"))?;
            }
            Some(&BAN) => self.bans.insert(decode(key, value)?),
            Some(&RULES) => self.rules = decode(key, value)?,
            Some(&EARLIER_RULES) => {
                let rules: EarlierRules = decode(key, value)?;
                self.history.by_revision.insert(rules.revision, rules);
            }
            Some(&DELETION) => {
                let deletion: TenantDeletion = decode(key, value)?;
                self.deletions.by_tenant.insert(deletion.tenant.clone(), deletion);
            }
            Some(&SUMMARY) => {
                let summary: AccessRecord = decode(key, value)?;
                self.has_passwords = summary.has_passwords;
                self.requests = summary.requests.into();
            }
            _ => return Err(fault(key, "unknown kind of record")),
        }
        Ok(())
    }

    fn encode_summary(&self) -> Vec<u8> {
        let summary = AccessRecord {
            has_passwords: self.has_passwords,
            requests: self.requests.iter().copied().collect(),
        };
        summary.encode_to_vec()
    }
}

fn encode_value(since_ms: &u64) -> Vec<u8> {
    let record = ClaimValue {
        value: String::new(),
        since_ms: Some(*since_ms),
    };
    record.encode_to_vec()
}

fn earlier_key(revision: u64) -> Vec<u8> {
    named(EARLIER_RULES, &revision.to_string())
}
