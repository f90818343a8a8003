//! Values that the concurrent users of a key share.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// A value for each of a few keys, such as nodes. Adding a key drops the values that no caller
/// holds any more, which bounds the map.
pub(crate) struct InUse<K, V>(Mutex<BTreeMap<K, Arc<V>>>);

impl<K, V> Default for InUse<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, V: Default> InUse<K, V> {
    pub(crate) fn get(&self, key: K) -> Arc<V> {
        let mut values = self.0.lock();
        if !values.contains_key(&key) {
            values.retain(|_, value| Arc::strong_count(value) > 1);
        }
        values.entry(key).or_default().clone()
    }
}
