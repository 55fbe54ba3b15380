//! How often clients make each kind of request. Next: [`Generator`](crate::workload::Generator), which draws them.

use serde::{Deserialize, Serialize};

/// The number of low bits of [`Mix::configure`] that hold its weight. The high bits hold another setting, because a new
/// field would break programs that construct a `Mix`.
const WEIGHT_BITS: u32 = 24;
const WEIGHT_MAX: u32 = (1 << WEIGHT_BITS) - 1;
/// The bit of [`Mix::configure`] that holds [`Mix::has_topics`].
const TOPICS_BIT: u32 = 1 << 31;
/// The highest percentage that fits below that bit.
const PERCENT_MAX: u8 = 127;

/// Weights of the kinds of operations.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "MixFile", into = "MixFile")]
#[allow(missing_docs, reason = "the fields are the operations, named as in `queues`")]
pub struct Mix {
    pub send: u32,
    pub lease: u32,
    pub take: u32,
    pub acknowledge: u32,
    pub nack: u32,
    pub extend: u32,
    pub delete: u32,
    pub purge: u32,
    pub get: u32,
    pub browse: u32,
    pub list: u32,
    pub watch: u32,
    /// The low 24 bits are the weight of requests that change a queue's limits. The highest byte holds
    /// [`operations_percent`](Self::operations_percent) and [`has_topics`](Self::has_topics).
    pub configure: u32,
}

impl Default for Mix {
    fn default() -> Self {
        Self {
            send: 40,
            lease: 15,
            take: 8,
            acknowledge: 14,
            nack: 4,
            extend: 3,
            delete: 2,
            purge: 0,
            get: 4,
            browse: 4,
            list: 2,
            watch: 4,
            configure: 0,
        }
    }
}

impl Mix {
    /// The share of requests that are an [`Operation`](queues::Operation) or describe a queue, 0 to 100; the
    /// weights apply to the remaining requests. In a scenario file it is `operations_percent`, next to the weights.
    #[must_use]
    pub const fn operations_percent(&self) -> u8 {
        ((self.configure & !TOPICS_BIT) >> WEIGHT_BITS) as u8
    }

    /// Sets [`operations_percent`](Self::operations_percent).
    pub fn set_operations_percent(&mut self, percent: u8) {
        let kept = self.configure & (WEIGHT_MAX | TOPICS_BIT);
        self.configure = kept | u32::from(percent.min(PERCENT_MAX)) << WEIGHT_BITS;
    }

    /// Whether half of the operations are transactions or about topics, and the others use priorities and times to
    /// live. In a scenario file it is `topics = true`.
    #[must_use]
    pub const fn has_topics(&self) -> bool {
        self.configure & TOPICS_BIT != 0
    }

    /// Sets [`has_topics`](Self::has_topics).
    pub fn set_topics(&mut self, has_topics: bool) {
        self.configure = self.configure & !TOPICS_BIT | if has_topics { TOPICS_BIT } else { 0 };
    }

    pub(crate) const fn configure_weight(&self) -> u32 {
        self.configure & WEIGHT_MAX
    }

    /// The weights in the order of the fields.
    #[must_use]
    pub const fn weights(&self) -> [u32; 13] {
        [
            self.send,
            self.lease,
            self.take,
            self.acknowledge,
            self.nack,
            self.extend,
            self.delete,
            self.purge,
            self.get,
            self.browse,
            self.list,
            self.watch,
            self.configure_weight(),
        ]
    }
}

/// Defines [`MixFile`], with one field for each listed weight, plus `configure`.
macro_rules! mix_file {
    ($($weight:ident)*) => {
        /// A [`Mix`] as it is written in a scenario file.
        #[derive(Serialize, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        struct MixFile {
            $($weight: u32,)*
            configure: u32,
            #[serde(skip_serializing_if = "Option::is_none")]
            operations_percent: Option<u8>,
            #[serde(skip_serializing_if = "core::ops::Not::not")]
            topics: bool,
        }

        impl From<Mix> for MixFile {
            fn from(mix: Mix) -> Self {
                let operations_percent = Some(mix.operations_percent()).filter(|it| *it > 0);
                let (configure, topics) = (mix.configure_weight(), mix.has_topics());
                Self { $($weight: mix.$weight,)* configure, operations_percent, topics }
            }
        }

        impl From<MixFile> for Mix {
            fn from(file: MixFile) -> Self {
                let mut mix = Self { $($weight: file.$weight,)* configure: file.configure.min(WEIGHT_MAX) };
                mix.set_operations_percent(file.operations_percent.unwrap_or(0));
                mix.set_topics(file.topics);
                mix
            }
        }
    };
}

mix_file!(send lease take acknowledge nack extend delete purge get browse list watch);

impl Default for MixFile {
    fn default() -> Self {
        Mix::default().into()
    }
}
