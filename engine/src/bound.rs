//! Bounds that the simulator can lower, so that the code behind them runs in small simulations.
//!
//! In a real build a [`Bound`] is its constant and costs nothing. With the feature `lowered-bounds`, a simulated run
//! may lower some for its thread, and learns which ones were reached. All nodes of a run see the same values.
//!
//! Next: `limits::bounds` for the engine's table, `sim::bounds` for how a seed draws values.

#[cfg(feature = "lowered-bounds")]
pub mod lowered;

/// A bound or ration, declared with [`bounds!`](crate::bounds).
#[derive(Clone, Copy, Debug)]
pub struct Bound<T> {
    #[cfg_attr(not(feature = "lowered-bounds"), expect(dead_code))]
    name: &'static str,
    default: T,
}

/// One row of a table of bounds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Declared {
    /// The name of the constant.
    pub name: &'static str,
    /// The value in real builds.
    pub default: u64,
    /// The lowest value at which the code still has to work. For a bound that is a setting, this equals the default.
    pub lowest: u64,
}

impl<T: Copy + Ord + TryFrom<u64>> Bound<T> {
    /// The constructor that [`bounds!`](crate::bounds) uses.
    pub const fn new(name: &'static str, default: T) -> Self {
        Self { name, default }
    }

    /// The value in force. A caller that compares with it should report the result through [`note_if`](Self::note_if).
    #[inline]
    pub fn get(self) -> T {
        #[cfg(feature = "lowered-bounds")]
        if lowered::is_simulator()
            && let Some(Ok(value)) = lowered::value_of(self.name).map(T::try_from)
        {
            return value;
        }
        self.default
    }

    /// Tells a simulated run if `amount` has reached the bound.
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

    /// As much of `amount` as the bound allows.
    #[inline]
    pub fn cap(self, amount: T) -> T {
        if self.is_exceeded_by(amount) { self.get() } else { amount }
    }

    /// Returns `is_reached`, and tells a simulated run if it is true.
    #[inline]
    pub fn note_if(self, is_reached: bool) -> bool {
        #[cfg(feature = "lowered-bounds")]
        if is_reached && lowered::is_simulator() {
            lowered::note_reached(self.name);
        }
        is_reached
    }
}

/// Declares a crate's bounds as `NAME: type = default, lowest value;`, and `DECLARED`, which lists them. A bound
/// without `lowest` is a setting: scenarios lower it as operators do, and the code reports through `note_if` alone.
#[doc(hidden)]
#[macro_export]
macro_rules! bounds {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $default:expr $(, lowest $lowest:expr)?;)*) => {
        $(
            $(#[$doc])*
            pub const $name: $crate::bound::Bound<$type> =
                $crate::bound::Bound::new(stringify!($name), $default);
        )*

        /// All bounds of this table.
        pub const DECLARED: &[$crate::bound::Declared] = &[$(
            $crate::bound::Declared {
                name: stringify!($name),
                default: { let default: $type = $default; default as u64 },
                lowest: { let all: &[$type] = &[$($lowest,)? $default]; all[0] as u64 },
            },
        )*];
    };
}
