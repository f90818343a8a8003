//! The declaration of a configuration key. Reloads, the comparison between nodes, the reference and
//! the chart's schema all follow from it.

use std::fmt;

use super::IntegrationKind;

/// The declaration of a key.
#[derive(Debug, Clone)]
pub struct Key {
    /// Name within the section.
    pub name: &'static str,
    /// The doc comment in one paragraph.
    pub(crate) documentation: String,
    /// Form of a value.
    pub form: Form,
    /// The marks of the key and of its section.
    pub marks: Vec<Mark>,
    /// Default value in TOML; `None` if the key has none.
    pub default: Option<String>,
    /// Smallest and largest value, if the key has bounds.
    pub bounds: Option<(String, String)>,
}

/// A property of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    /// A reload applies a changed value.
    Reloadable,
    /// The exception in a section that is `Reloadable`.
    NeedsRestart,
    /// The value belongs to one node or its machine, and is not compared between nodes.
    PerNode,
    /// The cluster cannot work with different values, and uses a safe combination of them.
    MustAgree,
    /// The order of the list, or of the file's lines, has a meaning.
    Ordered,
    /// The file holds no secret.
    PublicFile,
    /// The file has password hashes. Nodes renew them, so only its user names are compared.
    PasswordFile,
    /// Each block needs the key.
    Required,
    /// The list has topic filters, at most this many.
    Filters(usize),
    /// The bounds of an optional number.
    Between(u32, u32),
    /// Only integrations of these kinds have the key.
    For(&'static [IntegrationKind]),
}

/// The form of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Form {
    /// `true` or `false`.
    Flag,
    /// A whole number.
    Number,
    /// A number that may be a fraction.
    Rate,
    /// Any text.
    Text,
    /// The path of a file or directory.
    Path,
    /// An IP address with a port.
    Address,
    /// A CIDR block.
    AddressBlock,
    /// A number with a unit of time.
    Duration,
    /// A number with a unit of size.
    Size,
    /// One of these words.
    Words(&'static [&'static str]),
    /// A list of values.
    List(Box<Form>),
    /// Texts by name.
    TextTable,
    /// The quotas of tenants by name.
    Quotas,
    /// Kinds of clients by name.
    Kinds,
    /// A nested section, which has a reference entry of its own.
    Section,
}

impl Key {
    /// Whether the key has a mark.
    pub fn is(&self, mark: Mark) -> bool {
        self.marks.contains(&mark)
    }

    /// Whether a reload applies a changed value. Otherwise the next start does.
    pub fn is_reloadable(&self) -> bool {
        self.is(Mark::Reloadable) && !self.is(Mark::NeedsRestart)
    }

    /// Whether the value is a path or a list of paths.
    pub fn is_path(&self) -> bool {
        match &self.form {
            Form::List(item) => **item == Form::Path,
            form => *form == Form::Path,
        }
    }

    /// Whether integrations of this kind have the key.
    pub fn is_for(&self, kind: IntegrationKind) -> bool {
        self.kinds().is_none_or(|kinds| kinds.contains(&kind))
    }

    /// The text for the reference. It begins with the kinds of integrations that have the key.
    pub fn meaning(&self) -> String {
        let Some(kinds) = self.kinds() else {
            return self.documentation.clone();
        };
        let names: Vec<&str> = kinds.iter().map(|kind| kind.as_str()).collect();
        format!("{}: {}", names.join(", "), self.documentation)
    }

    fn kinds(&self) -> Option<&'static [IntegrationKind]> {
        self.marks.iter().find_map(|mark| match mark {
            Mark::For(kinds) => Some(*kinds),
            _ => None,
        })
    }
}

impl fmt::Display for Form {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Flag => "true or false",
            Self::Number | Self::Rate => "number",
            Self::Text => "text",
            Self::Path => "path",
            Self::Address => "address:port",
            Self::AddressBlock => "address block",
            Self::Duration => "duration",
            Self::Size => "size",
            Self::Words(words) => return write!(f, "`\"{}\"`", words.join("\"`, `\"")),
            Self::List(item) => return write!(f, "list of {item}"),
            Self::TextTable => "table of text",
            Self::Quotas => "table of quotas",
            Self::Kinds => "table of kinds",
            Self::Section => "section",
        })
    }
}
