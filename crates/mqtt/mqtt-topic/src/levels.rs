//! Interned topic levels: each text is stored once, under a number, while an edge of the tree uses
//! it.

use std::sync::Arc;

use hash_maps::HashMap;

/// Numbers for level texts.
///
/// Clients choose the texts, so the map's seed is random. Nothing depends on the order of the map.
#[derive(Clone, Default, Debug)]
pub(crate) struct Levels {
    ids: HashMap<Arc<str>, u32>,
    /// Indexed by number; `None` where the number is free.
    known: Vec<Option<Level>>,
    free: Vec<u32>,
}

#[derive(Clone, Debug)]
struct Level {
    text: Arc<str>,
    uses: u32,
}

impl Levels {
    /// Returns the number of a text that is in use.
    pub(crate) fn find(&self, text: &str) -> Option<u32> {
        self.ids.get(text).copied()
    }

    /// Returns the text of a number, or an empty text if the number is free.
    pub(crate) fn text(&self, id: u32) -> &str {
        self.known
            .get(id as usize)
            .and_then(Option::as_ref)
            .map_or("", |level| &level.text)
    }

    /// Counts one more use of a text, and returns its number.
    pub(crate) fn acquire(&mut self, text: &str) -> u32 {
        if let Some(id) = self.find(text) {
            if let Some(level) = &mut self.known[id as usize] {
                level.uses += 1;
            }
            return id;
        }
        let text: Arc<str> = Arc::from(text);
        let id = self.place(Level {
            text: text.clone(),
            uses: 1,
        });
        self.ids.insert(text, id);
        id
    }

    /// Counts one use less. The last one frees the number.
    pub(crate) fn release(&mut self, id: u32) {
        let slot = &mut self.known[id as usize];
        let Some(level) = slot else { return };
        level.uses -= 1;
        if level.uses == 0 {
            self.ids.remove(&level.text);
            *slot = None;
            self.free.push(id);
        }
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.ids.is_empty() && self.free.len() == self.known.len()
    }

    fn place(&mut self, level: Level) -> u32 {
        if let Some(id) = self.free.pop() {
            self.known[id as usize] = Some(level);
            return id;
        }
        self.known.push(Some(level));
        self.known.len() as u32 - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_free_after_its_last_use() {
        let mut levels = Levels::default();
        let first = levels.acquire("a");
        assert_eq!(levels.acquire("a"), first);
        levels.release(first);
        assert_eq!((levels.find("a"), levels.text(first)), (Some(first), "a"));
        levels.release(first);
        assert_eq!(levels.find("a"), None);
        assert!(levels.is_empty());
        assert_eq!(levels.acquire("b"), first);
    }
}
