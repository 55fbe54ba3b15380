//! Limits that the simulator can lower, so that even small simulations exercise the code that handles reaching them.
//!
//! In a real build a [`TunableLimit`] is its constant and costs nothing. With the feature `lowered-bounds`, a simulated
//! run may lower some for its thread, and learns which ones were reached. All nodes of a run see the same values.
//!
//! Next: `limits::bounds` for the engine's table, `sim::bounds` for how values are chosen from a seed.

#[cfg(feature = "lowered-bounds")]
pub mod lowered;

/// A size limit or per-turn work budget that simulations can lower, declared with [`bounds!`](crate::bounds).
#[derive(Clone, Copy, Debug)]
pub struct TunableLimit<T> {
    #[cfg(feature = "lowered-bounds")]
    name: lowered::Name,
    default: T,
}

/// The name, default and lowest value of one bound declared with [`bounds!`](crate::bounds).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BoundDeclaration {
    /// The name of the constant.
    pub name: &'static str,
    /// The value in real builds.
    pub default: u64,
    /// The lowest value at which the code still has to work. For a limit that is lowered through the configuration
    /// instead, this equals the default.
    pub lowest: u64,
}

impl<T: Copy + Ord + TryFrom<u64>> TunableLimit<T> {
    /// The constructor that [`bounds!`](crate::bounds) uses.
    pub const fn new(name: &'static str, default: T) -> Self {
        #[cfg(not(feature = "lowered-bounds"))]
        let _ = name;
        Self {
            #[cfg(feature = "lowered-bounds")]
            name: lowered::Name::new(name),
            default,
        }
    }

    /// The limit's current value. A caller that compares against it should report whether it was reached, through
    /// [`note_if`](Self::note_if).
    #[inline]
    pub fn get(self) -> T {
        #[cfg(feature = "lowered-bounds")]
        if lowered::is_simulator()
            && let Some(Ok(value)) = lowered::lowered_value(self.name.hash).map(T::try_from)
        {
            return value;
        }
        self.default
    }

    /// If `amount` has reached the bound, records that for the simulator's coverage report.
    #[inline]
    pub fn note(self, amount: T) {
        self.is_reached_by(amount);
    }

    /// Whether `amount` has reached the bound.
    #[inline]
    pub fn is_reached_by(self, amount: T) -> bool {
        self.note_if(amount >= self.get())
    }

    /// Whether `amount` is beyond the bound.
    #[inline]
    pub fn is_exceeded_by(self, amount: T) -> bool {
        self.note_if(amount > self.get())
    }

    /// Returns `amount`, clamped to the bound.
    #[inline]
    pub fn cap(self, amount: T) -> T {
        if self.is_exceeded_by(amount) { self.get() } else { amount }
    }

    /// Returns `is_reached`. If it is true, records for the simulator's coverage report that the bound was reached.
    #[inline]
    pub fn note_if(self, is_reached: bool) -> bool {
        #[cfg(feature = "lowered-bounds")]
        if is_reached && lowered::is_simulator() {
            lowered::note_reached(self.name);
        }
        is_reached
    }
}

/// Declares a crate's bounds as `NAME: type = default, lowest value;`, and `DECLARED_BOUNDS`, which lists them. A bound
/// without `lowest` is a configurable setting: scenarios lower it through the configuration, and the code uses the
/// bound only to report, with `note_if`, that it was reached.
#[doc(hidden)]
#[macro_export]
macro_rules! bounds {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $default:expr $(, lowest $lowest:expr)?;)*) => {
        $(
            $(#[$doc])*
            pub const $name: $crate::limits::bound::TunableLimit<$type> =
                $crate::limits::bound::TunableLimit::new(stringify!($name), $default);
        )*

        /// All bounds that this macro invocation declares.
        pub const DECLARED_BOUNDS: &[$crate::limits::bound::BoundDeclaration] = &[$(
            $crate::limits::bound::BoundDeclaration {
                name: stringify!($name),
                default: { let default: $type = $default; default as u64 },
                lowest: { let all: &[$type] = &[$($lowest,)? $default]; all[0] as u64 },
            },
        )*];
    };
}
