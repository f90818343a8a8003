//! Enums whose variants each have a word, such as the value of a metric's label.

/// Declares an enum with a word beside each variant. `variant as usize` is its index in `ALL` and
/// in `WORDS`, whatever the order of the variants.
#[macro_export]
macro_rules! words {
    (
        $(#[$enum_doc:meta])*
        $visibility:vis enum $name:ident { $($(#[$doc:meta])* $variant:ident = $word:literal,)* }
    ) => {
        $(#[$enum_doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        $visibility enum $name {
            $($(#[$doc])* $variant,)*
        }

        #[allow(dead_code, reason = "few enums need all of these")]
        impl $name {
            /// All variants.
            $visibility const ALL: [Self; [$($word),*].len()] = [$(Self::$variant),*];
            /// The words of all variants.
            $visibility const WORDS: [&'static str; Self::ALL.len()] = [$($word),*];

            /// The word of this variant.
            $visibility const fn as_str(self) -> &'static str {
                Self::WORDS[self as usize]
            }

            /// The variant with this word. Two variants with the same word do not compile.
            #[deny(unreachable_patterns)]
            $visibility fn from_word(word: &str) -> Option<Self> {
                match word {
                    $($word => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }
    };
}
