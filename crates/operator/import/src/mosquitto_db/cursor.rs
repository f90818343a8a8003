//! Reads the fields of `mosquitto.db`, and keeps their position for errors.

use super::Damage;

/// The unread bytes of the file, or of a part of it.
pub(super) struct Cursor<'a> {
    rest: &'a [u8],
    /// Position of `rest` in the file.
    offset: usize,
    /// Position of the last field read.
    field_offset: usize,
    /// Name of the part, for errors.
    name: &'static str,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(file: &'a [u8]) -> Self {
        Self {
            rest: file,
            offset: 0,
            field_offset: 0,
            name: "file",
        }
    }

    pub(super) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Makes an error about the last field read.
    pub(super) fn damage(&self, problem: impl Into<String>) -> Damage {
        Damage {
            offset: self.field_offset,
            problem: problem.into(),
        }
    }

    pub(super) fn bytes(&mut self, length: usize) -> Result<&'a [u8], Damage> {
        self.field_offset = self.offset;
        let Some((field, rest)) = self.rest.split_at_checked(length) else {
            let left = self.rest.len();
            return Err(self.damage(format!(
                "the {} ends after {left} of the next {length} bytes",
                self.name
            )));
        };
        self.rest = rest;
        self.offset += length;
        Ok(field)
    }

    /// Takes the next bytes as a part with its own cursor.
    pub(super) fn part(&mut self, name: &'static str, length: u32) -> Result<Self, Damage> {
        let offset = self.offset;
        Ok(Self {
            rest: self.bytes(length as usize)?,
            offset,
            field_offset: offset,
            name,
        })
    }

    /// Fails if bytes are left.
    pub(super) fn end(mut self) -> Result<(), Damage> {
        match self.bytes(self.rest.len())?.len() {
            0 => Ok(()),
            left => Err(self.damage(format!("the {} is {left} bytes too long", self.name))),
        }
    }

    /// Skips the padding that aligns a structure to 8 bytes, if exactly `following` bytes come
    /// after it. Some 32-bit hosts write none.
    pub(super) fn skip_padding(&mut self, following: usize) -> Result<(), Damage> {
        if self.rest.len() == following + 4 {
            self.bytes(4)?;
        }
        Ok(())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Damage> {
        let mut array = [0; N];
        array.copy_from_slice(self.bytes(N)?);
        Ok(array)
    }

    pub(super) fn u8(&mut self) -> Result<u8, Damage> {
        self.array().map(u8::from_be_bytes)
    }

    pub(super) fn u8_up_to(&mut self, max: u8, name: &str) -> Result<u8, Damage> {
        let value = self.u8()?;
        if value > max {
            return Err(self.damage(format!("invalid {name} {value}")));
        }
        Ok(value)
    }

    pub(super) fn u16(&mut self) -> Result<u16, Damage> {
        self.array().map(u16::from_be_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32, Damage> {
        self.array().map(u32::from_be_bytes)
    }

    /// Reads a number in the byte order of Mosquitto's host, which is taken to be little-endian.
    pub(super) fn u64(&mut self) -> Result<u64, Damage> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a time in seconds since the Unix epoch, where 0 means none.
    pub(super) fn time(&mut self) -> Result<Option<u64>, Damage> {
        let seconds = self.u64()?;
        Ok((seconds != 0).then_some(seconds))
    }

    /// Reads a Variable Byte Integer of MQTT.
    pub(super) fn variable_integer(&mut self) -> Result<u32, Damage> {
        let mut value = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.u8()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(self.damage("a variable-length integer has more than 4 bytes"))
    }

    pub(super) fn text(&mut self, length: u16, name: &str) -> Result<&'a str, Damage> {
        let bytes = self.bytes(length.into())?;
        str::from_utf8(bytes).map_err(|_| self.damage(format!("the {name} is not UTF-8")))
    }

    /// Takes the optional MQTT properties at the end of a chunk.
    pub(super) fn properties(&mut self) -> Result<Self, Damage> {
        let length = if self.rest.is_empty() {
            0
        } else {
            self.variable_integer()?
        };
        self.part("list of properties", length)
    }
}
