//! foldhash, with seeds that a simulation can repeat.
//!
//! foldhash derives its seeds from memory addresses, which change with each process and each build.
//! With debug assertions, they come from the system's random numbers instead, which the simulator
//! replaces. A release build gets foldhash as it is.

#[cfg(not(debug_assertions))]
pub use foldhash::*;
#[cfg(debug_assertions)]
pub use repeatable::*;

#[cfg(debug_assertions)]
#[allow(missing_docs, reason = "foldhash documents the items of the same names")]
mod repeatable {
    use std::hash::BuildHasher;

    pub type HashMap<K, V> = std::collections::HashMap<K, V, fast::RandomState>;
    pub type HashSet<T> = std::collections::HashSet<T, fast::RandomState>;

    pub trait HashMapExt {
        fn new() -> Self;
        fn with_capacity(capacity: usize) -> Self;
    }

    impl<K, V> HashMapExt for HashMap<K, V> {
        fn new() -> Self {
            Self::default()
        }

        fn with_capacity(capacity: usize) -> Self {
            Self::with_capacity_and_hasher(capacity, fast::RandomState::default())
        }
    }

    pub mod fast {
        pub use foldhash::fast::FixedState;
        pub type RandomState = super::Seeded<FixedState>;
    }

    pub mod quality {
        pub use foldhash::quality::FixedState;
        pub type RandomState = super::Seeded<FixedState>;
    }

    /// A `FixedState` with a random seed.
    #[derive(Clone, Debug)]
    pub struct Seeded<S>(S);

    impl Default for fast::RandomState {
        fn default() -> Self {
            Self(fast::FixedState::with_seed(random_seed()))
        }
    }

    impl Default for quality::RandomState {
        fn default() -> Self {
            Self(quality::FixedState::with_seed(random_seed()))
        }
    }

    impl<S: BuildHasher> BuildHasher for Seeded<S> {
        type Hasher = S::Hasher;

        #[inline(always)]
        fn build_hasher(&self) -> S::Hasher {
            self.0.build_hasher()
        }
    }

    fn random_seed() -> u64 {
        std::hash::RandomState::new().hash_one(())
    }
}
