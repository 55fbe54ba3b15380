//! Reads and writes the settings of a [`SettingTable`] as TOML.

use super::entries::Entries;
use super::field::{Field, Parsed, parse_millis};
use super::queue::read_name;
use gateway::setting_table::{SettingField, SettingTable};

pub(super) fn keys<S: SettingTable>(others: &[&'static str]) -> Vec<&'static str> {
    S::SETTINGS.iter().map(|it| it.name).chain(others.iter().copied()).collect()
}

/// Ignores a field that is not in the table.
pub(super) fn read<S: SettingTable>(field: Field<'_>, settings: &mut S) -> Parsed<()> {
    let Some(setting) = S::SETTINGS.iter().find(|it| it.name == field.key) else { return Ok(()) };
    match (setting.field)(settings) {
        SettingField::Flag(it) => *it = field.flag()?,
        SettingField::Duration(it) => *it = Some(field.millis()?),
        SettingField::Delay(it) => *it = field.millis()?,
        SettingField::Size(it) => *it = Some(field.bytes()?),
        SettingField::Count(it) => *it = Some(field.count()?),
        SettingField::SmallCount(it) => *it = Some(field.count()?),
        SettingField::Queue(it) => *it = Some(read_name(field)?),
        text @ (SettingField::Overflow(_) | SettingField::Rate(_)) => text.parse(&field.text()?)?,
        backoff @ SettingField::Backoff(_) => {
            // Unlike a flag, a file may not have fractions of a millisecond.
            let text = field.text()?;
            text.split("..").try_for_each(|it| parse_millis(it).map(drop))?;
            backoff.parse(&text)?;
        }
    }
    Ok(())
}

pub(super) fn entries<S: SettingTable>(settings: &S) -> Entries {
    let (mut entries, mut copy) = (Entries::default(), settings.clone());
    for setting in S::SETTINGS {
        match (setting.field)(&mut copy) {
            SettingField::Flag(it) => entries.flag(setting.name, *it),
            SettingField::Count(it) => entries.count(setting.name, *it),
            SettingField::SmallCount(it) => entries.count(setting.name, it.map(u64::from)),
            other => entries.text(setting.name, other.to_text().as_deref()),
        }
    }
    entries
}
