//! The `section!` macro: one list of keys becomes a struct with its defaults, range check and
//! reference entry.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use strum::VariantNames;

use super::key::{Form, Key, Mark};
use super::{AuthHttp, ByteSize, Cidr, ClientKind, ClusterTls, Rate, TenantQuotas, TimeSpan, Token};
use super::{CertificateName, ClientIds, JwtAlgorithm, ServicePreset};

/// A mistake in a configuration, with the key that has it.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{path}: {message}")]
pub struct Problem {
    /// Path of the key, such as `limits.receive_maximum` or `listeners[0].bind`.
    pub path: String,
    /// Description of the mistake and, where possible, of the correction.
    pub message: String,
}

impl Problem {
    /// Reports a mistake at a key.
    pub fn new(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            message: message.into(),
        }
    }
}

/// Reference entry of a section.
#[derive(Debug, Clone)]
pub struct SectionReference {
    /// Name in the configuration file.
    pub name: &'static str,
    /// Description of the section: its doc comment in one paragraph.
    pub documentation: String,
    /// Keys in order of declaration.
    pub keys: Vec<Key>,
}

/// Interface that `section!` implements for each struct of keys.
pub trait Section: Default {
    /// The marks that all its keys have.
    const MARKS: &[Mark];

    /// The reference entry for this section under the given name.
    fn reference(name: &'static str) -> SectionReference;

    /// The keys whose values differ from those of another section.
    fn keys_unlike(&self, other: &Self) -> Vec<&'static str>;

    /// Copies the values of the reloadable keys from `new`.
    fn adopt(&mut self, new: &Self);

    /// Adds a problem for each value out of its bounds.
    fn check_bounds(&self, path: &str, problems: &mut Vec<Problem>);
}

/// Description of a value type for the reference.
pub(super) trait Value {
    fn form() -> Form;

    /// The value in TOML; `None` if it is not set or not shown.
    fn show(&self) -> Option<String>;
}

/// Implements [`Value`] from the form and the expression that shows a value.
macro_rules! value {
    ($($type:ty),* => $form:expr, |$value:pat_param| $shown:expr) => {$(
        impl Value for $type {
            fn form() -> Form {
                $form
            }

            fn show(&self) -> Option<String> {
                let $value = self;
                $shown
            }
        }
    )*};
}

value!(bool => Form::Flag, |flag| Some(flag.to_string()));
value!(u8, u16, u32 => Form::Number, |number| Some(number.to_string()));
value!(Rate => Form::Rate, |rate| Some(rate.to_string()));
value!(String => Form::Text, |text| Some(quoted(text)));
value!(PathBuf => Form::Path, |path| Some(quoted(path.display())));
value!(SocketAddr => Form::Address, |address| Some(quoted(address)));
value!(TimeSpan => Form::Duration, |span| Some(quoted(span)));
value!(ByteSize => Form::Size, |size| Some(quoted(size)));
value!(Cidr => Form::AddressBlock, |block| Some(quoted(block)));
value!(
    CertificateName, ClientIds, JwtAlgorithm, ServicePreset => Form::Words(Self::VARIANTS),
    |word| Some(quoted(word))
);
value!(BTreeMap<String, TenantQuotas> => Form::Quotas, |all| all.is_empty().then(|| "{}".to_owned()));
value!(BTreeMap<String, ClientKind> => Form::Kinds, |all| all.is_empty().then(|| "{}".to_owned()));
value!(Token => Form::Text, |_secret| None);
value!(AuthHttp, ClusterTls => Form::Section, |_| None);

fn quoted(value: impl fmt::Display) -> String {
    format!("\"{value}\"")
}

impl Value for BTreeMap<String, String> {
    fn form() -> Form {
        Form::TextTable
    }

    fn show(&self) -> Option<String> {
        let shown: Vec<String> = self
            .iter()
            .map(|(key, value)| format!("{key:?} = {value:?}"))
            .collect();
        Some(format!("{{{}}}", shown.join(", ")))
    }
}

/// A value that has a range, if it is set.
pub(super) trait Ranged {
    type Bound: Copy + PartialOrd + fmt::Display;

    fn if_set(&self) -> Option<Self::Bound>;
}

macro_rules! ranged {
    ($($type:ty),*) => {$(
        impl Ranged for $type {
            type Bound = Self;

            fn if_set(&self) -> Option<Self> {
                Some(*self)
            }
        }
    )*};
}

ranged!(u8, u16, u32, Rate, TimeSpan, ByteSize);

impl<T: Ranged> Ranged for Option<T> {
    type Bound = T::Bound;

