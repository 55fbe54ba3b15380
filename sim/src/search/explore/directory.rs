//! A corpus on disk: `WORLD/HASH.toml` for each scenario, and `failures/`.
//!
//! A file is named by its content and appears atomically, so searches can share a directory, and copying merges two.

use super::Input;
use crate::scenario::World;
use crate::worlds::read_scenario;
use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) struct CorpusDirectory(pub(crate) PathBuf);

fn cannot(verb: &str, path: &Path) -> impl Fn(io::Error) -> String + use<> {
    let what = format!("cannot {verb} {}", path.display());
    move |error| format!("{what}: {error}")
}

impl CorpusDirectory {
    pub(crate) fn create(path: &Path) -> Result<Self, String> {
        fs::create_dir_all(path).map_err(cannot("create", path)).map(|()| Self(path.to_owned()))
    }

    pub(crate) fn read(&self, worlds: &[World]) -> Result<Vec<Input>, String> {
        fs::read_dir(&self.0).map_err(cannot("read", &self.0))?;
        let mut inputs = Vec::new();
        for &world in worlds.iter().filter(|it| self.0.join(it.name()).exists()) {
            let folder = self.0.join(world.name());
            for file in scenario_files(&folder).map_err(cannot("read", &folder))? {
                let scenario = read_scenario(&file, world)
                    .map_err(|it| format!("{it}\ncorrect or delete that file"))?;
                inputs.push(Input { world, scenario: Arc::new(scenario) });
            }
        }
        Ok(inputs)
    }

    /// `probes` are those that the run was the first to reach.
    pub(crate) fn keep(&self, input: &Input, probes: &[&str]) -> Result<PathBuf, String> {
        let lines = probes.iter().map(|it| format!("# Reaches: {it}\n"));
        self.write(input.world.name(), input, &String::from_iter(lines))
    }

    pub(crate) fn keep_failure(&self, input: &Input) -> Result<PathBuf, String> {
        self.write("failures", input, "")
    }

    fn write(&self, folder: &str, input: &Input, comment: &str) -> Result<PathBuf, String> {
        let (folder, text) = (self.0.join(folder), text_of(input));
        let file = folder.join(format!("{:016x}.toml", xxh3_64(text.as_bytes())));
        let unfinished = file.with_extension(std::process::id().to_string());
        let written =
            fs::create_dir_all(&folder).and_then(|()| fs::write(&unfinished, text + comment));
        written
            .and_then(|()| fs::rename(&unfinished, &file))
            .map_err(cannot("write", &file))
            .map(|()| file)
    }

    pub(crate) fn running_file(&self, thread: u64) -> PathBuf {
        self.0.join(format!("running-{}-{thread}.toml", std::process::id()))
    }
}

fn text_of(Input { world, scenario }: &Input) -> String {
    format!("# --world {}\n{}", world.name(), scenario.to_text())
}

/// Holds the scenario that a thread is running, so that it outlasts a hang or an abort of the process.
pub(crate) struct RunningFile {
    path: PathBuf,
    file: File,
}

impl RunningFile {
    pub(crate) fn create(path: PathBuf) -> Result<Self, String> {
        Ok(Self { file: File::create(&path).map_err(cannot("create", &path))?, path })
    }

    pub(crate) fn set(&mut self, input: &Input) -> Result<(), String> {
        let (file, text) = (&mut self.file, text_of(input));
        let written = file.rewind().and_then(|()| file.write_all(text.as_bytes()));
        written.and_then(|()| file.set_len(text.len() as u64)).map_err(cannot("write", &self.path))
    }
}

impl Drop for RunningFile {
    fn drop(&mut self) {
        // A file that stays is ignored.
        let _ = fs::remove_file(&self.path);
    }
}

/// The scenario files of a directory, sorted by name.
pub(crate) fn scenario_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let files = fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.path()));
    let mut files = files.collect::<Result<Vec<_>, _>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "toml"));
    files.sort();
    Ok(files)
}
