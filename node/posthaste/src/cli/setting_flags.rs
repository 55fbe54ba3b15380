//! The flags for the settings of a queue or topic, generated from their table.

use clap::builder::PossibleValuesParser;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Args, Command, FromArgMatches};
use node::cli::setting_table::{Setting, SettingField, SettingTable};
use std::marker::PhantomData;

/// The flags of `create`: all settings.
pub(super) const CREATE: u8 = 0;
/// The flags of `change`: all settings, and `--unset`. At least one flag of the group `changes` is required.
pub(super) const CHANGE: u8 = 1;
/// The flags of `set`: only the limits.
pub(super) const SET: u8 = 2;

const LIMITS: [&str; 5] = ["max_age", "max_bytes", "max_messages", "max_deliveries", "dead_letter"];

#[derive(Debug)]
pub(super) struct SettingFlags<S, const COMMAND: u8>(ArgMatches, PhantomData<S>);

impl<S: SettingTable, const COMMAND: u8> SettingFlags<S, COMMAND> {
    fn settings() -> impl Iterator<Item = &'static Setting<S>> {
        S::SETTINGS.iter().filter(|it| COMMAND != SET || LIMITS.contains(&it.name))
    }

    fn is_given(&self, setting: &Setting<S>) -> bool {
        self.0.value_source(setting.name) == Some(ValueSource::CommandLine)
    }

    fn is_unset(&self, setting: &Setting<S>) -> bool {
        COMMAND == CHANGE
            && self
                .0
                .get_many::<String>("unset")
                .into_iter()
                .flatten()
                .any(|it| it == flag(setting))
    }

    /// Only `change` keeps the settings whose flags are omitted.
    pub(super) fn apply(&self, settings: &mut S) {
        for setting in Self::settings() {
            let field = (setting.field)(settings);
            match self.0.get_one::<String>(setting.name).filter(|_| self.is_given(setting)) {
                Some(text) => field.parse(text).expect("clap has parsed it"),
                None if COMMAND != CHANGE || self.is_unset(setting) => field.reset(),
                None => {}
            }
        }
    }
}

fn flag<S>(setting: &Setting<S>) -> &'static str {
    // clap takes static names, and a process builds its commands only a few times.
    setting.name.replace('_', "-").leak()
}

impl<S: SettingTable, const COMMAND: u8> Args for SettingFlags<S, COMMAND> {
    fn augment_args(command: Command) -> Command {
        let command = command.args(Self::settings().map(|setting| {
            let check = |text: &str| {
                (setting.field)(&mut S::default()).parse(text).map(|()| text.to_owned())
            };
            let arg =
                Arg::new(setting.name).long(flag(setting)).help(setting.help).value_parser(check);
            let arg = match (setting.field)(&mut S::default()) {
                SettingField::Flag(_) => arg.action(ArgAction::SetTrue),
                field => arg.value_name(field.value_name()),
            };
            match COMMAND {
                CHANGE => arg.group("changes"),
                _ if setting.name == "dead_letter" => arg.requires("max_deliveries"),
                _ => arg,
            }
        }));
        if COMMAND != CHANGE {
            return command;
        }
        let unset = Arg::new("unset")
            .long("unset")
            .value_name("SETTING")
            .help("Setting to remove; may be given several times")
            .action(ArgAction::Append)
            .value_parser(PossibleValuesParser::new(Self::settings().map(flag)))
            .group("changes");
        command.arg(unset).group(ArgGroup::new("changes").multiple(true).required(true))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<S: SettingTable, const COMMAND: u8> FromArgMatches for SettingFlags<S, COMMAND> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = Self(matches.clone(), PhantomData);
        match Self::settings().find(|it| flags.is_given(it) && flags.is_unset(it)) {
            Some(it) => Err(clap::Error::raw(
                ErrorKind::ArgumentConflict,
                format!("--{} is both set and unset", flag(it)),
            )),
            None => Ok(flags),
        }
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.clone_from(matches);
        Ok(())
    }
}
