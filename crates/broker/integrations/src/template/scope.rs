//! The source of the values for one row: a message, and with `each` one element of a list in it.

use std::cell::RefCell;

use config::Integration;
use serde_json::value::RawValue;

use super::path::{Path, elements};
use super::{Field, Template};
use crate::definition::{Mistake, mistake};
use crate::message::Message;

/// Most rows of one message, and most bytes in them. Each row may repeat the whole payload.
const ROWS_MAX: usize = 10_000;
pub(crate) const ROWS_BYTES_MAX: usize = 16 << 20;

pub(crate) struct Scope<'a> {
    pub(super) message: &'a Message,
    pub(super) item: Option<&'a RawValue>,
    pub(super) index: usize,
    /// The parts that earlier rows have looked up, so that the payload is not parsed for each row.
    known: RefCell<Vec<(Path, Option<&'a RawValue>)>>,
}

impl<'a> Scope<'a> {
    pub(crate) fn of(message: &'a Message) -> Self {
        Self {
            message,
            item: None,
            index: 0,
            known: RefCell::default(),
        }
    }

    /// A part of the payload. The error says that this is not JSON.
    pub(super) fn part(&self, path: &Path) -> Result<Option<&'a RawValue>, String> {
        let mut known = self.known.borrow_mut();
        if let Some((_, part)) = known.iter().find(|(known, _)| known == path) {
            return Ok(*part);
        }
        let whole = serde_json::from_slice(&self.message.publication.payload);
        let part = path.find(whole.map_err(|error| format!("the payload is not JSON: {error}"))?);
        if self.item.is_some() {
            known.push((path.clone(), part));
        }
        Ok(part)
    }
}

/// The list whose elements become rows. Without one, a message is one row.
#[derive(Default)]
pub(crate) struct Each(Option<Path>);

impl Each {
    pub(crate) fn of(entry: &Integration) -> Result<Self, Mistake> {
        let Some(text) = &entry.each else {
            return Ok(Self(None));
        };
        match Template::parse(text)
            .map_err(|message| ("each", message))?
            .only_field()
        {
            Some(Field::Json(path)) => Ok(Self(Some(path.clone()))),
            Some(Field::Payload) => Ok(Self(Some(Path::WHOLE))),
            _ => mistake(
                "each",
                "name a list in the payload, such as \"${payload.readings}\"",
            ),
        }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.is_some()
    }

    /// Whether a message has the list, but no elements in it.
    pub(crate) fn is_empty_in(&self, message: &Message) -> bool {
        let Some(path) = &self.0 else { return false };
        let Ok(Some(list)) = Scope::of(message).part(path) else {
            return false;
        };
        list.get()
            .strip_prefix('[')
            .is_some_and(|rest| rest.trim() == "]")
    }

    /// Calls `write` for each row of a message. That returns the size of the row.
    pub(crate) fn rows(
        &self,
        message: &Message,
        mut write: impl FnMut(&Scope<'_>) -> Result<usize, String>,
    ) -> Result<(), String> {
        let mut scope = Scope::of(message);
        let Some(path) = &self.0 else {
            return write(&scope).map(drop);
        };
        let items = scope.part(path)?.and_then(|list| elements(list.get()));
        let items = items.ok_or("the payload lacks the list that `each` names")?;
        if items.len() > ROWS_MAX {
            return Err(format!(
                "the list has {} elements, and the limit is {ROWS_MAX}",
                items.len()
            ));
        }
        let mut bytes = 0;
        for (index, item) in items.into_iter().enumerate() {
            scope.item = Some(item);
            scope.index = index;
            bytes += write(&scope).map_err(|reason| format!("element {index}: {reason}"))?;
            if bytes > ROWS_BYTES_MAX {
                return Err(format!(
                    "the rows of the message exceed {} MiB",
                    ROWS_BYTES_MAX >> 20
                ));
            }
        }
        Ok(())
    }
}
