//! Reads how to start and stop the process of an image.

use std::collections::BTreeMap;
use std::io;

use pando_node_guard::container::ImageSettings;
use pando_protocol::spec::Signal;
use serde::Deserialize;
use serde::de::IgnoredAny;

/// The part `config` of an image's configuration. Docker writes `null` for a setting that is missing.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ProcessSettings {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    working_dir: Option<String>,
    user: Option<String>,
    stop_signal: Option<String>,
    volumes: Option<BTreeMap<String, IgnoredAny>>,
}

impl TryFrom<ProcessSettings> for ImageSettings {
    type Error = io::Error;

    fn try_from(process: ProcessSettings) -> io::Result<Self> {
        // An image removes the entry point of its base with one empty word.
        let entry_point = process.entrypoint.filter(|words| *words != [""]).unwrap_or_default();
        let signal = |name: String| {
            Signal::named(&name)
                .ok_or_else(|| io::Error::other(format!("its STOPSIGNAL {name:?} is no signal: correct it")))
        };
        Ok(Self {
            entry_point_words: entry_point.len(),
            command: [entry_point, process.cmd.unwrap_or_default()].concat(),
            env: process.env.unwrap_or_default(),
            cwd: process.working_dir.unwrap_or_default(),
            user: process.user.unwrap_or_default(),
            stop_signal: process.stop_signal.filter(|name| !name.is_empty()).map(signal).transpose()?,
            volumes: process.volumes.unwrap_or_default().into_keys().collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_settings_are_missing_ones_and_an_unknown_signal_is_refused() {
        let read = |json| ImageSettings::try_from(serde_json::from_str::<ProcessSettings>(json).unwrap());
        let settings = read(r#"{"Entrypoint": [""], "Cmd": ["app"], "StopSignal": "", "Volumes": null}"#).unwrap();
        assert_eq!(settings, ImageSettings { command: vec!["app".into()], ..ImageSettings::default() });
        assert!(read(r#"{"StopSignal": "SIGNONE"}"#).unwrap_err().to_string().contains("is no signal"));
    }
}
