//! Seeded bugs and coverage marks: the simulator's hooks in production code.
//!
//! Production code calls [`seeded`] where a bug can be injected, and [`mark`] on branches that
//! simulations should cover. Both are active only in builds with debug assertions (`dev`, `test`
//! and `sim` profiles), on a thread that has a [`Watch`]. In a release build `seeded` is the
//! constant `false` and `mark` is empty.
//!
//! The state is thread-local. A simulated run has one thread, so runs in parallel do not affect
//! each other.

mod bugs;
mod marks;
mod promotion;
mod watch;

pub use bugs::Bug;
pub use marks::Mark;
pub use promotion::Promotion;
pub use watch::count_marks;
pub use watch::{AVAILABLE, Watch, mark, seeded};

/// An enum whose variants have a name for the command line and a description, their doc comment.
macro_rules! named_enum {
    (
        $(#[$about:meta])*
        $kind:ident {
            $($(#[doc = $text:literal])+ $variant:ident = $name:literal,)+
        }
    ) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $kind {
            $($(#[doc = $text])+ $variant,)+
        }

        impl $kind {
            pub const ALL: &'static [$kind] = &[$($kind::$variant),+];

            pub const fn name(self) -> &'static str {
                match self {
                    $($kind::$variant => $name,)+
                }
            }

            /// The description, one sentence.
            pub const fn text(self) -> &'static str {
                match self {
                    $($kind::$variant => concat!($($text),+).trim_ascii(),)+
                }
            }

            pub fn from_name(name: &str) -> Option<$kind> {
                $kind::ALL.iter().copied().find(|known| known.name() == name)
            }
        }

        impl std::fmt::Display for $kind {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}
pub(crate) use named_enum;