    fn if_set(&self) -> Option<T::Bound> {
        self.as_ref()?.if_set()
    }
}

/// Removes nested sections from the keys of a section.
pub(super) fn plain_keys(mut keys: Vec<Key>) -> Vec<Key> {
    keys.retain(|key| key.form != Form::Section);
    keys
}

impl<T: Value> Value for Option<T> {
    fn form() -> Form {
        T::form()
    }

    fn show(&self) -> Option<String> {
        self.as_ref().and_then(T::show)
    }
}

impl<T: Value> Value for Vec<T> {
    fn form() -> Form {
        Form::List(Box::new(T::form()))
    }

    fn show(&self) -> Option<String> {
        let shown: Vec<String> = self.iter().filter_map(T::show).collect();
        Some(format!("[{}]", shown.join(", ")))
    }
}

/// Joins the lines of a doc comment into one paragraph.
pub(super) fn paragraph(lines: &[&str]) -> String {
    lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ")
}

/// A list of marks, which are written without the names of their types.
macro_rules! marks {
    ($($mark:expr),*) => {{
        #[allow(unused_imports, reason = "most keys have few marks, or none")]
        use $crate::{IntegrationKind::*, Mark::*};
        &[$($mark),*]
    }};
}

/// Declares a section. Each key is `name: type = default, smallest => largest;`; the bounds are
/// optional. `#[marks(…)]` gives a key, or all keys of the section, each [`Mark`] that it lists.
macro_rules! section {
    (
        $(#[doc = $section_doc:literal])*
        $(#[marks($($section_mark:expr),*)])?
        pub struct $section:ident {
            $(
                $(#[doc = $doc:literal])*
                $(#[marks($($mark:expr),*)])?
                $name:ident: $type:ty = $default:expr $(, $min:expr => $max:expr)?;
            )*
        }
    ) => {
        $(#[doc = $section_doc])*
        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct $section {
            $($(#[doc = $doc])* pub $name: $type,)*
        }

        impl Default for $section {
            fn default() -> Self {
                Self { $($name: $default,)* }
            }
        }

        impl $crate::section::Section for $section {
            const MARKS: &[$crate::Mark] = marks![$($($section_mark),*)?];

            fn reference(name: &'static str) -> $crate::section::SectionReference {
                use $crate::section::{SectionReference, Value, paragraph, plain_keys};
                let defaults = Self::default();
                SectionReference {
                    name,
                    documentation: paragraph(&[$($section_doc),*]),
                    keys: plain_keys(vec![$($crate::Key {
                        name: stringify!($name),
                        documentation: paragraph(&[$($doc),*]),
                        form: <$type as Value>::form(),
                        marks: [Self::MARKS, marks![$($($mark),*)?]].concat(),
                        default: Value::show(&defaults.$name),
                        bounds: None$(.or({
                            let [min, max]: [<$type as $crate::section::Ranged>::Bound; 2] = [$min, $max];
                            Some((min.to_string(), max.to_string()))
                        }))?,
                    }),*]),
                }
            }

            fn keys_unlike(&self, other: &Self) -> Vec<&'static str> {
                let keys = [$((stringify!($name), self.$name != other.$name)),*];
                keys.into_iter().filter_map(|(name, is_changed)| is_changed.then_some(name)).collect()
            }

            fn adopt(&mut self, new: &Self) {
                let keys = Self::reference("").keys;
                $(if keys.iter().any(|key| key.name == stringify!($name) && key.is_reloadable()) {
                    self.$name.clone_from(&new.$name);
                })*
            }

            #[allow(unused_variables, reason = "a section without bounds has nothing to check")]
            fn check_bounds(&self, path: &str, problems: &mut Vec<$crate::section::Problem>) {
                $($(
                    let [min, max]: [<$type as $crate::section::Ranged>::Bound; 2] = [$min, $max];
                    if let Some(value) = $crate::section::Ranged::if_set(&self.$name)
                        && (value < min || value > max)
                    {
                        problems.push($crate::section::Problem::new(
                            format!("{path}.{}", stringify!($name)),
                            format!("{value} is out of range ({min} to {max})"),
                        ));
                    }
                )?)*
            }
        }
    };
}
