//! Tape (replay script) lines that say where disks are damaged.

use crate::hardware::damage::{DamageCause, DamageLocation, Decay, FILE_KINDS};
use crate::support::line_parser::Words;
use core::fmt;
use core::str::FromStr;

/// `n2 bit 1 strikes segment~1 byte 1200 bit 3`: which bytes a disk fault damages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Damage {
    /// The node whose disk is damaged.
    pub node: u64,
    /// The kind of damage.
    pub harm: DamageCause,
    /// The fault's number among this node's faults of that kind, from 1.
    pub ordinal: u64,
    /// The file and offset of the damage.
    pub spot: DamageLocation,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, harm, ordinal, spot: DamageLocation { kind, newer, at, detail } } = self;
        let name = match harm {
            DamageCause::Decay(how) => how.name(),
            DamageCause::Misdirect => "misdirect",
        };
        write!(f, "n{node} {name} {ordinal} strikes {kind}")?;
        if *newer > 0 {
            write!(f, "~{newer}")?;
        }
        if *harm != DamageCause::Decay(Decay::File) {
            write!(f, " byte {at}")?;
        }
        harm.detail().map_or(Ok(()), |(what, _)| write!(f, " {what} {detail}"))
    }
}

impl FromStr for Damage {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let mut words = Words::of(line);
        let (node, harm) = (words.number("n")?, read_damage_kind(&mut words)?);
        let ordinal = words.number("")?;
        words.expect("strikes")?;
        let file = words.word("a file")?;
        let (kind, newer) = file.split_once('~').unwrap_or((file, "0"));
        let kind = FILE_KINDS.into_iter().find(|known| *known == kind);
        let (Some(kind), Ok(newer)) = (kind, newer.parse()) else {
            return Err(words.wrong(&format!("{file:?} is no file")));
        };
        let mut spot = DamageLocation { kind, newer, at: 0, detail: 0 };
        if harm != DamageCause::Decay(Decay::File) {
            spot.at = words.number_after("byte")?;
        }
        if let Some((what, most)) = harm.detail() {
            spot.detail = words.number_after(what)?;
            if spot.detail > most {
                return Err(words.wrong(&format!("{what} {} is above {most}", spot.detail)));
            }
        }
        words.end()?;
        Ok(Self { node, harm, ordinal, spot })
    }
}

fn read_damage_kind(words: &mut Words<'_>) -> Result<DamageCause, String> {
    let name = words.word("what a disk does")?;
    let mut kinds = Decay::SILENT.into_iter().chain(Decay::OTHERS).chain([Decay::EntryBit]);
    match kinds.find(|how| how.name() == name) {
        Some(how) => Ok(DamageCause::Decay(how)),
        None if name == "misdirect" => Ok(DamageCause::Misdirect),
        None => Err(words.wrong(&format!("no disk knows how to {name:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_read_back_as_it_was_written() {
        for line in [
            "n2 bit 1 strikes segment~1 byte 1200 bit 3",
            "n1 vote_bit 12 strikes vote byte 0 bit 7",
            "n1 entry_bit 1 strikes segment byte 300 bit 0",
            "n3 page 1 strikes segment byte 4096",
            "n3 sectors 2 strikes snapshot.tmp byte 512 sectors 8",
            "n3 file 1 strikes snapshot~2",
            "n3 misdirect 1 strikes segment byte 17",
        ] {
            let read = line.parse::<Damage>().map(|read| read.to_string());
            assert_eq!(read, Ok(line.to_owned()));
        }
        for wrong in [
            "n2 bit 1 strikes segment byte 1200 bit 8",
            "n2 bit 1 strikes segment~x byte 1200 bit 3",
            "n2 bite 1 strikes segment byte 1200",
        ] {
            assert!(wrong.parse::<Damage>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_kind_of_decay_is_called_as_its_fault_says() {
        for how in Decay::SILENT.into_iter().chain(Decay::OTHERS) {
            assert_eq!(toml::Value::try_from(how), Ok(toml::Value::from(how.name())));
        }
    }
}
